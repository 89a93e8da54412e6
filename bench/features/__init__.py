"""The cost of each feature through each of its interfaces, at a usual size and at ten times that size."""

from bench.features import operators, tasks, workflows
from bench.features.measure import CASES, PREFIX, SCALES, cost_per_item

__all__ = ["CASES", "PREFIX", "SCALES", "cost_per_item", "operators", "tasks", "workflows"]
