"""Finding the modules that define tasks."""

from __future__ import annotations

from importlib import import_module
from pathlib import Path

_SKIPPED = frozenset({"__main__", "conftest", "tests"})


def import_tree(root: str, named: str | None = None) -> list[str]:
    """Import a module and, if it is a package, the modules inside it. Tests and `__main__` are skipped.

    The search looks at file names, so it imports nothing unrelated and also covers namespace packages.

    Args:
        root: The dotted name of a module or package.
        named: If given, import only the modules with this name, and the contents of packages with this name.

    Returns:
        The names of the matching modules.
    """
    names = {root}
    for directory in getattr(import_module(root), "__path__", ()):
        for file in Path(directory).rglob("*.py"):
            parts = file.relative_to(directory).with_suffix("").parts
            if all(part.isidentifier() and part not in _SKIPPED and not part.startswith("test_") for part in parts):
                names.add(".".join([root, *parts]).removesuffix(".__init__"))
    matches = sorted(name for name in names if named is None or named in name.split("."))
    for name in matches:
        import_module(name)
    return matches
