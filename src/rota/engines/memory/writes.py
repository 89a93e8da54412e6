"""Staged writes, which make operations and transactions atomic.

An operation that can fail halfway does not modify the store. It records its changes in a `WriteSet`, which is dropped
on error and otherwise applied. Within a transaction it is merged into the transaction's write set instead, and the
resources it touched stay locked until that is applied or dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Any

from rota.engines.memory.models import Job, Resource
from rota.engines.memory.state import QueueState, StoreState
from rota.errors import EngineBusy
from rota.model import rules
from rota.model.rows import Claim

type Step = tuple[Callable[..., object], tuple[Any, ...]]


@dataclass(slots=True)
class JobVersion:
    """The part of a job's staged state that later operations in the same transaction depend on."""

    claim: Claim | None
    is_finished: bool = False
    is_deleted: bool = False
    is_acked: bool = False


@dataclass(slots=True)
class WriteSet:
    """The uncommitted changes of an operation, savepoint or transaction."""

    store: StoreState
    parent: WriteSet | None = None
    steps: list[Step] = field(default_factory=list)
    versions: dict[Resource, Any] = field(default_factory=dict)
    """Staged values, which let a transaction read its own writes."""
    last_ids: dict[tuple[str, str], int] = field(default_factory=dict)
    """The highest staged ID of each ordered group, by queue and group. Unlike `versions`, these lock nothing."""

    def defer[*Ts](self, step: Callable[[*Ts], object], *args: *Ts) -> None:
        """Call `step(*args)` on commit. It must not fail.

        A step that changes a job takes `queue, job` or `store, queue, job` as its first arguments, and reaches the
        store only through its arguments, because a `Preview` also runs it on copies of them.
        """
        self.steps.append((step, args))

    def lineage(self) -> Iterator[WriteSet]:
        """Yield this write set and those that enclose it, innermost first."""
        writes: WriteSet | None = self
        while writes:
            yield writes
            writes = writes.parent

    def job_steps(self) -> Iterator[tuple[QueueState, Job, Step]]:
        """Yield the transaction's steps that change a job, oldest first."""
        for writes in reversed(list(self.lineage())):
            for step in writes.steps:
                match step[1]:
                    case (QueueState() as queue, Job() as job, *_) | (_, QueueState() as queue, Job() as job, *_):
                        yield queue, job, step

    def read[T](self, resource: Resource, committed: T) -> T:
        """Return a resource's staged value, or `committed` if there is none.

        Raises:
            EngineBusy: If another transaction has locked the resource.
        """
        writes: WriteSet | None = self
        while writes:  # Most operations come through here, and `lineage` is slower.
            if resource in writes.versions:
                staged: T = writes.versions[resource]
                return staged
            writes = writes.parent
        check_unlocked(self.store, resource)
        return committed

    def read_job(self, queue: QueueState, job: Job) -> JobVersion:
        """Like `read`, for a job."""
        return self.read(("job", queue.name, job.id), JobVersion(job.claim, job.finished_at is not None))

    def find_job(self, queue: QueueState, job_id: int) -> Job | None:
        """Return a stored job, or one that this transaction has enqueued or moved here, without its staged changes."""
        if job_id in queue.jobs:
            return queue.jobs[job_id]
        for writes in self.lineage():
            inserted = (args for step, args in reversed(writes.steps) if step is QueueState.insert)
            new = (job for its_queue, job in inserted if job.id == job_id and its_queue is queue)
            found: Job | None = writes.versions.get(("moved job", queue.name, job_id)) or next(new, None)
            if found is not None:
                return found
        return None

    def lock_job(self, queue: QueueState, job_id: int) -> Job:
        """Like `find_job` for a job that exists, and keep others from changing it."""
        job = self.find_job(queue, job_id)
        assert job is not None
        self.write_job(queue, job, self.read_job(queue, job))
        return job

    def write_job(self, queue: QueueState, job: Job, version: JobVersion) -> None:
        """Stage a new version of a job."""
        self.versions["job", queue.name, job.id] = version

    def is_exhausted(self, queue: QueueState, job: Job) -> bool:
        """Return whether a job has used all of its attempts, and no refund is staged."""
        return job.is_exhausted and not self.read(("refund", queue.name, job.id), False)

    def ready_time(self, queue: QueueState, job: Job) -> int:
        """Return a pending job's ready time, or the one that a staged change asked for."""
        return self.read(("ready time", queue.name, job.id), job.run_at)

    def last_id(self, queue: QueueState, group: str) -> int:
        """Return the highest ID that was staged in an ordered group, or 0."""
        for writes in self.lineage():
            if job_id := writes.last_ids.get((queue.name, group)):
                return job_id
        return 0

    def join_group(self, queue: QueueState, job: Job) -> None:
        """Record that a job has been staged in its group."""
        if job.group is not None and queue.options.ordered and not job.is_expired(queue.now):
            self.last_ids[queue.name, job.group] = max(job.id, self.last_id(queue, job.group))

    def is_expired(self, queue: QueueState, job: Job) -> bool:
        """Return whether a job has expired, after any staged change to its expiry."""
        return rules.is_expired(self.read(("expiry", queue.name, job.id), job.expires_at), queue.now)

    def new_checkpoints(self, queue_name: str, job_id: int) -> dict[str, str]:
        """Return the values of a job's staged checkpoints by name. Unlike `read`, this ignores others' locks."""
        for writes in self.lineage():
            staged: dict[str, str] | None = writes.versions.get(("checkpoints", queue_name, job_id))
            if staged:
                return staged
        return {}

    def has_checkpoint(self, queue: QueueState, job_id: int, name: str) -> bool:
        """Return whether a job has a checkpoint, committed or staged."""
        return name in queue.checkpoints.get(job_id, ()) or name in self.new_checkpoints(queue.name, job_id)

    def write_checkpoint(self, queue: QueueState, job_id: int, name: str, value: str) -> None:
        """Record that a checkpoint has been staged."""
        self.versions["checkpoints", queue.name, job_id] = self.new_checkpoints(queue.name, job_id) | {name: value}

    def commit(self) -> None:
        """Merge the changes into the parent, or apply them if there is none."""
        if self.parent:
            self.parent.steps += self.steps
            self.parent.versions |= self.versions
            self.parent.last_ids |= self.last_ids
            _set_locked(self.store, self.versions, True)
        else:
            unlock(self.store, self.versions)
            for step, args in self.steps:
                step(*args)

    def rollback(self) -> None:
        """Release the locks that no enclosing write set holds."""
        resources, ancestor = list(self.versions), self.parent
        while ancestor:
            resources = [resource for resource in resources if resource not in ancestor.versions]
            ancestor = ancestor.parent
        unlock(self.store, resources)


def check_unlocked(store: StoreState, resource: Resource) -> None:
    """Raise `EngineBusy` if an open transaction has locked a resource."""
    if resource in store.locks:
        kind, queue, name = resource
        subject = f"{kind} {name!r} of queue {queue!r}" if queue else f"{kind} {name!r}"
        raise EngineBusy(
            f"an open transaction has locked {subject}, so nothing was changed: try again later", job_locked=True
        )


def unlock(store: StoreState, resources: Iterable[Resource]) -> None:
    """Release any locks on the resources."""
    if store.locks:
        _set_locked(store, store.locks.intersection(resources), False)


def _set_locked(store: StoreState, resources: Iterable[Resource], is_locked: bool) -> None:
    update = set.add if is_locked else set.discard
    for resource in resources:
        update(store.locks, resource)
        match resource:
            case "job", queue_name, int(job_id):
                queue = store.queue(queue_name)
                update(queue.locked, job_id)
                if job_id in queue.jobs:
                    queue.reindex(queue.jobs[job_id])
