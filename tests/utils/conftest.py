"""These tests use Hypothesis."""

import support.hypothesis_profile  # noqa: F401
