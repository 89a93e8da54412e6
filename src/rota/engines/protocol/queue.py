"""What an engine does for one queue."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Protocol

from rota.core.models import (
    Claim,
    ErrorGroupRow,
    ExplainInput,
    GroupRow,
    JobFilter,
    JobRow,
    NewBatch,
    NewJob,
    NextDue,
    Position,
    RedriveRow,
    Settlement,
    StatsRow,
)


class QueueEngine(Protocol):
    r"""One queue of one engine. Creating the object reads and writes nothing.

    The options of the line that the handle names are stored by the first operation that writes (L9). All operations are
    atomic and read the clock once, after they have taken their locks (C7). Lists keep the order of their arguments.

    ## L. The line

    Options of the line: `ordered`, `max_running`, `max_running_per_group`, `rate`, `rate_per_group`, `limits`,
    `on_dead` and `partitions`. They are stored with the queue (L9).

    - **L1** A queue is a line. Claims take from its front: highest priority first, then the job that has stood there
      longest, then the one that came first (by the counter of C10, so that the order also holds while a clock stands
      still). A job stands in the line from its ready time on.
    - **L2 groups take turns.** Only the *next* job of each group stands in the line; the others wait behind it. It
      counts as standing there since the latest of these: its enqueue, its ready time, and the last claim of a job of
      its group *with the same priority*. So each claim sends the group to the back of that priority, and 10,000 jobs of
      one customer do not hold up 3 jobs of another. Jobs without a group stand in the line on their own, since their
      ready time.
    - **L3 limit per group.** `max_running_per_group=N`: at most N jobs of a group run at the same time. While N jobs of
      a group are running, no other job of it can be claimed. When one ends or its claim lapses, the next one steps in,
      at the place that L2 gives it. Without N there are turns but no limit. A job that was cancelled during its run no
      longer counts, although its handler may still be busy.
    - **L4 next in a group** is the job with the highest priority, then the earliest ready time, then the lowest id. A
      job that was released or whose claim lapsed keeps its ready time, so it is usually next again. A job that waits
      for its retry lets the others pass. A job with a higher priority becomes next at once; the job that it displaces
      keeps its place.
    - **L5 `ordered=True`**: the jobs of a group run strictly by id, one at a time (`max_running_per_group` other than 1
      raises `ValueError`). A job that is delayed or waits for its retry holds up its group, and nothing else.
      Priorities never change the order within a group: each job counts with its own priority once it is next. A lower
      id that appears late (a late commit, a redrive) is next, unless a job of the group is running.
    - **L6** An expired, cancelled or dead job leaves the line, and its group continues. With `on_dead="pause"` the
      group is paused when one of its jobs fails for good (expiry does not count), so that nothing overtakes it:
      `redrive` puts the job back in its old place, and `resume` continues in order.
    - **L7 suspension.** `pause(group=None, reason=…, until=…)` and `resume(group=None)` for one group or the whole
      queue. No job of it is handed out, running ones may finish, order and place are kept, restarts change nothing. A
      group without jobs can be paused, too. `explain` shows reason and end.
    - **L8** A group needs no set-up and no storage besides its jobs, and is forgotten with its last job (a suspension
      stays, and so does the time until which `rate_per_group` holds the group back).
    - **L9** The first operation that writes through a handle with a line option stores it; later handles inherit it; a
      conflict raises `ValueError` naming both values. `store.configure(queue, …)` changes options while workers run
      (`ordered` only while the queue is empty). The options hold for every handle, worker and command.
    - **L10 exactness.** The limits of L3, L5, R1 and R2 are never exceeded, whatever races, crashes or rolls back.
      The *order* is exact for claims that overlap no other transaction. Overlapping ones may skip a locked job or come
      back empty, and a group may run fewer jobs than its limit for up to a second.
    - **L11** No job is stranded: if an enqueue races with the end of a group's last job, on any engine, the new job is
      claimable. On PostgreSQL, enqueueing takes no lock that another enqueue, claim or settlement waits for, also
      inside a long transaction of the caller (a shared key, Q15, is the one exception).
    - **L12 partitions.** `partitions=N`, at most 16, is for a queue that one server cannot carry. An engine of several
      servers keeps it as N lines, and claims visit them in turn; all others keep one. A job with a group belongs to the
      line of its group, and one without to that of its key. So everything about one group stays exact, while L1 and L2
      hold within each line, and two groups of different lines can have the same key. Options for the whole line
      (`max_running`, `rate`, `limits`, transports) raise `ValueError`, and so does another N once the queue exists. The
      jobs of a batch have to belong to one line, or `TransactionError` is raised. So it is on several servers if one
      call or transaction would change several of them; batches and schedules need a queue without partitions there.

    ## Q. Jobs

    - **Q1 stamping.** The options of the handle, overridden by those of the call, are stored on the job when it is
      enqueued and apply for its whole life, whichever handle claims it. A job enqueued without a handle
      (`tx.enqueue(queue_name, payload)`) gets 300 s visibility, 3 attempts, 5 s backoff, and is kept for ever when
      dead; an outbox job 60 s, 5, 5 s and for ever. The stamped visibility is for claims made by hand. A worker claims
      with 30 s and renews its claims, so that a crashed worker's jobs are taken over quickly.
    - **Q2 ready time.** With `delay`: now + delay (it wins over `run_at`). Else `run_at`, literally. Else now. A
      negative delay or a past `run_at` is legal: the job is ready at once, and a job without a group is claimed before
      those with a later ready time. `expires` is relative to now; with zero or less the job is born expired.
    - **Q3** A job is claimable when it stands in the line, is not expired (`expires_at` is none or `> now`), and is
      pending with `run_at <= now`, or its last claim has lapsed (`claim_expires_at < now`).
    - **Q4 claim.** First, lapsed jobs without attempts left become dead letters (`"max attempts exceeded"`). Then up to
      n jobs are handed out in the order of L1, each to exactly one caller: `processing`, `attempts += 1`, `worker_id`,
      `claimed_at = now`, `claim_expires_at = now + (visibility or the stamped one)`. An explicit empty `worker_id`
      raises `ValueError`. Claims take no `tx=`.
    - **Q5** Claiming a lapsed job uses an attempt, like any claim. `max_attempts=m` means exactly m deliveries, whether
      they end by retry, by crash or by a mix. `None`: unlimited.
    - **Q6 valid claim**: the job is processing, under exactly this claim (C10), and `claim_expires_at >= now`. Every
      settling operation uses this one predicate. At `claim_expires_at == now` the claim is valid and no other worker
      can take the job; one microsecond later it is the other way round. If the claim is not valid, the operation
      changes nothing and returns `False` (but see X3).
    - **Q7 settling.** `ack(result=None)`: the job is gone, or kept as `done` with its result for `keep_done` seconds.
      `retry(error=None, delay=None)`: pending again with `run_at = now + delay`; without attempts left it dies **now**,
      with this error. `fail(error=None)`: a dead letter now. `release(delay=None)`: pending again, the attempt is given
      back. `heartbeat(extend=None)`: `claim_expires_at = now + (extend, or this claim's visibility)`, an absolute
      reset, repeatable, may shorten. After a terminal operation the claim is spent. `heartbeat_batch(jobs)` renews all
      it can and returns the lost ones. A job that an open transaction has locked is neither renewed nor lost, and the
      call does not wait for it.
    - **Q8 backoff** (equal jitter): `full = min(backoff * 2**(attempts - 1), 3600)`, delay uniform in `[full/2, full]`,
      for any number of attempts and any backoff ≥ 0. With `backoff=2`, attempts 1, 2, 3 give [1,2], [2,4], [4,8]. A
      given delay is used as it is; 0 = ready now. The random source is the store's (`rng=`), seedable.
    - **Q9** `ack_batch(jobs_or_ids, worker_id)` acks each valid one, counts it once, and skips the others silently.
      Bare ids are checked by `worker_id` instead of the claim, so they are safe only if worker ids are never used
      again.
    - **Q10** `cancel(id)` deletes a pending or processing job, even while a worker runs it, and frees its key. DeadLetterFilter,
      done or unknown: `False`. The next heartbeat tells a running handler. `run_now(id)` makes a waiting job (delayed,
      or backing off) ready now.
    - **Q11** `get_job(id)` finds the job in any state. A job has one id for its whole life, also as a dead letter.
    - **Q12** `sweep_expired()` moves **every** job of this queue with `expires_at <= now`, pending or processing, even
      under a valid claim, to the dead letters (`"expired"`), then deletes dead letters, done jobs and keys whose time
      is over. It returns how many it moved. An expired job is never handed out, swept or not.
    - **Q13** However many threads, processes or machines race, a claimable job goes to one of them. Limitation: a
      worker past its deadline may finish its work, but its ack does not count.
    - **Q14 inspection**, bounded in cost: `peek`, `jobs`, `groups` (jobs, age of the oldest, running, reason),
      `explain` (why a job or group does not run, since when, until when, what to do), `stats` (counts by state, exact
      up to 10,000 and marked when capped; ready jobs (W3); age of the oldest ready job; next due time), `purge`.
    - **Q15 keys.** Enqueueing with a taken key stores nothing and returns the id of the existing job. How long a key is
      taken:

    | call | the key is taken | use it to |
    |---|---|---|
    | `key="page-42"` | until the first claim of the job | turn many changes into one run, without losing any |
    | `key="sync-ada", unique_for=0` | until the job has ended | skip an enqueue while one is waiting or running |
    | `key="evt-9", unique_for=86400` | until the job has ended, and at least a day | ignore what is delivered twice |

    The last one also lets you repeat a call that ended in `OutcomeUnknown`.

    If the existing job still waits, no worker can claim it before the transaction of this call ends, so its run sees
    what the transaction changed. `on_conflict="replace"` gives the waiting job the new payload and ready time, `"raise"`
    raises `DuplicateJob`. If that job no longer waits, `"replace"` raises `DuplicateJob`, too. For its key, an expired job
    counts as ended, swept or not, and so does one whose last attempt has ended with the claim. A job whose key became
    free at its first claim goes on without one, also after a retry or a redrive. A transaction sees its own changes
    here, too. Keys are unique per queue, by constraint.

    - **Q16 results and progress.** `queue.result(id, wait=0)` waits for the end of a job and returns its result, or
      raises `JobDead` or `TimeoutError`; for a job that keeps no result, `ValueError` says which option to set.
      `job.progress(0.4, "page 40 of 100")` travels with the next heartbeat and shows in `JobRecord.progress`; a worker
      sends it within about a second. `queue.watch(id)` yields records as they change. The commit that ends a job wakes
      the calls that wait for it. If a wake-up is lost, they find the end within about a second.

    ## T. Transport, the event view

    `store.transport(name)` opens an ordered queue with the calls of an event transport: `publish(group_id, event,
    priority=0)`, `claim(worker_id=None, visibility=30, min_priority=None)`, `ack(lease)`, `nack(lease, delay=0)`,
    `close()`. `Lease` has `seq` (the job's id), `group_id`, `event` and `job`. For everything else, use `lease.job` or
    open the queue by the same name. It is a thin view: one table, one claim path, one set of rules, and exactly these
    differences (the model marks them "T"). They are stored with the queue, so they hold for every handle, worker and
    command. Every message has a group.

    - **T1** Groups take turns by their last claim alone: the least recently claimed group first. Groups never claimed
      go before all others, lowest `seq` first.
    - **T2** Priority belongs to the group, is set by its first message, and is a floor, not an order: `min_priority`
      hides the groups below it. Finding a group above the floor costs the same however many are below.
    - **T3** Until the next claim in the group, or until the message dies, a lapsed lease may still be settled. It can
      never be extended.
    - **T4** `nack(delay > 0)` parks the group: nothing of it is claimable until `deadline < now`, also not a lower
      `seq`.
    - **T5** Deliveries are attempts (Q4, Q5, Q7), but unlimited unless `max_attempts` is set. `nack` counts like
      `retry`.
    - **T6** On `memory://` a transport hands out the very object that was published (`is`), unless it has a codec.
      Durable engines encode (P1); `memory://?codec=json` makes tests refuse what production would.

    One sort key in one index carries both kinds, written when a job takes its place in the line:

    | | rank | place | turn |
    |---|---|---|---|
    | job without a group | −priority | ready time | id |
    | next job of a group | −priority | the instant of L2 | id, or the token of that last claim |
    | transport, group never claimed | −priority of the group | 0 | id |
    | transport, group claimed before | −priority of the group | 1 | token of its last claim |

    For transports the rank is only a filter (T2): a claim compares the first group of each rank above the floor and
    takes the one with the lowest place and turn.

    ## D. Dead letters

    - **D1** Moving a job to the dead letters and out of the line is one atomic step. It keeps its id, payload, group,
      counters, `reason` (failed, max attempts exceeded, expired), `last_error` (the real error, never only the reason
      when there was one), its last five `failures`, and `died_at`.
    - **D2** `dead_letters(where=None)` lists them by id. `where=rota.DeadLetterFilter(error=, name=, group=, since=, until=,
      reason=, cause=)` filters here, in `failures`, in `redrive` and in `purge("dead", where=…)`. Those that died at
      `since` belong to it, those that died at `until` do not. `failures()` groups dead letters by **cause** (exception
      type and the place in the user's own code, no values), the most frequent first, with count, first, last and one
      example. Each dead letter has a cause; without an error, it is the reason. It looks at no more than 1,000 causes,
      and at the 10,000 jobs of each that died last; `capped` says that there are more.
    - **D3** `redrive(ids | where=…, limit=None, rate=None, dry_run=False)` makes them live again: attempts 0, same id,
      payload, headers, priority, group and **place in an ordered group**, ready now, no expiry. It chooses the jobs at
      the start, the lowest ids first, and redrives them in rounds of 1,000, each a short transaction. With `rate`, job
      number i is ready at now + i / rate, so no process has to stay alive. If it is cut off and repeated, the rate goes
      on. It does not resume paused groups; its result names them. `position="tail"` gives new ids at the end
      instead. A key that another job took meanwhile is dropped and counted. `dry_run` changes nothing and returns the
      same.
    - **D4** Error texts are cleaned (NUL, lone surrogates replaced) and cut to 64 KiB; they never make a settlement
      fail.
    """

    name: str

    def enqueue(self, job: NewJob) -> int:
        """Store a job and return its id, or *minus* the id of the job that has its key. Contract: Q1, Q2, Q15."""

    def enqueue_many(self, jobs: Sequence[NewJob]) -> list[int]:
        """Store all jobs or none, and return for each what ``enqueue`` returns. Contract: Q1, Q2, Q15."""

    def enqueue_batch(self, jobs: Sequence[NewJob], batch: NewBatch) -> int:
        """Store all jobs and their batch, or nothing, and return the id of the batch. Contract: B1."""

    def claim(self, worker_id: str, n: int, visibility: int | None, min_priority: int | None) -> list[Claim]:
        """Hand out up to ``n`` jobs from the front of the line. Contract: L, Q3, Q4, Q5."""

    def ack(self, claim: Claim) -> bool:
        """End one claim as done, without a result, and return whether it was valid. Contract: Q6, Q7.

        This is what happens most, and has to be fast. ``settle`` does the same for an ack.
        """

    def ack_many(self, claims: Sequence[Claim], *, strict: bool = False) -> list[bool]:
        """Do the same for several claims, in one step. ``strict`` is that of ``settle``."""

    def settle(self, settlements: Sequence[Settlement], *, strict: bool = False) -> list[bool]:
        """End claims, each with its own outcome, and return which of them were valid. Contract: Q6, Q7.

        If ``strict``, one claim that is not valid raises ``LeaseLost``, and nothing changes (X3).
        """

    def ack_ids(self, ids: Sequence[int], worker_id: str, *, strict: bool = False) -> int:
        """Ack jobs that this worker has claimed, without their tokens, and return how many. Contract: Q9."""

    def heartbeat(
        self, claims: Sequence[Claim], extend: int | None, progress: Sequence[str | None] = ()
    ) -> list[int | None]:
        """Renew claims and return their deadlines, or ``None`` for each that is lost. Contract: Q7, Q16.

        If an open transaction has locked a job, its claim keeps its deadline, which is returned. ``progress`` has what
        to store of each renewed job, where ``None`` keeps what was stored. It is empty if there is nothing new.
        """

    def cancel(self, job_id: int) -> bool:
        """Delete a pending or processing job. Contract: Q10."""

    def run_now(self, job_id: int) -> bool:
        """Make a waiting job ready now. Contract: Q10."""

    def pause(self, group: str | None, reason: str | None, until: int | None) -> bool:
        """Hand out no more jobs of a group or of the queue; return whether it was not paused. Contract: L7."""

    def resume(self, group: str | None) -> bool:
        """End a suspension; return whether there was one. Contract: L7."""

    def sweep(self) -> int:
        """Bury expired jobs, then delete what is no longer kept; return how many were buried. Contract: Q12."""

    def redrive(self, ids: Sequence[int], position: Position, times: Sequence[int] = ()) -> list[RedriveRow]:
        """Make dead jobs pending again, in one step and the lowest id first. Ids of other jobs are ignored.

        The ids are different, and the lowest one comes first. ``times``: when each becomes ready, or nothing for now.
        Contract: D3.
        """

    def plan(self, job_id: int, run_at: int) -> None:
        """Note when a dead job is to become ready, in its ``run_at``. ``redrive`` replaces this. Contract: D3."""

    def foresee(self, ids: Sequence[int]) -> list[RedriveRow]:
        """Return what ``redrive`` would return if each of the jobs was the only one. Contract: D3."""

    def failures(self, selected: JobFilter, limit: int) -> list[ErrorGroupRow]:
        """Group the selected dead jobs by cause, the most frequent first, then by name. Contract: D2."""

    def purge(self, selected: JobFilter) -> int:
        """Delete the selected jobs, also running ones, and return how many. Contract: Q14."""

    def get(self, job_id: int) -> JobRow | None:
        """Return a job in any state. Contract: Q11."""

    def watch(self, job_id: int) -> JobRow | None:
        """Do what ``get`` does. The next change of the job wakes the calls that wait for it (Q16).

        Each end, retry, release or new progress counts as a change. The waiters have the id of the job as address.
        Engines whose ``notifier.wake`` reaches other processes with ids need do no more than ``get``.
        """

    def peek(self, n: int) -> list[JobRow]:
        """Return the jobs that a claim would hand out now. Contract: Q14."""

    def jobs(self, selected: JobFilter, limit: int, after: int | None) -> list[JobRow]:
        """Return the selected jobs with an id above ``after``, lowest first. Contract: Q14."""

    def horizon(self, after: int | None) -> int | None:
        """Return the id at which a search that no index helps has to end, or ``None`` if it may read all jobs.

        It has looked at about ``rota.core.rules.SEARCH_LIMIT`` jobs then. Contract: Q14.
        """

    def find(self, selected: JobFilter, limit: int, after: int | None) -> list[int]:
        """Return the ids of the jobs that ``jobs`` would return."""

    def find_key(self, key: str) -> int | None:
        """Return the job that has a key, which may have ended, or ``None`` if the key is free. Contract: Q15."""

    def groups(self, limit: int, after: str | None, paused: bool = False) -> list[GroupRow]:
        """Return the groups, or only paused ones, that come after one of this name, ordered by name.

        If a queue has more than 10,000 groups, the engine may choose another order that stays the same. Contract: Q14.
        """

    def explain_input(self, job_id: int | None, group: str | None) -> ExplainInput:
        """Return what decides whether a job, or the next job of a group, can run. Contract: Q14."""

    def stats(self) -> StatsRow:
        """Count the jobs. Contract: Q14."""

    def next_due(self, elapsed: int = 0) -> NextDue:
        """Return when a claim that found nothing may find a job.

        The claim began ``elapsed`` microseconds ago. What has changed since then counts, too. Contract: X7, R3.
        """

    def configure(self, changes: dict[str, Any]) -> None:
        """Change options of the line; ``None`` means the default. Contract: L9."""
