"""Advice for a file in the working directory that is named like a library, such as `queue.py`.

Many such names do no harm, so these functions only explain a failure that has already happened. This module imports
nothing but what Python loads at start-up, because any other module may be the shadowed one.
"""

import os
import sys

_PACKAGES = ("celery", "click", "django", "psycopg", "redis", "rota")


def find_source(module: str, directory: str = "") -> str | None:
    """Return the file of a module or package in a directory, without importing anything."""
    path = os.path.join(directory, *module.split("."))
    return next(filter(os.path.isfile, [os.path.join(path, "__init__.py"), f"{path}.py"]), None)


def explain_hidden_file(module: str) -> str | None:
    """Return advice if a module in the working directory cannot be imported, because a library has taken its name."""
    name = module.partition(".")[0]
    return _advice(name) if _is_library(name) and _is_loaded_from_elsewhere(name) and find_source(module) else None


def note_hidden_library(error: BaseException) -> None:
    """Add advice to an error if it may come from importing a file in the working directory in place of a library."""
    for name in _suspects(error):
        if _is_library(name) and not _is_loaded_from_elsewhere(name) and find_source(name) and os.getcwd() in sys.path:
            error.add_note(f"This may be because {_advice(name)}")
            return


def _suspects(error: BaseException | None) -> list[str]:
    """Return the top-level modules that an error and its causes point to.

    A file that shadows a library fails in one of two ways. It may lack a name that its importer expects, and then the
    error names the module. Or its own code may raise, and then the traceback shows that a library was importing it. If
    the application was importing it instead, the error is the application's own, whatever the file is called.
    """
    names: list[object] = []
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if isinstance(error, ImportError):
            names.append(error.name)
        elif isinstance(error, AttributeError) and type(error.obj) is type(sys):  # `isinstance` evaluates proxies.
            names.append(getattr(error.obj, "__name__", None))
        traceback, is_library_importing = error.__traceback__, False
        while traceback is not None:
            frame, traceback = traceback.tb_frame, traceback.tb_next
            name = str(frame.f_globals.get("__name__")).partition(".")[0]
            is_import = frame.f_code.co_name == "<module>"
            if is_import and is_library_importing:
                names.append(name)
            is_library_importing = is_import and _is_library(name) and not find_source(name)
        error = error.__cause__ or error.__context__
    return [name.partition(".")[0] for name in names if isinstance(name, str)]


def _is_library(name: str) -> bool:
    return name in sys.stdlib_module_names or name in _PACKAGES


def _is_loaded_from_elsewhere(name: str) -> bool:
    if (module := sys.modules.get(name)) is None:
        return False
    paths = [getattr(module, "__file__", None) or "", *getattr(module, "__path__", ())]
    return {os.path.realpath(name), os.path.realpath(f"{name}.py")}.isdisjoint(map(os.path.realpath, paths))


def _advice(name: str) -> str:
    path = f"{name}.py" if find_source(name) == f"{name}.py" else f"{name}{os.sep}"
    library = "the package" if name in _PACKAGES else "the standard library's module"
    return f"{path} has the same name as {library} {name!r}, and Python can import only one of them: rename {path}"
