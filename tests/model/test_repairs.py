"""The random traces that focus on repairs and replacements, and the situations that they must reach."""

import pytest

from model.queries import Model
from model.run import explain_difference, find_difference
from rota.model.rules import MISMATCH_RECORD

SITUATIONS = {"dead", "ready", "delayed", "expired", "paused", "ordered", "claimed", "changed"}
REPLACEMENTS = {"replaced with a mismatch", "kept for its output"}


@pytest.mark.long
@pytest.mark.parametrize("transport", [False, True], ids=["queue", "transport"])
def test_repairs_and_replacements_match_the_model(engine, clock, transport):
    """F11, F17"""
    seen = set()

    class Observer(Model):
        def repair(self, read, values):
            if job := self.table.get(read.id):
                seen.update(self.situations_of(job, self.is_unchanged(read)))
            return super().repair(read, values)

        def situations_of(self, job, is_unchanged):
            if not is_unchanged:
                return ["claimed" if job.state == "processing" else "changed"]
            if job.state == "dead":
                return ["dead"]
            applies = {
                "ready": job in self.ready(),
                "delayed": job.run_at > self.clock(),
                "expired": self.is_expired(job),
                "paused": job.group and self.active_pause(job.group),
                "ordered": self.options.ordered and len(self.live(job.group)) > 1,
                "parked": self.occupies_slot(job),
            }
            return [name for name in applies if applies[name]]

        def has_state(self, job):
            if job.output and not job.checkpoints:
                seen.add("replaced with a mismatch" if job.output == {MISMATCH_RECORD} else "kept for its output")
            return super().has_state(job)

    for seed in range(84, 150, 5):  # Every fifth trace focuses on repairs.
        trace = find_difference(engine, clock, seed, transport=transport, transactions=seed % 2 == 1, model=Observer)
        assert trace is None, f"seed {seed}:\n{explain_difference(engine, clock, trace)}"

    assert seen >= SITUATIONS | ({"parked"} if transport else REPLACEMENTS)
