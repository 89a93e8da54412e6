"""Makes public classes print under the module that users import them from."""

from collections.abc import Callable


def public[C: type](module: str = "rota") -> Callable[[C], C]:
    """Return a class decorator. The module must export the class, or it could not be pickled."""

    def rename(cls: C) -> C:
        cls.__module__ = module
        return cls

    return rename
