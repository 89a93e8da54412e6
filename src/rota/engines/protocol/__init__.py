r"""What an engine does: the Protocols that the memory, SQLite, PostgreSQL and Valkey engines implement.

The clauses stand where they belong: here, in ``QueueEngine``, in ``LimitsEngine`` and in ``Engine``.

## C. Clock, numbers, atomicity

- **C1** Every instant is stored in whole microseconds since the Unix epoch, UTC. Every number of seconds is rounded to
  whole microseconds where it enters, and its range is checked after rounding. So boundaries are exact, and equal on
  every engine.
- **C2** Public values are POSIX seconds (`float`). Durations accept `int | float | timedelta`, instants `int | float |
  aware datetime`. A naive `datetime`, NaN, an infinity, or a `bool` instead of a number raises an error that says what
  to pass.
- **C3** Memory and SQLite read the store's clock (default: the wall clock). PostgreSQL uses the **server's** clock
  (`clock_timestamp()`, never `now()`), and so does Valkey, so a worker with a wrong clock cannot break a claim. An
  injected `clock=` replaces it on every engine.
- **C4** `rota.testing.ManualClock(start)` has `now()`, `advance(seconds)`, `set(instant)`; advancing it wakes waiting
  calls. `wait=` arguments are real seconds, except with `ManualClock(autojump=True)`: then a wait moves the clock to
  the next instant at which something becomes claimable.
- **C5** Correctness needs no background thread: deadlines are checked when jobs are claimed, renewed and settled.
  Callers, such as workers, do the sweeping.
- **C6** Numbers outside their range raise `ValueError`, wrong types `TypeError`, before any effect. `None` means "not
  given"; for `max_attempts` of a queue, transport or task it means unlimited, and for `keep_dead` for ever. An explicit
  0 is zero. `n <= 0` in a batch returns `[]`. Batches of any size work (50,000 jobs in one call).
- **C7** An operation reads the time once, after it has taken its locks. Do not base a decision on data that was read
  before the lock. On PostgreSQL the snapshot of a SQL statement is older than the locks it takes, so check again in a
  new statement. A claim on PostgreSQL never waits for a lock and may read the time at its start.
- **C8** The cost of a hot operation may grow with the logarithm of the number of rows and with the number of priorities
  in use, never with the backlog. Cleaning (lapsed claims, expired jobs) goes in rounds of at most 1,000 jobs, each a
  short transaction. A claim repeats rounds until it can hand out n jobs or nothing is left to clean. So no batch comes
  back short. A claim only takes expired jobs out of the line; the sweep makes them dead letters (Q12).
- **C9** The clock may go back: nothing is lost, and no two valid claims exist. Jobs may be claimed in a different order
  until the clock reaches its earlier time again.
- **C10** Ids and claim tokens come from one counter that never goes back and never repeats, **also not after a database
  server came back without its newest commits** (a restored snapshot, a promoted standby). A claim from before the loss
  can settle nothing. Ids of a rolled-back transaction are not used again (SQLite: except after a rollback on the
  caller's own connection).
- **C11** An operation that an exception cuts off (Ctrl-C, a signal handler that raises, a cancelled asyncio task) has
  happened completely or not at all, and the store stays usable: no lock, connection or transaction is left behind. The
  caller gets that exception and no other in its place. An interrupted claim releases its jobs, or they come back at
  their deadline. An asyncio task that is cancelled while its transaction commits waits for the answer and then raises
  `CancelledError`; `tx.committed` says what happened. A signal handler may call the store; if the interrupted operation
  holds a lock that the call needs, the call raises `EngineBusy` at once.

## P. Payloads and names

- **P1** Default codec: strict JSON. What it cannot carry exactly (NaN, infinities, bytes, tuples, sets, datetimes,
  non-string keys, lone surrogates) raises `PayloadError` with the path to the value; nothing is stored. What comes out
  equals what went in, on every engine. Each claim decodes afresh.
- **P2** `max_payload_bytes` per store, default 1 MiB, else `PayloadTooLarge`. No pickle, anywhere.
- **P3** A codec has `encode(obj) -> str` and `decode(str) -> obj`. `JsonCodec` and `TypedCodec(T)` ship. Payloads are
  stored as text that any SQL client can read. A payload that cannot be decoded is delivered with the error as its
  `payload`; it never breaks the batch.
- **P4** Names, keys, groups and worker ids are non-empty strings of at most 255 characters without control characters
  or lone surrogates, compared code point by code point, always bound as values. `headers`: `dict[str, str]`.
- **P5** A task call is stored as a JSON object with one member for each given parameter,
  `{"customer": "ada", "month": "2026-12-01"}`, and the task's name in `name`, so that any language can enqueue one.
  `*names` is a list and `**options` an object, under their own names. Missing parameters take the defaults of the
  worker's code.
- **P6** Arguments and results of tasks are converted by the function's annotations. P1 holds for everything that has
  none.

## E. Errors

`rota.RotaError` is the base: `PayloadError`, `PayloadTooLarge`, `DuplicateJob`, `JobDead`, `StoreClosed`, `LeaseLost` (X3),
`TransactionError` (misuse), `TransactionAborted` (roll back and run again), `EngineUnavailable` (nothing happened),
`OutcomeUnknown` (the connection broke during the commit), `EngineBusy` (no lock in time), `EngineFull`,
`SchemaMismatch` (which versions, what to run). Raw driver exceptions never escape from Rota's own connections;
deadlocks and serialisation failures there are retried inside. Messages name what was refused, the value, and what would
be accepted. They never contain a password.
"""

from rota.engines.protocol.batches import BatchEngine
from rota.engines.protocol.engine import Engine, EngineTransaction, Subscription
from rota.engines.protocol.limits import LimitsEngine
from rota.engines.protocol.moving import DumpEngine
from rota.engines.protocol.queue import QueueEngine
from rota.engines.protocol.schedules import ScheduleEngine
from rota.engines.protocol.watching import MonitoringEngine

__all__ = [
    "BatchEngine",
    "DumpEngine",
    "Engine",
    "EngineTransaction",
    "LimitsEngine",
    "MonitoringEngine",
    "QueueEngine",
    "ScheduleEngine",
    "Subscription",
]
