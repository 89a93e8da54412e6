"""Staged writes, which make operations and transactions atomic.

An operation that can fail halfway does not modify the store. It records its changes in a `WriteSet`, which is dropped
on error and otherwise applied. Within a transaction it is merged into the transaction's write set instead, and the
resources it touched stay locked until that is applied or dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

from rota.engines.memory.models import Job, Resource
from rota.engines.memory.state import QueueState, StoreState
from rota.errors import EngineBusy
from rota.model import rules
from rota.model.rows import Claim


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
    steps: list[tuple[Callable[..., object], tuple[Any, ...]]] = field(default_factory=list)
    versions: dict[Resource, Any] = field(default_factory=dict)
    """Staged values, which let a transaction read its own writes."""
    last_ids: dict[tuple[str, str], int] = field(default_factory=dict)
    """The last job that was staged in each ordered group, by queue and group. Unlike `versions`, these lock nothing."""

    def defer[*Ts](self, step: Callable[[*Ts], object], *args: *Ts) -> None:
        """Call `step(*args)` on commit. It must not fail."""
        self.steps.append((step, args))

    def read[T](self, resource: Resource, committed: T) -> T:
        """Return a resource's staged value, or `committed` if there is none.

        Raises:
            EngineBusy: If another transaction has locked the resource.
        """
        if resource in self.versions:
            staged: T = self.versions[resource]
            return staged
        if self.parent:
            return self.parent.read(resource, committed)
        check_unlocked(self.store, resource)
        return committed

    def read_job(self, queue: QueueState, job: Job) -> JobVersion:
        """Like `read`, for a job."""
        return self.read(("job", queue.name, job.id), JobVersion(job.claim, job.finished_at is not None))

    def find_new_job(self, queue: QueueState, job_id: int) -> Job | None:
        """Return a job that this transaction has enqueued."""
        for step, args in reversed(self.steps):
            if step == queue.insert and args[0].id == job_id:
                job: Job = args[0]
                return job
        return self.parent.find_new_job(queue, job_id) if self.parent else None

    def write_job(self, queue: QueueState, job: Job, version: JobVersion) -> None:
        """Stage a new version of a job."""
        self.versions["job", queue.name, job.id] = version

    def is_exhausted(self, queue: QueueState, job: Job) -> bool:
        """Return whether a job has used all of its attempts, and no refund is staged."""
        return job.is_exhausted and not self.read(("refund", queue.name, job.id), False)

    def ready_time(self, queue: QueueState, job: Job) -> int:
        """Return a pending job's ready time, or the one that a staged replacement asked for."""
        return self.read(("ready time", queue.name, job.id), job.run_at)

    def last_id(self, queue: QueueState, group: str) -> int:
        """Return the ID of the last job that was staged in an ordered group, or 0."""
        return self.last_ids.get((queue.name, group)) or (self.parent.last_id(queue, group) if self.parent else 0)

    def is_expired(self, queue: QueueState, job: Job) -> bool:
        """Return whether a job has expired, after any staged change to its expiry."""
        return rules.is_expired(self.read(("expiry", queue.name, job.id), job.expires_at), queue.now)

    def new_checkpoints(self, queue_name: str, job_id: int) -> dict[str, str]:
        """Return the values of a job's staged checkpoints by name. Unlike `read`, this ignores others' locks."""
        staged: dict[str, str] = self.versions.get(("checkpoints", queue_name, job_id), {})
        return self.parent.new_checkpoints(queue_name, job_id) if self.parent and not staged else staged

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
