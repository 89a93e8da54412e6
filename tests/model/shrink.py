"""Shrink a failing trace to a minimal example."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import Any

from model.checker import Step

Fails = Callable[[dict[str, Any], Sequence[Step]], bool]


def shrink(options: dict[str, Any], steps: list[Step], fails: Fails) -> tuple[dict[str, Any], list[Step]]:
    """Return the smallest options and steps that still fail."""
    shorter = True
    while shorter:
        shorter = False
        steps = remove_steps(options, steps, fails)
        for fewer in without_one(options):
            if fails(fewer, steps):
                options, shorter = fewer, True
                break
        for index, step in enumerate(steps):
            for simpler in simpler_steps(step):
                changed = [*steps[:index], simpler, *steps[index + 1 :]]
                if fails(options, changed):
                    steps, shorter = changed, True
                    break
    return options, steps


def remove_steps(options: dict[str, Any], steps: list[Step], fails: Fails) -> list[Step]:
    """Remove as many steps as possible, first long stretches, then single steps."""
    size = len(steps)
    while size:
        start = 0
        while start < len(steps):
            fewer = steps[:start] + steps[start + size :]
            if fails(options, fewer):
                steps = fewer
            else:
                start += size
        size //= 2
    return steps


def simpler_steps(step: Step) -> Iterator[Step]:
    """Yield variants of a step with one option or argument removed."""
    for fewer in without_one(step.options):
        yield replace(step, options=fewer)
    for index, argument in enumerate(step.arguments):
        if len(step.arguments) > 1:
            yield replace(step, arguments=step.arguments[:index] + step.arguments[index + 1 :])
        if isinstance(argument, Step):
            for simpler in simpler_steps(argument):
                yield replace(step, arguments=(*step.arguments[:index], simpler, *step.arguments[index + 1 :]))
        if isinstance(argument, dict):
            needed = {"job", "outcome", "delay"} if argument.get("outcome") == "retry" else {"job", "outcome"}
            for fewer in without_one(argument):
                if fewer.keys() >= needed & argument.keys():
                    changed = (*step.arguments[:index], fewer, *step.arguments[index + 1 :])
                    yield replace(step, arguments=changed)


def without_one(values: dict[str, Any]) -> list[dict[str, Any]]:
    return [{name: value for name, value in values.items() if name != left_out} for left_out in values]
