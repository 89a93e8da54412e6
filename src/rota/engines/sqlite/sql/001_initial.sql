-- All names start with rota_, so the file can also hold the application's tables.
-- Timestamps and durations are integer microseconds, and timestamps count from the Unix epoch.

CREATE TABLE rota_meta (
    schema_version INTEGER NOT NULL,
    last_id INTEGER NOT NULL,  -- one sequence for job IDs, batch IDs and lease tokens
    is_incomplete INTEGER NOT NULL  -- a dump is being loaded
);

INSERT INTO rota_meta VALUES (0, 0, false);

CREATE TABLE rota_queues (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    options TEXT NOT NULL  -- JSON object of the explicitly set options
);

-- Pending and processing jobs.
--
-- A job's stage is one of:
--   ready    due, or in an ordered group, where a delayed job blocks its successors
--   delayed  waiting for run_at
--   active   leased, or parked by a transport's nack; either way it occupies a slot of its group
--   expired  past expires_at, waiting for the sweep
--
-- A job is claimable if it has a sequence. That is every ready job without a group, and the head of each group.
-- Time changes nothing by itself: each claim first updates the rows whose timer (valid_until) has passed.
CREATE TABLE rota_jobs (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    stage TEXT NOT NULL,
    valid_until INTEGER,  -- the last instant at which stage and sequence are correct; a lease's deadline

    -- Order in the queue.
    priority INTEGER NOT NULL,
    sort_key INTEGER,
    sequence INTEGER,

    -- Order in the group, followed by id.
    group_id INTEGER,
    group_rank INTEGER NOT NULL,
    group_time INTEGER NOT NULL,

    -- The lease. A job is "processing" while it has a token, even if the lease has expired.
    token INTEGER,
    claimed_at INTEGER,  -- outlives the lease, to show that the job was claimed before
    lease_expired_at INTEGER,
    has_lost_lease INTEGER NOT NULL DEFAULT 0,  -- set by the claim that replaces an expired lease
    worker_id TEXT,

    run_at INTEGER NOT NULL,
    enqueued_at INTEGER NOT NULL,
    expires_at INTEGER,
    attempts INTEGER NOT NULL DEFAULT 0,
    releases INTEGER NOT NULL DEFAULT 0,
    visibility INTEGER NOT NULL,
    max_attempts INTEGER,
    backoff INTEGER NOT NULL,
    keep_done INTEGER NOT NULL,
    keep_dead INTEGER,
    batch_id INTEGER,
    name TEXT,
    unique_key TEXT,
    key_until INTEGER,

    -- Long values come last, because SQLite decodes a row from its start.
    headers TEXT,
    progress TEXT,
    last_error TEXT,
    failures TEXT
);

CREATE INDEX rota_jobs_claimable ON rota_jobs (queue_id, priority DESC, sort_key, sequence) WHERE sequence IS NOT NULL;
CREATE INDEX rota_jobs_timers ON rota_jobs (queue_id, stage, valid_until) WHERE valid_until IS NOT NULL;
CREATE INDEX rota_jobs_group ON rota_jobs (group_id, stage, group_rank, group_time) WHERE group_id IS NOT NULL;
CREATE INDEX rota_jobs_group_head ON rota_jobs (group_id)
    WHERE group_id IS NOT NULL AND stage = 'ready' AND coalesce(sequence, valid_until) IS NOT NULL;
CREATE INDEX rota_jobs_expiry ON rota_jobs (queue_id, expires_at) WHERE expires_at IS NOT NULL;

-- For listing and counting. Every index ends with an implicit id column.
CREATE INDEX rota_jobs_queue ON rota_jobs (queue_id);
CREATE INDEX rota_jobs_batch ON rota_jobs (batch_id) WHERE batch_id IS NOT NULL;
CREATE INDEX rota_jobs_scheduled ON rota_jobs (queue_id) WHERE run_at > enqueued_at AND attempts = 0;
CREATE INDEX rota_jobs_retrying ON rota_jobs (queue_id) WHERE token IS NULL AND attempts > 0;
CREATE INDEX rota_jobs_lease_expired ON rota_jobs (queue_id) WHERE lease_expired_at IS NOT NULL;

-- The payloads of rota_jobs. They are separate because SQLite rewrites a whole row on every update.
CREATE TABLE rota_payloads (
    job_id INTEGER PRIMARY KEY,
    payload TEXT NOT NULL
);

-- Done and dead jobs.
CREATE TABLE rota_finished_jobs (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    state TEXT NOT NULL,
    finished_at INTEGER NOT NULL,
    kept_until INTEGER,  -- NULL: forever
    reason TEXT,
    cause TEXT,  -- the error's fingerprint, set for dead jobs only
    priority INTEGER NOT NULL,
    run_at INTEGER NOT NULL,
    enqueued_at INTEGER NOT NULL,
    expires_at INTEGER,
    attempts INTEGER NOT NULL,
    releases INTEGER NOT NULL,
    visibility INTEGER NOT NULL,
    max_attempts INTEGER,
    backoff INTEGER NOT NULL,
    keep_done INTEGER NOT NULL,
    keep_dead INTEGER,
    batch_id INTEGER,
    name TEXT,
    group_name TEXT,
    unique_key TEXT,
    key_until INTEGER,
    headers TEXT,
    progress TEXT,
    last_error TEXT,
    failures TEXT,
    payload TEXT NOT NULL,
    result TEXT
);

CREATE INDEX rota_finished_state ON rota_finished_jobs (queue_id, state);
CREATE INDEX rota_finished_retention ON rota_finished_jobs (queue_id, kept_until) WHERE kept_until IS NOT NULL;
CREATE INDEX rota_finished_batch ON rota_finished_jobs (batch_id, state) WHERE batch_id IS NOT NULL;
CREATE INDEX rota_dead_cause ON rota_finished_jobs (queue_id, cause) WHERE cause IS NOT NULL;
-- These two include name, so that counting one task's failures reads no rows.
CREATE INDEX rota_dead_time ON rota_finished_jobs (queue_id, cause, finished_at, name) WHERE cause IS NOT NULL;
CREATE INDEX rota_dead_group ON rota_finished_jobs (queue_id, group_name, cause, finished_at, name)
    WHERE cause IS NOT NULL AND group_name IS NOT NULL;

CREATE TABLE rota_checkpoints (
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    queue_id INTEGER NOT NULL,
    at INTEGER NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (job_id, name)
);

-- Names from "~" on are a job's output, which does not make it a workflow.
CREATE INDEX rota_workflows ON rota_checkpoints (job_id) WHERE name < '~';

-- Jobs that are gone but still have checkpoints.
CREATE TABLE rota_orphans (
    queue_id INTEGER NOT NULL,
    job_id INTEGER NOT NULL,
    PRIMARY KEY (queue_id, job_id)
) WITHOUT ROWID;

-- A group exists while it has jobs in rota_jobs.
CREATE TABLE rota_groups (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    priority INTEGER,  -- transports only: the first message's priority, which later messages inherit
    UNIQUE (queue_id, name)
);

-- Each group's latest claim per priority, which sets its position in the round robin.
CREATE TABLE rota_group_claims (
    group_id INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    claimed_at INTEGER NOT NULL,
    token INTEGER NOT NULL,
    PRIMARY KEY (group_id, priority)
) WITHOUT ROWID;

CREATE TABLE rota_pauses (
    queue_id INTEGER NOT NULL,
    group_name TEXT NOT NULL,  -- empty for the whole queue
    since INTEGER NOT NULL,
    until INTEGER,  -- NULL: until resumed
    reason TEXT,
    PRIMARY KEY (queue_id, group_name)
) WITHOUT ROWID;

-- The last job to take each unique key. unique_keys.py decides whether it still holds it.
CREATE TABLE rota_unique_keys (
    queue_id INTEGER NOT NULL,
    unique_key TEXT NOT NULL,
    job_id INTEGER NOT NULL,
    until INTEGER,  -- NULL: released at the first claim
    sweep_at INTEGER NOT NULL,  -- when to check whether the row can be deleted
    PRIMARY KEY (queue_id, unique_key)
) WITHOUT ROWID;

CREATE INDEX rota_unique_keys_sweep ON rota_unique_keys (queue_id, sweep_at);

CREATE TABLE rota_limits (
    id INTEGER PRIMARY KEY,
    key TEXT NOT NULL UNIQUE,  -- "shared:<name>" or "own:<queue ID>"
    max_running INTEGER,
    rate TEXT,
    full_at INTEGER NOT NULL DEFAULT 0,  -- when the rate's full burst is available again
    debt INTEGER NOT NULL DEFAULT 0  -- how far a weighted amount has overdrawn it
);

-- The jobs claimed under a max_running limit. Claims prune the rows of jobs that are no longer running.
CREATE TABLE rota_limit_slots (
    limit_id INTEGER NOT NULL,
    job_id INTEGER NOT NULL,
    PRIMARY KEY (limit_id, job_id)
) WITHOUT ROWID;

-- The state of rate_per_group, which outlives the group.
CREATE TABLE rota_group_rates (
    queue_id INTEGER NOT NULL,
    group_name TEXT NOT NULL,
    full_at INTEGER NOT NULL,
    PRIMARY KEY (queue_id, group_name)
) WITHOUT ROWID;

CREATE INDEX rota_group_rates_time ON rota_group_rates (queue_id, full_at);

CREATE TABLE rota_batches (
    id INTEGER PRIMARY KEY,
    name TEXT,
    queue TEXT NOT NULL,
    waits_for TEXT NOT NULL,  -- "done" or "settled"
    enqueued_at INTEGER NOT NULL,
    finished_at INTEGER,  -- when the callback was enqueued or cancelled
    total INTEGER NOT NULL,
    callback_queue TEXT NOT NULL,
    callback_id INTEGER,
    callback TEXT  -- the callback job as JSON, until finished_at
);

CREATE INDEX rota_batches_name ON rota_batches (name) WHERE name IS NOT NULL;
CREATE INDEX rota_batches_finished ON rota_batches (finished_at) WHERE finished_at IS NOT NULL;

CREATE TABLE rota_schedules (
    name TEXT PRIMARY KEY,
    version INTEGER NOT NULL,
    queue TEXT NOT NULL,
    definition TEXT NOT NULL,
    declared INTEGER NOT NULL,
    created_at INTEGER NOT NULL,
    next_at INTEGER NOT NULL,
    paused_at INTEGER,
    reason TEXT,
    last_fire_time INTEGER,
    last_job INTEGER
) WITHOUT ROWID;

CREATE INDEX rota_schedules_due ON rota_schedules (next_at) WHERE paused_at IS NULL;

CREATE TABLE rota_workers (
    id TEXT PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    about TEXT NOT NULL
) WITHOUT ROWID;

CREATE INDEX rota_workers_seen ON rota_workers (seen_at);

CREATE TABLE rota_task_metrics (
    resolution TEXT NOT NULL,  -- "minute", "hour" or "day"
    at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    name TEXT NOT NULL,  -- empty for jobs that are not tasks
    done INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    retried INTEGER NOT NULL,
    duration INTEGER NOT NULL,
    histogram TEXT NOT NULL,  -- JSON list of [bucket, count]
    PRIMARY KEY (resolution, at, queue, name)
) WITHOUT ROWID;

CREATE TABLE rota_ready_samples (
    resolution TEXT NOT NULL,
    at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    ready INTEGER NOT NULL,  -- the interval's highest sample
    PRIMARY KEY (resolution, at, queue)
) WITHOUT ROWID;

CREATE TABLE rota_audit_log (
    id INTEGER PRIMARY KEY,
    at INTEGER NOT NULL,
    who TEXT NOT NULL,
    command TEXT NOT NULL,
    queue TEXT,
    outcome TEXT,
    ids TEXT NOT NULL
);

CREATE TABLE rota_notifications (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    channel TEXT NOT NULL,
    sent_at INTEGER NOT NULL,
    payload TEXT
);

CREATE INDEX rota_notifications_channel ON rota_notifications (channel);
