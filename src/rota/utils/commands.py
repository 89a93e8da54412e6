"""Builds every `rota` command that an error, a log line, the CLI or the dashboard suggests.

People paste these commands, often into another shell. One that does not name its store would act on `rota.db`, where
the same queue names and job IDs may exist.
"""

from __future__ import annotations

import shlex
import sys
from typing import NamedTuple

from rota.utils.redaction import redact_url

_VARIABLE = '"%{}%"' if sys.platform == "win32" else '"${}"'


def shell_join(*words: object) -> str:
    """Quote a command line for this platform's shell."""
    args = [str(word) for word in words]
    if sys.platform == "win32":
        from subprocess import list2cmdline

        return list2cmdline(args)
    return shlex.join(args)


class Command:
    """A `rota` command without its store. Options that are `None` are omitted, and `True` makes a flag."""

    def __init__(self, name: str, /, *arguments: object, **options: object) -> None:
        self._name = name
        self._arguments = [str(argument) for argument in arguments]
        self._options: list[object] = []
        for option, value in options.items():
            flag = "--" + option.replace("_", "-")
            if value is True:
                self._options.append(flag)
            elif value is not None:
                self._options += [f"{flag}={value}"] if str(value).startswith("-") else [flag, value]

    def format(self, store_option: str = "") -> str:
        """Return the command line. `store_option` must already be quoted."""
        arguments, options = shell_join(*self._arguments), shell_join(*self._options)
        if any(word.startswith("-") for word in self._arguments):  # A queue can be named "--all".
            parts = [options, store_option, "--", arguments]
        else:
            parts = [arguments, options, store_option]
        return " ".join(["rota", self._name, *filter(None, parts)])


class StoreSelector(NamedTuple):
    """How a command selects one store. Without arguments, it selects the default one."""

    option: str = ""
    setup: str = ""
    """What the user must do first, if anything."""

    @classmethod
    def for_app(cls, target: str) -> StoreSelector:
        """Select the store of `MODULE[:APP]`."""
        return cls(shell_join("--app", target))

    @classmethod
    def for_url(cls, url: str, *, lacks_password: bool = False, variable: str = "ROTA_URL") -> StoreSelector:
        """Select a store by its URL, or through an environment variable if the URL has a password."""
        url = redact_url(url)
        if "***" in url or lacks_password:
            # The CLI refuses an empty --url, so forgetting the variable cannot select the default store.
            return cls(f"--url {_VARIABLE.format(variable)}", f"set {variable} to {url} with its password")
        return cls(shell_join("--url", url))

    def line(self, command: Command) -> str:
        """Format a command that stands alone, as in a log field."""
        return self._with_setup(command.format(self.option))

    def inline(self, command: Command) -> str:
        """Format a command for use in a sentence."""
        return self._with_setup(f"`{command.format(self.option)}`")

    def _with_setup(self, text: str) -> str:
        return f"{text} (first {self.setup})" if self.setup else text
