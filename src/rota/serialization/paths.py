"""Paths to the parts of a value, and the error that names one. Neither needs pydantic."""

from typing import Any

Path = tuple[Any, ...]
"""The field names, keys and indexes that lead to a nested value."""


class ValidationError(TypeError):
    """A value does not match its annotation, or would not survive serialization.

    The message names the value's path and type, but never quotes it: it may end up in a job's stored error, which is
    neither encrypted nor redacted.
    """

    def __init__(self, path: Path, problem: str) -> None:
        super().__init__(path, problem)
        self.path = path
        self.problem = problem

    def describe(self, root: str = "") -> str:
        """Format the error as `root.lines[0].price: problem`."""
        path = tuple(step[:80] if isinstance(step, str) else step for step in self.path)  # A key can be any length.
        location = (root + format_path(path)).lstrip(".")
        return f"{location}: {self.problem}" if location else self.problem

    def __str__(self) -> str:
        return self.describe()


def format_path(path: Path) -> str:
    return "".join(f".{step}" if isinstance(step, str) else f"[{step}]" for step in path)
