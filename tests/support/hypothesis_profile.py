"""Make Hypothesis reproducible: the same examples on every run, and no timing checks."""

from __future__ import annotations

from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

settings.register_profile("reproducible", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("reproducible")

# Hypothesis's first test asks the garbage collector what refers to its random generator, and warns if nothing does.
# The collector cannot see the objects that are frozen after collection, so run that first test now.
given(st.none())(lambda _: None)()
