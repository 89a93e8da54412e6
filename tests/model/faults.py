"""Models that break one rule each. Random traces must find every one of them on every engine."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Self

from model.inspecting import Model
from model.line import Job
from rota.core.models import Claim, Position, RedriveRow, Settlement

Place = tuple[int, int, int, int]


class PriorityDecidesNothing(Model):
    """L1"""

    def place(self, job: Job) -> Place:
        return (0, *super().place(job)[1:])


class NewestJobFirst(Model):
    """L1"""

    def place(self, job: Job) -> Place:
        first, second, third, fourth = super().place(job)
        return first, second, third, -fourth


class GroupsTakeNoTurns(Model):
    """L2"""

    def place(self, job: Job) -> Place:
        self.last_claims = {}
        return super().place(job)


class TurnsCountForAllPriorities(Model):
    """L2"""

    def hand_out(self, job: Job, worker_id: str, visibility: int | None) -> Claim:
        claim = super().hand_out(job, worker_id, visibility)
        if job.group is not None:
            for priority in range(10):
                self.last_claims[job.group, priority] = self.clock(), job.token
        return claim


class GroupRunsOneJobMore(Model):
    """L3"""

    def limit_per_group(self) -> int:
        return super().limit_per_group() + 1


class QueueRunsOneJobMore(Model):
    """R1"""

    def room(self) -> int:
        return super().room() + 1


class LapsedClaimCounts(Model):
    """L3"""

    def holds_place(self, job: Job) -> bool:
        return job.state == "processing" or super().holds_place(job)


class OldestJobIsNext(Model):
    """L4"""

    def rank(self, job: Job) -> tuple[int, ...]:
        return (job.id,)


class ReleasedJobGoesBehind(Model):
    """L4"""

    def give_back(self, job: Job, delay: int | None) -> None:
        super().give_back(job, delay or 0)


class WaitingJobLetsOthersPass(Model):
    """L5"""

    def next_of_group(self, group: str) -> Job | None:
        waiting = [job for job in self.live(group) if job.run_at > self.clock()]
        for job in waiting:
            del self.table[job.id]
        found = super().next_of_group(group)
        self.table.update({job.id: job for job in waiting})
        return found


class ExpiredJobHoldsUpGroup(Model):
    """L6"""

    def is_held_back(self, group: str) -> bool:
        return super().is_held_back(group) or any(self.is_expired(job) for job in self.live(group))


class DeadJobPausesNothing(Model):
    """L6"""

    def bury(self, job: Job, reason: str) -> None:
        before = dict(self.suspensions)
        super().bury(job, reason)
        self.suspensions = before


class PauseNeverEnds(Model):
    """L7"""

    def pause(self, group: str | None, reason: str | None, until: int | None) -> bool:
        return super().pause(group, reason, None)


class ResumedGroupGoesToTheBack(Model):
    """L7"""

    def resume(self, group: str | None) -> bool:
        for priority in range(10):
            self.last_claims[group or "", priority] = self.clock(), self.next_number()
        return super().resume(group)


class PauseGoesWithLastJob(Model):
    """L8"""

    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> list[bool]:
        valid = super().settle(settlements, strict=strict)
        self.suspensions = {group: value for group, value in self.suspensions.items() if self.live(group)}
        return valid


class ConfigureChangesNothing(Model):
    """L9"""

    def configure(self, changes: dict[str, Any]) -> None:
        pass


class NewGroupsGoLast(Model):
    """T1"""

    def place(self, job: Job) -> Place:
        first, second, third, fourth = super().place(job)
        return first, -second, third, fourth


class PriorityIsAnOrder(Model):
    """T2"""

    def place(self, job: Job) -> Place:
        return (-job.priority, *super().place(job)[1:])


class MessagesHaveTheirOwnPriority(Model):
    """T2"""

    def arrive(self, job: Job) -> None:
        priority = job.priority
        super().arrive(job)
        job.priority = priority


class LapsedLeaseIsLost(Model):
    """T3"""

    def claimed_job(self, claim: Claim) -> Job | None:
        job = super().claimed_job(claim)
        return job if job is not None and self.is_running(job) else None


class LapsedLeaseCanBeExtended(Model):
    """T3"""

    def renew(self, claim: Claim, extend: int | None) -> int | None:
        job = self.claimed_job(claim)
        if job is not None:
            job.claim_expires_at = self.clock()
        return super().renew(claim, extend)


class ParkedMessageLetsOthersPass(Model):
    """T4"""

    def holds_place(self, job: Job) -> bool:
        return self.is_running(job)


class ParkedGroupReturnsTooEarly(Model):
    """T4"""

    def holds_place(self, job: Job) -> bool:
        return super().holds_place(job) and job.parked_until != self.clock()


class NackGivesTheAttemptBack(Model):
    """T5"""

    def give_back(self, job: Job, delay: int | None) -> None:
        super().give_back(job, delay)
        job.attempts = max(0, job.attempts - 1)


class JobRunsAtItsExpiry(Model):
    """Q3"""

    def is_expired(self, job: Job) -> bool:
        return super().is_expired(job) and job.expires_at != self.clock()


class LapsedJobIsTriedOnceMore(Model):
    """Q5"""

    def is_exhausted(self, job: Job) -> bool:
        return job.max_attempts is not None and job.attempts > job.max_attempts


class ClaimEndsAtItsDeadline(Model):
    """Q6"""

    def is_running(self, job: Job) -> bool:
        return super().is_running(job) and job.claim_expires_at != self.clock()


class KeyIsTakenUntilTheEnd(Model):
    """Q15"""

    def free_key(self, job: Job) -> None:
        if job.state != "pending":
            super().free_key(job)


class RedrivenJobKeepsItsAttempts(Model):
    """D3"""

    def revive(self, job: Job, position: Position) -> RedriveRow:
        attempts = job.attempts
        row = super().revive(job, position)
        job.attempts = attempts
        return row


class RollbackKeepsKeys(Model):
    """X1"""

    def copy(self) -> Self:
        other = super().copy()
        other.keys = self.keys
        return other


FAULTS = [fault for fault in Model.__subclasses__() if fault.__module__ == __name__]
