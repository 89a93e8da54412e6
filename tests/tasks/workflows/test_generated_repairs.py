"""Every repair that Rota offers for a random dead workflow does no harm, or asks first. So does a later rerun.

Contract: F14, F17, F19, F20, F21, F22.
"""

import itertools
import random
import re
from collections import Counter

import pytest

import rota
from rota.admin._sync.repairs import RepairWorkflow
from rota.admin._sync.reruns import RerunWorkflow

from .incidents import APPROVALS, HOUR, KILLERS, TickingClock, Workflow, World, effects_of, generate, statements_of


class Incident:
    """One job of a random program, which has been run until it died."""

    def __init__(self, store, clock, seed):
        self.rng, self.clock = random.Random(seed), clock
        self.program, self.world = generate(self.rng), World(clock)
        self.app, self.store, self.queue = rota.App(store), store, store.queue("default")
        self.task = Workflow(self.app, self.world, self.program, self.rng.choice([1, 2])).task
        self.id, self.message_keys = self.task.enqueue().id, map(str, itertools.count())
        self.early = {name for (name,) in statements_of(self.program, "signal") if self.rng.random() < 0.3}
        if any(kind == "message" for kind, *_ in self.program) and self.rng.random() < 0.3:
            self.send_message()
        self.break_something()
        self.is_dead = self.run() == "dead"

    def break_something(self):
        effects = list(effects_of(self.program))
        self.world.broken = {
            self.rng.choice(list(effects_of(self.program, undoing=False))): self.rng.choice(KILLERS),
            self.rng.choice(effects): self.rng.choice(KILLERS),
            "last": self.rng.choice(KILLERS),
        }

    def send_message(self):
        assert self.task.get_result(self.id).send(APPROVALS, self.world.seen, key=next(self.message_keys))

    def run(self):
        """Run the job to its end, and answer its signals."""
        self.world.calls.clear()
        for _ in range(100):
            for name in sorted(self.early):
                if self.rng.random() < 0.5:
                    self.queue.signal(self.id, name, self.world.seen)
            self.app.drain(raises=False)
            if (state := self.queue.get_job(self.id).state) in ("done", "dead"):
                return state
            for step in self.queue.steps(self.id):
                if (step.awaited_signal or "").startswith(APPROVALS.name):
                    self.send_message()
                elif step.awaited_signal:
                    self.queue.signal(self.id, step.awaited_signal, self.world.seen)
            self.clock.advance(HOUR)
        raise AssertionError("the job does not end")

    def offers(self):
        """Return the repairs of `explain` and of the timeline, as arguments of `redrive`."""
        remedies = [each for each in self.queue.explain(self.id).remedies if each.method == "redrive"]
        found = [("explain", {"from_step": each.name} if each.name else {}) for each in remedies]
        for step in self.queue.steps(self.id):
            if (step.kind, step.state) == ("step", "failed"):
                found.append(("mark", {"step": step.name, "value": [-1, None]}))
            if (step.kind, step.state) != ("signal", "done") or step.name.startswith(APPROVALS.name):
                found.append(("again", {"from_step": f"{step.kind}:{step.name}"}))
        return found

    def repair(self, source, options):
        """Apply a repair, run the job, and check its effects. Return what became of the repair."""
        world, steps = self.world, self.queue.steps(self.id)
        done = {step.name for step in steps if step.state == "done"}
        inbox, _, number = options.get("from_step", "").partition("/")
        leaves_gap = inbox == f"signal:{APPROVALS.name}" and f"{APPROVALS.name}/{int(number) + 1}" in done
        try:
            self.queue.redrive([self.id], **options, dry_run=True)
        except ValueError as error:
            assert source != "explain"
            message = str(error)
            assert ("has no gaps" in message) == leaves_gap, message
            assert not leaves_gap or f"{APPROVALS.name}/{int(number) + 1}" in self.listed(options)
            with pytest.raises(ValueError):
                self.queue.redrive([self.id], **options)
            assert (self.queue.get_job(self.id).state, self.queue.steps(self.id)) == ("dead", steps)
            return self.check_refusal(message, steps)
        assert not leaves_gap
        listed = self.listed(options)
        happened = {name for name in world.ever if name in done or name.partition("/")[0] in done}
        # A plain redrive lists nothing, and repeats what was interrupted, like a retry.
        happened |= world.latest if options else set()
        if "step" in options:
            world.take_effect(options["step"])
        assert self.queue.redrive([self.id], **options).ids == [self.id]

        world.effects, world.seen = [], {}
        self.run()
        self.check_effects(options.get("from_step", ""), done, happened, listed)
        return source

    def rerun(self):
        """Run the done job again from a random step, and check its effects. Return what became of that."""
        world, old_id, steps = self.world, self.id, self.queue.steps(self.id)
        first = self.rng.choice([step for step in steps if step.kind not in ("signal", "version")])
        named, done = f"{first.kind}:{first.name}", {step.name for step in steps if step.state == "done"}
        later = {step.name for step in steps[steps.index(first) :] if step.kind == "signal"}
        try:
            self.id = self.store.rerun(old_id, from_step=named)
        except ValueError as error:
            message = str(error)
            assert not [name for name in later if repr(name) in message]
            assert not list(self.queue.jobs("pending"))
            return self.check_refusal(message, steps)
        assert not later & {step.name for step in self.queue.steps(self.id)}
        listed = self.repeats(RerunWorkflow("default", old_id, named))
        happened = {name for name in world.ever if name in done or name.partition("/")[0] in done}

        world.broken, world.effects, world.seen = {}, [], {}
        self.run()
        self.check_effects(named, done, happened, listed)
        assert first.kind != "step" or first.name in world.effects, named
        assert self.queue.steps(old_id) == steps
        return "rerun"

    def check_effects(self, named, done, happened, listed):
        """Check that a run has repeated only what its plan has listed, and has spared the work beside the named one."""
        world = self.world
        repeated = {name for name in happened.intersection(world.effects) if not self.is_listed(name, listed)}
        assert (repeated, world.faults) == (set(), []), (named, listed)
        if named.startswith("gather:dag"):
            dag, _, node = named.removeprefix("gather:").partition("/")
            needs, affected = dict(statements_of(self.program, "dag"))[dag], {node}
            for other in needs:
                if affected.intersection(needs[other]):
                    affected.add(other)
            for other in needs:
                if (name := f"{dag}/{other}") in done:
                    assert (name in listed) == (other in affected), name
        if named.startswith("step:parallel"):
            call, _, _ = named.removeprefix("step:").partition("/")
            siblings = {name for name in done if name.startswith(f"{call}/")} - {named.removeprefix("step:")}
            assert not siblings & {*listed, *world.effects}

    def listed(self, options):
        """Return the names that the plan says it repeats."""
        if not options:
            return set()
        from_steps = [options["from_step"]] if "from_step" in options else []
        return self.repeats(RepairWorkflow("default", self.id, options.get("step"), "null", from_steps))

    def repeats(self, action):
        notes = action.plan(self.store).notes
        return {name for note in notes if "repeats" in note for name in re.findall(r"'([^']+)'", note)}

    @staticmethod
    def is_listed(effect, listed):
        is_child = effect.startswith("gather") and effect.partition("/")[0] in listed
        return effect in listed or is_child or f"{effect.partition(' undoes ')[0]} undoes" in listed

    def check_refusal(self, error, steps):
        """Check that a refusal has its cause in the job, and return that."""
        kinds = {
            "may have undone": any(" undoes" in step.name or " instead" in step.name for step in steps),
            "would be used again": any(step.kind == "signal" for step in steps),
            "has no gaps": any(step.name == f"{APPROVALS.name}/1" for step in steps),
            "no record of": any(step.kind == "signal" for step in steps),
            "unfinished child": any(step.children and step.children.failed for step in steps),
            "already acted on": any(step.state == "failed" for step in steps[:-1]),
        }
        found = [kind for kind in kinds if kind in error]
        assert found, error
        assert all(kinds[kind] for kind in found), error
        return found[0]


def play(url, seed):
    """Apply each offered repair to a copy of one incident, and random ones until the job is done. Then rerun it."""
    seen = Counter()
    for index in itertools.count():
        clock = TickingClock()
        with rota.open(url, clock=clock) as store:
            incident = Incident(store, clock, seed)
            try:
                if not incident.is_dead or index >= len(offers := incident.offers()):
                    return seen
                offer = offers[index]
                for _ in range(3):
                    incident.world.broken = {}
                    if incident.rng.random() < 0.5:
                        incident.break_something()
                    seen[incident.repair(*offer)] += 1
                    if incident.queue.get_job(incident.id).state == "done":
                        seen[incident.rerun()] += 1
                        break
                    offer = incident.rng.choice(incident.offers())
            except AssertionError as error:
                error.add_note(f"Seed {seed}, offer {index}: {incident.program}")
                raise
            finally:
                incident.app.close()
                store.session.engine.transfer.clear()


@pytest.mark.parametrize("engine", ["memory"])
@pytest.mark.parametrize("seed", range(12))
def test_offered_repairs_do_no_harm(url, seed):
    assert play(url, seed)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["memory"])
def test_offered_repairs_do_no_harm_in_many_programs(url):
    seen = sum((play(url, seed) for seed in range(12, 55)), Counter())

    assert seen.keys() == {
        *("explain", "mark", "again"),
        *("may have undone", "would be used again", "unfinished child", "already acted on"),
        *("rerun", "has no gaps", "no record of"),
    }


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_offered_repairs_do_no_harm_on_a_durable_engine(url):
    assert all(play(url, seed) for seed in range(70, 73))
