"""What a task can do, where it can run and what can surround it, and scenarios that cover every pair of those."""

from __future__ import annotations

import random
from collections.abc import Iterable, Mapping
from itertools import combinations, product
from typing import Any

Choice = dict[str, Any]
Pair = tuple[tuple[str, Any], ...]
FLAG = (False, True)
PRECISION_AT_IMPORT = 50

# How a program ends, and the state, attempts and type of error that this leads to with `max_attempts=2`.
ENDINGS = {
    "return": ("done", 1, None),
    "return None": ("done", 1, None),
    "return unstorable": ("dead", 1, None),
    "return in a transaction": ("dead", 1, "Fail"),
    "raise": ("dead", 2, "KeyError"),
    "raise once": ("done", 2, "KeyError"),
    "raise unpicklable": ("dead", 2, "ValueError"),
    "raise group": ("dead", 1, "PermissionError"),
    "raise store error": ("dead", 2, "EngineFull"),
    "exit": ("dead", 2, "SystemExit"),
    "fail_on": ("dead", 1, "PermissionError"),
    "not in retry_on": ("dead", 1, "ZeroDivisionError"),
    "Retry": ("dead", 2, "Retry"),
    "Retry in except": ("dead", 2, "ConnectionError"),
    "Fail": ("dead", 1, "Fail"),
    "Fail in except": ("dead", 1, "ConnectionError"),
    "Snooze once": ("done", 1, None),
    "time out": ("dead", 2, "TimeoutError"),
}
PROGRAM = {
    "ending": tuple(ENDINGS),
    "several_errors": FLAG,
    "ack": (None, "first", "finally"),
    "step": (None, "first", "around the ending"),
    "progress": FLAG,
    "emit": FLAG,
    "log": FLAG,
    "spend": (None, "at once", "with a wait"),
    "catches_retry": FLAG,
    "follow_up": FLAG,
    "own_thread": FLAG,
}
SETUP = {"middleware": (None, "sync", "async"), "hooks": FLAG, "sentry": FLAG, "job_log": FLAG, "retry_function": FLAG}
WAYS = (
    "thread",
    "async",
    "decorated async",
    "process",
    "ordered",
    "drain",
    "async drain",
    "batch",
    "async batch",
    "decorated async batch",
    "django",
    "async django",
)
ONE_ERROR = "one error"
"""An extra way for programs that raise several errors: in a thread, and with just one of them."""
PLAIN = {name: values[0] for name, values in PROGRAM.items()}
BARE = {name: values[0] for name, values in SETUP.items()}
FULL = dict.fromkeys(SETUP, True) | {"middleware": "sync"}


def raises_several(program: Mapping[str, Any]) -> bool:
    """Return whether a program raises its ending's error three times, in an `ExceptionGroup`."""
    ending = program["ending"]
    return program["several_errors"] and not ending.startswith("return") and ending not in ("exit", "time out")


def can_run(program: Mapping[str, Any], way: str) -> bool:
    """Return whether the contract lets a program run this way."""
    if way == ONE_ERROR:
        return raises_several(program)
    if way == "ordered":  # A worker does not exchange in a queue with a rate, which `spend` needs.
        return not program["spend"]
    if "batch" in way:
        return not any(program[name] for name in ("ack", "step", "progress", "emit", "spend"))
    return way != "drain" or program["ending"] != "time out"


def pairs_of(choices: Iterable[Choice]) -> set[Pair]:
    return {pair for choice in choices for pair in combinations(sorted(choice.items()), 2)}


def runs_of(setup: Choice, program: Choice) -> list[Choice]:
    return [setup | program | {"way": way} for way in WAYS if can_run(program, way)]


def every(factors: Mapping[str, tuple[Any, ...]]) -> list[Choice]:
    return [dict(zip(factors, values, strict=True)) for values in product(*factors.values())]


def possible_pairs(setups: list[Choice]) -> set[Pair]:
    """Return the pairs that can occur. Programs with at most two features already contain them all."""
    simple = [program for program in every(PROGRAM) if sum(program[name] != PLAIN[name] for name in PROGRAM) <= 2]
    alone = [program for program in simple if sum(program[name] != PLAIN[name] for name in PROGRAM) <= 1]
    runs = [run for program in simple for run in runs_of(setups[0], program)]
    return pairs_of(runs + [run for setup in setups for program in alone for run in runs_of(setup, program)])


def pairwise_setups() -> list[Choice]:
    setups, missing = [FULL], pairs_of(every(SETUP)) - pairs_of([FULL])
    while missing:
        setups.append(max(every(SETUP), key=lambda setup: len(pairs_of([setup]) & missing)))
        missing -= pairs_of(setups)
    return setups


def pairwise_programs(setups: list[Choice], seed: int) -> list[list[Choice]]:
    """Return the programs for each set-up, chosen greedily until every possible pair is covered."""
    rng, missing = random.Random(seed), possible_pairs(setups)
    programs: list[list[Choice]] = [[] for _ in setups]
    while missing:
        wanted = dict(rng.choice(sorted(missing, key=str)))
        candidates = []
        for _ in range(10):
            index = rng.choice(
                [n for n, setup in enumerate(setups) if all(wanted.get(k, v) == v for k, v in setup.items())]
            )
            program = {name: wanted.get(name, rng.choice(values)) for name, values in PROGRAM.items()}
            if not can_run(program, wanted.get("way", "thread")):
                program = {name: wanted.get(name, PLAIN[name]) for name in PROGRAM}
            candidates.append((pairs_of(runs_of(setups[index], program)) & missing, index, program))
        covered, index, program = max(candidates, key=lambda candidate: len(candidate[0]))
        programs[index].append(program)
        missing -= covered
    return programs
