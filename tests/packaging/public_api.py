"""Generate `public_api.txt`, a snapshot of the Python API and the CLI. `tools/generate.py` runs this."""

from __future__ import annotations

import dis
import inspect
import itertools
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any, get_overloads

import click

from rota.cli.errors import ExitCode
from rota.cli.main import cli
from rota.testing import plugin

SNAPSHOT = Path(__file__).with_name("public_api.txt")
MODULES = ("rota", "rota.records", "rota.types", "rota.testing", "rota.web")
INTEGRATIONS = (
    "rota.contrib.celery",
    "rota.contrib.django",
    "rota.contrib.flask",
    "rota.contrib.sentry",
    "rota.contrib.sqlalchemy",
)
SHARED_OPTIONS = ("help", "url", "app", "json")

# Only Rota instantiates the other classes, so their constructors are not public.
PUBLIC_CONSTRUCTORS = {
    "App",
    "DeadLetterFilter",
    "JobFilter",
    "Fail",
    "InMemoryTransport",
    "JobLogHandler",
    "JobSpec",
    "JsonCodec",
    "ManualClock",
    "Rate",
    "Retry",
    "Signal",
    "Snooze",
    "TypedCodec",
}

# Their own members are not public.
SUBCLASSES = {"All": "sentinel", "AsyncTask": "rota.Task", "DjangoApp": "rota.App", "Results": "list"}

# These have no underscore because Rota's packages share them. Keep them out of docs/reference too.
INTERNAL_MEMBERS = {
    "Job": {"context", "claim"},
    "ManualClock": {"jump_to", "now_microseconds", "subscribe"},
    "Queue": {"context"},
    "Rate": {"interval", "unit"},
    "Resource": {"is_async", "is_open", "is_per_job"},
    "RotaBackend": {"rota_config"},
    "Store": {"session"},
    "Testing": {"binding"},
    "Transaction": {"session"},
    "TypedCodec": {"for_results"},
}


def render() -> str:
    """Return the snapshot's text, with one entry per line."""
    blocks = [describe_export(module, name) for module in MODULES + INTEGRATIONS for name in exports(module)]
    blocks.append(f"fixture {name}" for name in vars(plugin) if name.startswith("rota_"))
    blocks.extend(describe_command(f"rota {name}", command) for name, command in cli.commands.items())
    blocks.append(f"exit code {code}: {code.name}" for code in ExitCode)
    return "\n\n".join("\n".join(block) for block in blocks) + "\n"


def exports(module: str) -> list[str]:
    """Return a module's `__all__`, or else the classes that it defines."""
    members = vars(import_module(module))
    defined = [name for name, value in members.items() if getattr(value, "__module__", None) == module]
    return sorted(members.get("__all__", defined))


def describe_export(module: str, name: str) -> Iterator[str]:
    """Describe one name from a module's `__all__`."""
    path = f"{module}.{name}"
    if path == "rota.contrib.django.app":
        yield path  # Reading this attribute needs a Django project.
        return
    value = getattr(import_module(module), name)
    if inspect.isfunction(value):
        yield path + format_signature(value)
    elif not inspect.isclass(value):
        yield f"{path} = {value}"
    elif name in SUBCLASSES:
        yield f"{path}: a {SUBCLASSES[name]}"
    elif name != value.__name__:
        yield f"{path}: alias of rota.{value.__name__}"
    elif name.startswith("Async"):
        yield f"{path}: async version of {module}.{name.removeprefix('Async')}"  # See test_signatures.py.
    else:
        yield from describe_class(path, value)


def describe_class(path: str, cls: type) -> Iterator[str]:
    """Describe a class's constructor, fields and methods."""
    constructor = format_signature(cls) if cls.__name__ in PUBLIC_CONSTRUCTORS else ""
    base = f": {cls.__base__.__name__}" if issubclass(cls, Exception) else ""
    yield path + constructor + base

    members = public_members(cls)
    methods = {name for name in members if inspect.isfunction(getattr(cls, name, None))}
    if fields := members - methods:
        yield f"{path} fields: {', '.join(sorted(fields))}"
    for name in sorted(methods):
        yield f"{path}.{name}{format_signature(getattr(cls, name))}"


def public_members(cls: type) -> set[str]:
    """Return the public names that a class defines, or inherits from other Rota classes."""
    names: set[str] = set()
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] == "rota":
            names.update(vars(base), inspect.get_annotations(base), instance_attributes(base))
    internal = INTERNAL_MEMBERS.get(cls.__name__, set())
    return {name for name in names - internal if not name.startswith("_")}


def instance_attributes(cls: type) -> set[str]:
    """Return the attributes that a class's own `__init__` assigns to `self`."""
    if "__init__" not in vars(cls):
        return set()
    pairs = itertools.pairwise(dis.get_instructions(cls.__init__))
    # Python can load the value and its owner in one instruction.
    return {
        store.argval
        for load, store in pairs
        if store.opname == "STORE_ATTR"
        and (load.argval[-1] if isinstance(load.argval, tuple) else load.argval) == "self"
    }


def format_signature(function: Any) -> str:
    """Format the parameters of a function's longest overload, without annotations."""
    overloads = [inspect.signature(overload).parameters for overload in (function, *get_overloads(function))]
    parameters = [
        parameter.replace(annotation=parameter.empty)
        for name, parameter in max(overloads, key=len).items()
        if name != "self"
    ]
    return str(inspect.Signature(parameters))


def describe_command(path: str, command: click.Command) -> Iterator[str]:
    """Describe a command's usage and options, or those of each subcommand."""
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            yield from describe_command(f"{path} {name}", subcommand)
        return
    context = click.Context(command)
    shared = [f"--{param.name}" for param in command.params if param.name in SHARED_OPTIONS]
    yield " ".join([path, *command.collect_usage_pieces(context), *shared])
    for param in command.params:
        if isinstance(param, click.Option) and param.name not in SHARED_OPTIONS and not param.hidden:
            names, _ = param.get_help_record(context)
            default = f" (default {param.default})" if type(param.default) in (str, int) else ""
            yield f"{path} {names}{default}"


if __name__ == "__main__":
    SNAPSHOT.write_text(render(), encoding="utf-8")
