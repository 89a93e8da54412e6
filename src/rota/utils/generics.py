"""Type variables for public generic classes. They default to `Any`, so that `Queue` means `Queue[Any]`.

Public classes do not use the `class Queue[T]` syntax. Their annotations are strings, and `typing.get_type_hints` looks
up a method's names in its module, where it would not find the class's type parameters.
"""

from typing import Any, TypeVar

T = TypeVar("T", default=Any)
T_co = TypeVar("T_co", covariant=True, default=Any)
