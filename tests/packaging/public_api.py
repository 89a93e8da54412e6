"""Writes `public_api.txt`: all that programs and scripts may rely on. Run it after a change that is intended."""

from __future__ import annotations

import dis
import inspect
from importlib import import_module
from pathlib import Path
from typing import Any, get_overloads

import click

from rota.cli.errors import ExitCode
from rota.cli.main import cli
from rota.testing import plugin

FILE = Path(__file__).with_name("public_api.txt")
MODULES = ("rota", "rota.testing", "rota.web", "rota.contrib.django")
# Programs make objects of these classes. Rota makes those of the others.
MADE = [
    "App",
    "DeadLetterFilter",
    "Fail",
    "JobSpec",
    "JsonCodec",
    "ManualClock",
    "Rate",
    "Retry",
    "Snooze",
    "TypedCodec",
]
SHARED_OPTIONS = ("help", "url", "app", "json")


def text() -> str:
    """Return the public API, one name on each line."""
    blocks = [_describe(module, name) for module in MODULES for name in sorted(import_module(module).__all__)]
    blocks.append([f"fixture {name}" for name in vars(plugin) if name.startswith("rota_")])
    blocks += [_command(f"rota {name}", command) for name, command in cli.commands.items()]
    blocks.append([f"exit code {code}: {code.name}" for code in ExitCode])
    return "\n\n".join("\n".join(block) for block in blocks) + "\n"


def _describe(module: str, name: str) -> list[str]:
    path, value = f"{module}.{name}", getattr(import_module(module), name)
    if not isinstance(value, type):
        return [path + _signature(value)]
    if name.startswith("Async"):
        # A test compares their signatures.
        return [f"{path}: as rota.{name.removeprefix('Async')}, with await"]
    head = path + (_signature(value) if name in MADE else "")
    if issubclass(value, Exception):
        head += f": {value.__base__.__name__}"
    return [head, *_members(path, value)]


def _members(owner: str, kind: type) -> list[str]:
    """Return the public fields and methods that Rota defines, also inherited ones."""
    fields: set[str] = set()
    methods: dict[str, str] = {}
    for base in reversed(kind.__mro__):
        if not base.__module__.startswith("rota."):
            continue
        fields |= inspect.get_annotations(base).keys()
        if "__init__" in vars(base):
            fields |= {step.argval for step in dis.get_instructions(base.__init__) if step.opname == "STORE_ATTR"}
        for name, member in vars(base).items():
            if inspect.isfunction(member):
                methods[name] = _signature(member)
            else:
                fields.add(name)
    lines = [f"{owner}.{name}{signature}" for name, signature in sorted(methods.items()) if not name.startswith("_")]
    known = sorted(name for name in fields - methods.keys() if not name.startswith("_"))
    return [f"{owner} fields: {', '.join(known)}", *lines] if known else lines


def _signature(function: Any) -> str:
    """Return names, kinds and defaults of parameters. Type checkers compare the types, in the tests of examples."""
    signatures = [inspect.signature(one) for one in (function, *get_overloads(function))]
    parameters = max((list(one.parameters.values()) for one in signatures), key=len)
    shown = [one.replace(annotation=inspect.Parameter.empty) for one in parameters if one.name != "self"]
    return str(inspect.Signature(shown))


def _command(path: str, command: click.Command) -> list[str]:
    if isinstance(command, click.Group):
        return [line for name, child in command.commands.items() for line in _command(f"{path} {name}", child)]
    context = click.Context(command)
    shared = [f"--{param.name}" for param in command.params if param.name in SHARED_OPTIONS]
    lines = [" ".join([path, *command.collect_usage_pieces(context), *shared])]
    for param in command.params:
        if isinstance(param, click.Option) and param.name not in SHARED_OPTIONS:
            names, _ = param.get_help_record(context)
            default = f" (default {param.default})" if type(param.default) in (str, int) else ""
            lines.append(f"{path} {names}{default}")
    return lines


if __name__ == "__main__":
    FILE.write_text(text(), encoding="utf-8")
