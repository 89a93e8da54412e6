"""Type variables that default to `Any`, so that `Queue` means `Queue[Any]`.

Defaults need Python 3.13 or `typing_extensions` at run time, and the core API imports no third-party package. Only type
checkers read the default, so only they get it.
"""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from typing import TypeVar

    T = TypeVar("T", default=Any)
    T_co = TypeVar("T_co", covariant=True, default=Any)
else:
    from typing import TypeVar

    T = TypeVar("T")
    T_co = TypeVar("T_co", covariant=True)
