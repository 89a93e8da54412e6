"""Faulty models that each violate one clause. Random traces must detect all of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Self

from model.queries import Model
from model.state import Job
from rota.model.rows import (
    Claim,
    ClaimRequest,
    ClaimResult,
    EnqueueResult,
    JobRow,
    JobUpdate,
    NewJob,
    Position,
    RedriveRow,
    SaveResult,
    Settled,
    Settlement,
)

SortKey = tuple[int, int, int, int]


class PriorityIsIgnored(Model):
    """L1"""

    def sort_key(self, job: Job) -> SortKey:
        return (0, *super().sort_key(job)[1:])


class NewestJobFirst(Model):
    """L1"""

    def sort_key(self, job: Job) -> SortKey:
        first, second, third, fourth = super().sort_key(job)
        return first, second, third, -fourth


class NoRoundRobin(Model):
    """L2"""

    def sort_key(self, job: Job) -> SortKey:
        self.last_claims = {}
        return super().sort_key(job)


class RoundRobinSpansPriorities(Model):
    """L2"""

    def lease(self, job: Job, worker_id: str, visibility: int | None) -> Claim:
        claim = super().lease(job, worker_id, visibility)
        if job.group is not None:
            for priority in range(10):
                self.last_claims[job.group, priority] = self.clock(), job.token
        return claim


class GroupLimitOffByOne(Model):
    """L3"""

    def limit_per_group(self) -> int:
        return super().limit_per_group() + 1


class OverrideOnlyLowers(Model):
    """R7"""

    def group_limit(self, group: str) -> int:
        return min(super().group_limit(group), self.limit_per_group())


class OverriddenRateIsIgnored(Model):
    """R7"""

    def group_interval(self, group: str) -> int | None:
        return super().group_interval("another group")


class StorePauseIsIgnored(Model):
    """L13"""

    def is_paused(self) -> bool:
        return self.active_pause(None) is not None


class QueueLimitOffByOne(Model):
    """R1"""

    def capacity(self) -> int:
        return super().capacity() + 1


class ExpiredLeaseOccupiesSlot(Model):
    """L3"""

    def occupies_slot(self, job: Job) -> bool:
        return job.state == "processing" or super().occupies_slot(job)


class OldestJobIsNext(Model):
    """L4"""

    def rank(self, job: Job) -> tuple[int, ...]:
        return (job.id,)


class ReleasedJobGoesBehind(Model):
    """L4"""

    def requeue(self, job: Job, delay: int | None) -> None:
        super().requeue(job, delay or 0)


class WaitingJobLetsOthersPass(Model):
    """L5"""

    def group_head(self, group: str) -> Job | None:
        waiting = [job for job in self.live(group) if job.run_at > self.clock()]
        for job in waiting:
            del self.table[job.id]
        head = super().group_head(group)
        self.table.update({job.id: job for job in waiting})
        return head


class ExpiredJobBlocksGroup(Model):
    """L6"""

    def is_blocked(self, group: str) -> bool:
        return super().is_blocked(group) or any(self.is_expired(job) for job in self.live(group))


class DeadJobPausesNothing(Model):
    """L6"""

    def dead_letter(self, job: Job, reason: str) -> None:
        before = dict(self.pauses)
        super().dead_letter(job, reason)
        self.pauses = before


class PauseNeverEnds(Model):
    """L7"""

    def pause(self, group: str | None, reason: str | None, until: int | None) -> bool:
        return super().pause(group, reason, None)


class ResumedGroupGoesToTheBack(Model):
    """L7"""

    def resume(self, group: str | None) -> bool:
        for priority in range(10):
            self.last_claims[group or "", priority] = self.clock(), self.next_id()
        return super().resume(group)


class PauseGoesWithLastJob(Model):
    """L8"""

    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> list[Settled]:
        valid = super().settle(settlements, strict=strict)
        self.pauses = {group: value for group, value in self.pauses.items() if self.live(group)}
        return valid


class ConfigureChangesNothing(Model):
    """L9"""

    def configure(self, changes: dict[str, Any]) -> None:
        pass


class NewGroupsGoLast(Model):
    """T1"""

    def sort_key(self, job: Job) -> SortKey:
        first, second, third, fourth = super().sort_key(job)
        return first, -second, third, fourth


class PriorityIsAnOrder(Model):
    """T2"""

    def sort_key(self, job: Job) -> SortKey:
        return (-job.priority, *super().sort_key(job)[1:])


class MessagesHaveTheirOwnPriority(Model):
    """T2"""

    def insert(self, job: Job) -> None:
        priority = job.priority
        super().insert(job)
        job.priority = priority


class LateSettlementIsRejected(Model):
    """T3"""

    def claimed_job(self, claim: Claim) -> Job | None:
        job = super().claimed_job(claim)
        return job if job is not None and self.is_running(job) else None


class ExpiredLeaseCanBeExtended(Model):
    """T3"""

    def renew(self, claim: Claim, extend: int | None) -> int | None:
        job = self.claimed_job(claim)
        if job is not None:
            job.claim_expires_at = self.clock()
        return super().renew(claim, extend)


class ParkedMessageLetsOthersPass(Model):
    """T4"""

    def occupies_slot(self, job: Job) -> bool:
        return self.is_running(job)


class ParkedGroupReturnsTooEarly(Model):
    """T4"""

    def occupies_slot(self, job: Job) -> bool:
        return super().occupies_slot(job) and job.parked_until != self.clock()


class NackRefundsAttempt(Model):
    """T5"""

    def requeue(self, job: Job, delay: int | None) -> None:
        super().requeue(job, delay)
        job.attempts = max(0, job.attempts - 1)


class JobRunsAtItsExpiry(Model):
    """Q3"""

    def is_expired(self, job: Job) -> bool:
        return super().is_expired(job) and job.expires_at != self.clock()


class EmptyClaimDeadLetters(Model):
    """Q4"""

    def claim(self, *args: Any) -> ClaimResult:
        dead_ids = self.dead_letter_exhausted()
        return super().claim(*args)._replace(dead_ids=dead_ids)


class PrefetchTakesLastAttempts(Model):
    """Q4"""

    def claim(self, request: ClaimRequest) -> ClaimResult:
        return super().claim(request._replace(n=request.total, prefetch=0))


class NobodyIsASuspect(Model):
    """Q4"""

    def is_suspect(self, job: Job) -> bool:
        return False


class PeekListsOnlyGroupHeads(Model):
    """Q14"""

    def peek(self, n: int) -> list[JobRow]:
        heads = {job.id for job in self.ready_at(self.clock())}
        return [row for row in super().peek(n) if row.id in heads]


class MaxAttemptsOffByOne(Model):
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

    def redrive_job(self, job: Job, position: Position) -> RedriveRow:
        attempts = job.attempts
        row = super().redrive_job(job, position)
        job.attempts = attempts
        return row


class RollbackKeepsKeys(Model):
    """X1"""

    def copy(self) -> Self:
        other = super().copy()
        other.keys = self.keys
        return other


class DeadWorkflowsAreNotCancelled(Model):
    """F16"""

    def request_cancel(self, job_id: int, force: bool = False, is_child: bool = False) -> bool:
        return not self.is_dead(job_id) and super().request_cancel(job_id, force, is_child)


class RunningChildrenAreDeleted(Model):
    """F16"""

    def gets_request(self, job: Job, is_child: bool) -> bool:
        return super().gets_request(job, is_child=False)


class DeadChildrenAreNotCancelled(Model):
    """F16"""

    def cancel_children(self, batch_id: int) -> list[int]:
        members = [job.id for job in self.live() if job.batch == batch_id]
        return [job_id for job_id in members if self.request_cancel(job_id, is_child=True) and job_id in self.table]


class CompensationExpires(Model):
    """F16"""

    def request_cancel(self, job_id: int, force: bool = False, is_child: bool = False) -> bool:
        expiries = [(job, job.expires_at) for job in self.live()]
        is_cancelled = super().request_cancel(job_id, force, is_child)
        for job, expires_at in expiries:
            job.expires_at = expires_at
        return is_cancelled


class CancelledWorkflowAbsorbsDuplicates(Model):
    """F16"""

    def resolve_conflict(self, new: NewJob, holder: int, run_at: int) -> EnqueueResult | None:
        if new.on_conflict == "return":
            return EnqueueResult(holder, is_duplicate=True)
        return super().resolve_conflict(new, holder, run_at)


class LowerIdOvertakesAWorkflow(Model):
    """L5"""

    def group_head(self, group: str) -> Job | None:
        for job in self.live(group):
            job.holds_group = False
        return super().group_head(group)


class RedrivenWorkflowKeepsItsGroup(Model):
    """L5"""

    def redrive_job(self, job: Job, position: Position) -> RedriveRow:
        holds_group = job.holds_group
        row = super().redrive_job(job, position)
        job.holds_group = holds_group and position == "original"
        return row


class ReplacementOvertakesItsGroup(Model):
    """Q15"""

    def is_followed(self, job: Job) -> bool:
        return False


class ReplacementGoesToTheBack(Model):
    """Q15"""

    def resolve_conflict(self, new: NewJob, holder: int, run_at: int) -> EnqueueResult | None:
        result = super().resolve_conflict(new, holder, run_at)
        if result and new.on_conflict == "replace":
            self.table[holder].run_at = run_at
        return result


class KeyForgetsItsTask(Model):
    """Q15"""

    def is_foreign(self, new: NewJob) -> bool:
        return super().is_foreign(new._replace(holder_names=None))


class KeyForgetsItsGroup(Model):
    """Transport, Q15"""

    def is_foreign(self, new: NewJob) -> bool:
        return super().is_foreign(new._replace(group=self.keys[new.unique_key][3]))


class CancelEndsTheFirstDelay(Model):
    """F16"""

    def is_early(self, job: Job) -> bool:
        return False


class SaveHidesTheCancelRequest(Model):
    """F16"""

    def save_checkpoint(self, claim: Claim, name: str, value: str) -> SaveResult:
        return "lost" if super().save_checkpoint(claim, name, value) == "lost" else "saved"


class ChildrenAreNotPurged(Model):
    """F12"""

    def purge_children(self, batch_ids: Sequence[int]) -> list[int]:
        return [0] * len(batch_ids)


class SleepIgnoresItsSignal(Model):
    """F7"""

    def awaited(self, job: Job) -> set[str | None]:
        return {job.waits_for}


class PauseLastsAsLongAsTheDelay(Model):
    """L7"""

    def settle_one(self, settlement: Settlement) -> Settled:
        return super().settle_one(settlement._replace(pause_for=None))


class RollbackKeepsRequests(Model):
    """X1"""

    def copy(self) -> Self:
        self.original = super().copy()
        return self.original

    def request_cancel(self, job_id: int, force: bool = False, is_child: bool = False) -> bool:
        if "original" in vars(self):
            Model.request_cancel(self.original, job_id, force, is_child)
        return super().request_cancel(job_id, force, is_child)


class RepairLeavesAJobDelayed(Model):
    """F17"""

    def repair(self, read: JobRow, values: Mapping[str, str | None]) -> RedriveRow | None:
        row = super().repair(read, values)
        if row and read.state == "pending":
            self.table[read.id].run_at = read.run_at
        return row


class RepairIgnoresAClaim(Model):
    """F17"""

    def is_unchanged(self, read: JobRow) -> bool:
        job = self.table.get(read.id)
        return super().is_unchanged(read) or (job is not None and job.state == "processing" and bool(job.checkpoints))


class MismatchPreventsAReplacement(Model):
    """F11"""

    def has_state(self, job: Job) -> bool:
        return bool(job.checkpoints or job.output)


class OutputAllowsAReplacement(Model):
    """F11"""

    def has_state(self, job: Job) -> bool:
        return bool(job.checkpoints)


class LastRetryIsAnOrdinaryOne(Model):
    """Q7"""

    def settle_one(self, settlement: Settlement) -> Settled:
        return super().settle_one(settlement._replace(is_last=False))


class LastRetryIgnoresARequest(Model):
    """F16"""

    def settle_one(self, settlement: Settlement) -> Settled:
        return super().settle_one(settlement._replace(wake_on_cancel=False) if settlement.is_last else settlement)


class UpdateKeepsTheHeaders(Model):
    """Q17"""

    def update(self, updates: Sequence[JobUpdate], move_to: Any = None) -> list[int]:
        return super().update([update._replace(headers=None) for update in updates], move_to)


FAULTS = [fault for fault in Model.__subclasses__() if fault.__module__ == __name__]
