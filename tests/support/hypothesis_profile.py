"""Make Hypothesis reproducible: the same examples on every run, and no timing checks."""

from __future__ import annotations

from hypothesis import HealthCheck, settings

settings.register_profile("reproducible", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("reproducible")
