-- All times are whole microseconds since the Unix epoch, UTC (C1). Names are compared code point by code point (P4).
-- Text columns stand last, because PostgreSQL reads a row from the left.

-- One counter gives ids and claim tokens, so that their order is the order of events (L1, C10).
CREATE SEQUENCE {schema}.counter AS bigint CACHE 1;

-- A queue has a row only if an option of the line was named (L9). The columns after "options" are all options with their
-- defaults, for the functions. limits: the keys of its limits in order, or null if it has none. group_gap, group_burst:
-- the rate of each group.
CREATE TABLE {schema}.queues (
    name text COLLATE "C" PRIMARY KEY,
    options text NOT NULL,
    ordered boolean NOT NULL,
    transport boolean NOT NULL,
    pause_dead boolean NOT NULL,
    max_running_per_group integer,
    limits text[] COLLATE "C",
    group_gap bigint,
    group_burst bigint
);

-- The limits that several queues share (key: "shared:" and the name) and those of single queues ("own:" and the name).
-- rate: for people; gap and burst say the same. full_at: see rota.rules.full_at. hashes, ids, tokens: the claims that
-- run under a limit with max_running, and some that have ended. Null: unknown, so the next claim looks for them.
CREATE TABLE {schema}.limits (
    full_at bigint NOT NULL,
    gap bigint,
    burst bigint,
    max_running integer,
    key text COLLATE "C" PRIMARY KEY,
    rate text,
    hashes integer[],
    ids bigint[],
    tokens bigint[]
) WITH (fillfactor = 10);

-- When the rate of each group is free again. The sweep deletes those that have passed.
CREATE TABLE {schema}.group_starts (
    full_at bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    "group" text COLLATE "C" NOT NULL,
    PRIMARY KEY (queue, "group")
) WITH (fillfactor = 70, autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX group_starts_passed ON {schema}.group_starts (queue, full_at);

-- The live jobs: pending and processing.
--
-- stage says where a job is:
--   1 behind     waits behind another job of its group
--   2 delayed    not ready yet
--   3 expired    waits for the sweep
--   4 in line    can be claimed, unless it is running
--   5 paused  like 4, but its group is paused
--   6 blocking   like 4, but not ready yet: it holds up its ordered group (L5)
-- A job of stage 4 to 6 that is not running has the place of its group. There is at most one in each group.
--
-- running: the job is claimed, or parked (T4): then worker_id is null. It stays in the line, because a claim that
-- changes no indexed column writes nothing but the row. Half of each page is free for that. See 02_fronts.sql.
-- rank, place, turn: the order of the line in stage 4 to 6, and the order within the group in stage 1.
-- due_at: when a claim has to look at the job again, because it becomes ready, expires or lapses. A generated
-- column would double the time of an insert.
-- moved: a number of the counter from when a job of a group got the place or was redriven.
-- early: the job came into the line before the places from which claims read; see 02_fronts.sql.
-- settled_xid: in an ordered group, each transaction that drew a lower id has a lower number than this.
-- batch, is_witness: see 13_batches.sql.
-- cause: of last_error; see rota.rules.find_cause.
-- last_claims, low: what the next job of the group needs to know; see 01_groups.sql. Only the last entry of jobs_ahead
-- has valid ones.
CREATE TABLE {schema}.jobs (
    id bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    attempts bigint NOT NULL DEFAULT 0,
    releases bigint NOT NULL DEFAULT 0,
    queue_hash integer NOT NULL,
    rank integer NOT NULL,
    priority integer NOT NULL,
    stage smallint NOT NULL,
    early boolean NOT NULL DEFAULT false,
    running boolean NOT NULL DEFAULT false,
    group_key bigint,
    moved bigint,
    settled_xid xid8,
    expires_at bigint,
    token bigint,
    claimed_at bigint,
    claim_expires_at bigint,
    due_at bigint,
    keep_dead bigint,
    key_until bigint,
    max_attempts bigint,
    batch bigint,
    is_witness boolean,
    queue text COLLATE "C" NOT NULL,
    "group" text COLLATE "C",
    worker_id text COLLATE "C",
    name text COLLATE "C",
    key text COLLATE "C",
    last_claims bigint[],
    low bigint[],
    headers text,
    payload text NOT NULL,
    last_error text,
    failures text,
    progress text,
    cause text,
    PRIMARY KEY (queue_hash, id)
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000,
    autovacuum_vacuum_cost_delay = 0, autovacuum_analyze_scale_factor = 0.2);

-- Indexes begin with a hash, because PostgreSQL compares numbers much faster than names. Different names can have the
-- same hash, so every search compares the names, too. No two keys are equal, so deduplication would only cost time.
CREATE INDEX jobs_line ON {schema}.jobs (queue_hash, rank, place, turn) WITH (deduplicate_items = off) WHERE stage = 4;
CREATE INDEX jobs_early ON {schema}.jobs (queue_hash, rank, place, turn) WITH (deduplicate_items = off) WHERE stage = 4
    AND early;
CREATE INDEX jobs_due ON {schema}.jobs (queue_hash, due_at) WITH (deduplicate_items = off) WHERE due_at IS NOT NULL;
CREATE INDEX jobs_expiring ON {schema}.jobs (queue_hash, expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX jobs_batch ON {schema}.jobs (batch, id) WHERE batch IS NOT NULL;
CREATE INDEX jobs_waiting ON {schema}.jobs (group_key, stage, rank, place, turn) WITH (deduplicate_items = off)
    WHERE stage <= 3 AND group_key IS NOT NULL;
-- The last entry of a group is the job that has its place, or else the job that was claimed last.
CREATE INDEX jobs_ahead ON {schema}.jobs (group_key, moved) WITH (deduplicate_items = off)
    WHERE stage >= 4 AND group_key IS NOT NULL;

-- In an ordered queue, the end of a job gives the place of its group to the next one. That job stays in stage 1, also
-- while it runs, because a new version of its long row would need an entry in each index. Instead, its group has a row
-- here, which changes without new entries, and another one in the line until the job is claimed.
-- id: the job. low: no other job of the group with a lower id waits, apart from notices. last_claims: without that of
-- the job.
CREATE TABLE {schema}.heads (
    group_key bigint NOT NULL,
    id bigint NOT NULL,
    low bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    rank integer NOT NULL,
    queue text COLLATE "C" NOT NULL,
    "group" text COLLATE "C" NOT NULL,
    last_claims bigint[]
) WITH (fillfactor = 50, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000,
    autovacuum_vacuum_cost_delay = 0);

CREATE INDEX heads_group ON {schema}.heads (group_key) WITH (deduplicate_items = off);

CREATE TABLE {schema}.line (
    id bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    queue_hash integer NOT NULL,
    rank integer NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX line_order ON {schema}.line (queue_hash, rank, place, turn) WITH (deduplicate_items = off);

-- Jobs that were claimed from there and may still run without a due time. The next move of the fronts looks at them.
CREATE TABLE {schema}.new_claims (id bigint NOT NULL, queue_hash integer NOT NULL, ids bigint[] NOT NULL) WITH (
    toast_tuple_target = 8160, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX new_claims_queue ON {schema}.new_claims (queue_hash, id) WITH (deduplicate_items = off);

-- Dead and done jobs. They are kept apart, so that they do not slow down claims.
CREATE TABLE {schema}.ended_jobs (
    id bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    expires_at bigint,
    finished_at bigint NOT NULL,
    kept_until bigint,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    keep_dead bigint,
    key_until bigint,
    max_attempts bigint,
    attempts bigint NOT NULL,
    releases bigint NOT NULL,
    batch bigint,
    queue_hash integer NOT NULL,
    priority integer NOT NULL,
    queue text COLLATE "C" NOT NULL,
    state text COLLATE "C" NOT NULL,
    "group" text COLLATE "C",
    name text COLLATE "C",
    key text COLLATE "C",
    headers text,
    payload text NOT NULL,
    last_error text,
    failures text,
    progress text,
    result text,
    reason text,
    cause text COLLATE "C",
    PRIMARY KEY (queue_hash, id)
) WITH (autovacuum_vacuum_scale_factor = 0.05, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX ended_jobs_state ON {schema}.ended_jobs (queue_hash, state, id);
CREATE INDEX ended_jobs_kept ON {schema}.ended_jobs (queue_hash, kept_until) WHERE kept_until IS NOT NULL;
-- For pages of dead jobs with the same cause, for causes with their first and last jobs, and for those of one group. The
-- names stand there so that counting does not read the rows.
CREATE INDEX ended_jobs_cause ON {schema}.ended_jobs (queue_hash, cause, id) WHERE cause IS NOT NULL;
CREATE INDEX ended_jobs_died ON {schema}.ended_jobs (queue_hash, cause, finished_at) INCLUDE (queue, name)
    WHERE cause IS NOT NULL;
CREATE INDEX ended_jobs_group ON {schema}.ended_jobs (queue_hash, "group", cause, finished_at) INCLUDE (queue)
    WHERE cause IS NOT NULL AND "group" IS NOT NULL;
CREATE INDEX ended_jobs_batch ON {schema}.ended_jobs (batch, state) WHERE batch IS NOT NULL;

-- Jobs that were enqueued together; see 13_batches.sql.
-- waits_for: 'settled' or 'done'. In a batch that waits for 'done', dead jobs hold back the callback.
-- callback: the job to enqueue at the end, as JSON. callback_id: its id since then.
-- finished_at: when the callback was enqueued or cancelled.
CREATE TABLE {schema}.batches (
    id bigint PRIMARY KEY,
    enqueued_at bigint NOT NULL,
    finished_at bigint,
    total bigint NOT NULL,
    callback_id bigint,
    queue text COLLATE "C" NOT NULL,
    name text COLLATE "C",
    waits_for text COLLATE "C" NOT NULL,
    callback_queue text COLLATE "C" NOT NULL,
    callback text
);

CREATE INDEX batches_named ON {schema}.batches (name, id) WHERE name IS NOT NULL;
CREATE INDEX batches_open ON {schema}.batches (id) WHERE finished_at IS NULL;
CREATE INDEX batches_ended ON {schema}.batches (finished_at) WHERE finished_at IS NOT NULL;

-- Batches at which a worker has to look again.
CREATE TABLE {schema}.batch_checks (batch bigint NOT NULL);

-- Jobs for which calls wait, and the channel on which their processes listen (Q16). The next end or change of the job
-- deletes its rows. They are not logged and have no unique index, so that a waiting call waits neither for the disk nor
-- for the transaction that ends the job. If a row is lost, the call finds the end by polling.
CREATE UNLOGGED TABLE {schema}.awaited (
    job_id bigint NOT NULL,
    queue_hash integer NOT NULL,
    channel text NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX awaited_job ON {schema}.awaited (job_id);

-- A notice is a request to look at a group: its place may be free, or a job may have come that is next. The transaction
-- that causes this inserts the notice, so an enqueue takes no lock that others wait for (L11). The next claim handles
-- all notices. low: no waiting job of the group stands before this, apart from other notices. Null: unknown.
-- last_claims: those that the group would lose with a job that left its place. groups, ids: instead of one group, the
-- jobs that one call has enqueued into an ordered queue.
CREATE TABLE {schema}.notices (
    id bigint NOT NULL,
    queue_hash integer NOT NULL,
    queue text COLLATE "C" NOT NULL,
    "group" text COLLATE "C",
    low bigint[],
    last_claims bigint[],
    groups text[] COLLATE "C",
    ids bigint[]
) WITH (toast_tuple_target = 8160, autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_threshold = 2000, autovacuum_vacuum_cost_delay = 0);

CREATE INDEX notices_queue ON {schema}.notices (queue_hash, id) WITH (deduplicate_items = off);

-- Transports in which a message has had a priority. In the others, a new message need not look for that of its group
-- (T2). There may be several rows for one queue, because an insert into a unique index can wait.
CREATE TABLE {schema}.prioritized (queue text COLLATE "C" NOT NULL);

CREATE INDEX prioritized_queue ON {schema}.prioritized (queue);

-- Where claims begin to read, so that they do not walk the rows that were deleted before; see 02_fronts.sql.
CREATE TABLE {schema}.fronts (
    queue text COLLATE "C" PRIMARY KEY,
    moved_at bigint NOT NULL,
    moved_number bigint NOT NULL,
    read_all_after bigint NOT NULL,
    due_from bigint NOT NULL,
    notices_from bigint NOT NULL,
    ahead_from bigint NOT NULL,
    ranks integer[] NOT NULL,
    places bigint[] NOT NULL,
    turns bigint[] NOT NULL,
    horizon_at bigint NOT NULL,
    horizon_number bigint NOT NULL,
    horizon_xid xid8
) WITH (fillfactor = 50);

-- The group "" is the whole queue.
CREATE TABLE {schema}.suspensions (
    queue text COLLATE "C" NOT NULL,
    "group" text COLLATE "C" NOT NULL,
    since bigint NOT NULL,
    until bigint,
    reason text,
    PRIMARY KEY (queue, "group")
);

-- The columns are those of ScheduleRow in rota/records.py.
CREATE TABLE {schema}.schedules (
    name text COLLATE "C" PRIMARY KEY,
    version bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    definition text NOT NULL,
    declared boolean NOT NULL,
    created_at bigint NOT NULL,
    next_at bigint NOT NULL,
    paused_at bigint,
    reason text,
    last_fire_time bigint,
    last_job bigint
);

CREATE INDEX schedules_due ON {schema}.schedules (next_at) WHERE paused_at IS NULL;

-- What operators see. The columns are those of WorkerRow, MetricRow, BacklogRow and AuditRow in rota/records.py.
CREATE TABLE {schema}.workers (
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    id text COLLATE "C" PRIMARY KEY,
    about text NOT NULL
) WITH (fillfactor = 50);

-- name: the task, or an empty text for jobs that belong to no task.
CREATE TABLE {schema}.tallies (
    at bigint NOT NULL,
    done bigint NOT NULL,
    failed bigint NOT NULL,
    retried bigint NOT NULL,
    duration bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    name text COLLATE "C" NOT NULL,
    PRIMARY KEY (at, queue, name)
) WITH (fillfactor = 50);

CREATE TABLE {schema}.backlogs (
    at bigint NOT NULL,
    ready bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    PRIMARY KEY (at, queue)
);

CREATE TABLE {schema}.actions (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    at bigint NOT NULL,
    who text NOT NULL,
    command text NOT NULL,
    queue text COLLATE "C",
    outcome text,
    ids text NOT NULL
);

-- How far a copy to or from this store is, see rota/store/moving.py. At most one row.
CREATE TABLE {schema}.move (note text NOT NULL);

-- The job that took a key last (Q15). until: how long it has the key even if it ends earlier.
CREATE TABLE {schema}.keys (
    job_id bigint NOT NULL,
    until bigint NOT NULL,
    queue text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    PRIMARY KEY (queue, key)
);

CREATE INDEX keys_until ON {schema}.keys (queue, until, key);

-- Without a primary key, and so without an identity for logical replication, a publication of all tables would forbid to
-- delete rows. It costs nothing unless wal_level is logical.
ALTER TABLE {schema}.heads REPLICA IDENTITY FULL;
ALTER TABLE {schema}.line REPLICA IDENTITY FULL;
ALTER TABLE {schema}.new_claims REPLICA IDENTITY FULL;
ALTER TABLE {schema}.batch_checks REPLICA IDENTITY FULL;
ALTER TABLE {schema}.notices REPLICA IDENTITY FULL;
ALTER TABLE {schema}.prioritized REPLICA IDENTITY FULL;
ALTER TABLE {schema}.move REPLICA IDENTITY FULL;
