"""Periodic store upkeep. Every worker takes part, so there is no leader or separate scheduler process."""
