"""Testing utilities. The pytest fixtures are in `rota.testing.plugin`."""

from rota.testing.apps import Testing
from rota.testing.clock import ManualClock

__all__ = ["ManualClock", "Testing"]
