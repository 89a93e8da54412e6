-- Every name starts with rota_, so that the file may hold the application's own tables, too.
-- Times are whole microseconds since the Unix epoch, UTC.

CREATE TABLE rota_schema (
    version INTEGER NOT NULL
);

-- The last number that was given to a job or to a claim.
CREATE TABLE rota_counter (
    value INTEGER NOT NULL
);

INSERT INTO rota_counter VALUES (0);

-- options: a JSON object with the options of the line that were named.
CREATE TABLE rota_queues (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    options TEXT NOT NULL,
    paused_at INTEGER,
    paused_until INTEGER,
    suspension_reason TEXT
);

-- A group has a row while it has jobs or is paused.
-- id: the id of its first job. Jobs refer to this number, not to the name. Numbers rise in the order in which groups
--     begin, and groups are claimed in about that order, so a batch changes neighbouring pages whatever the names are.
--     A group that was paused before its first job has a negative number.
-- priority: that of the group's last claim; in a transport, that of the group.
-- last_at, last_number, last_job: time, token and job of the last claim in the group.
CREATE TABLE rota_groups (
    id INTEGER PRIMARY KEY,
    queue INTEGER NOT NULL,
    name TEXT NOT NULL,
    priority INTEGER,
    last_at INTEGER,
    last_number INTEGER,
    last_job INTEGER,
    paused_at INTEGER,
    paused_until INTEGER,
    suspension_reason TEXT,
    UNIQUE (queue, name)
);

CREATE INDEX rota_groups_paused ON rota_groups (queue) WHERE paused_at IS NOT NULL;

-- The last claims of a group with other priorities. Empty unless the jobs of one group have different priorities.
CREATE TABLE rota_turns (
    group_number INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    at INTEGER NOT NULL,
    number INTEGER NOT NULL,
    PRIMARY KEY (group_number, priority)
) WITHOUT ROWID;

-- The limits that several queues share (key: "shared:" and the name), and those of single queues ("own:" and the id).
-- full_at: see rota.rules.full_at.
CREATE TABLE rota_limits (
    id INTEGER PRIMARY KEY,
    key TEXT NOT NULL UNIQUE,
    max_running INTEGER,
    rate TEXT,
    full_at INTEGER NOT NULL DEFAULT 0
);

-- The jobs that run under a limit with max_running, and some that have ended since the last claim.
CREATE TABLE rota_limited_jobs (
    limit_id INTEGER NOT NULL,
    job INTEGER NOT NULL,
    PRIMARY KEY (limit_id, job)
) WITHOUT ROWID;

-- When the rate of each group is free again. Empty without rate_per_group.
CREATE TABLE rota_group_starts (
    queue INTEGER NOT NULL,
    name TEXT NOT NULL,
    full_at INTEGER NOT NULL,
    PRIMARY KEY (queue, name)
) WITHOUT ROWID;

CREATE INDEX rota_group_starts_passed ON rota_group_starts (queue, full_at);

-- until: the key is taken at least until then. Null: it is free when the job is claimed.
CREATE TABLE rota_keys (
    queue INTEGER NOT NULL,
    key TEXT NOT NULL,
    job INTEGER NOT NULL,
    until INTEGER,
    PRIMARY KEY (queue, key)
) WITHOUT ROWID;

-- stage: the part of its queue or group that the job is in; see places.py.
-- running: a valid claim has the job, or a transport has parked its group.
-- token: of the claim, until another one ends it. Null: the job is pending.
-- place, turn: where the job stands in the line. turn is null if it does not stand there.
-- valid_until: the last instant at which these columns are right. Then a claim lapses, or the job is due or expires.
-- lapsed_at: the deadline of a claim that has lapsed, for people.
-- group_rank, group_time: the order within the group, then by id. Both are 0 in ordered groups.
-- spare: bytes that the values of a claim replace; see places.py.
-- batch: the batch that the job belongs to.
-- Columns that grow stand last, because SQLite reads a row from its front.
CREATE TABLE rota_jobs (
    id INTEGER PRIMARY KEY,
    queue INTEGER NOT NULL,
    stage INTEGER NOT NULL,
    running INTEGER NOT NULL DEFAULT 0,
    priority INTEGER NOT NULL,
    place INTEGER,
    turn INTEGER,
    valid_until INTEGER,
    token INTEGER,
    group_number INTEGER,
    group_rank INTEGER,
    group_time INTEGER,
    run_at INTEGER NOT NULL,
    enqueued_at INTEGER NOT NULL,
    expires_at INTEGER,
    claimed_at INTEGER,
    lapsed_at INTEGER,
    attempts INTEGER NOT NULL DEFAULT 0,
    releases INTEGER NOT NULL DEFAULT 0,
    visibility INTEGER NOT NULL,
    max_attempts INTEGER,
    backoff INTEGER NOT NULL,
    keep_done INTEGER NOT NULL,
    keep_dead INTEGER,
    batch INTEGER,
    worker_id TEXT,
    name TEXT,
    key TEXT,
    key_until INTEGER,
    headers TEXT,
    last_error TEXT,
    failures TEXT,
    progress TEXT,
    spare BLOB DEFAULT (zeroblob(40)),
    payload TEXT NOT NULL
);

CREATE INDEX rota_jobs_line ON rota_jobs (queue, priority DESC, place, turn) WHERE turn IS NOT NULL;
CREATE INDEX rota_jobs_due ON rota_jobs (queue, valid_until, running) WHERE valid_until IS NOT NULL;
-- Empty unless claims have lapsed.
CREATE INDEX rota_jobs_lapsed ON rota_jobs (queue) WHERE lapsed_at IS NOT NULL;
CREATE INDEX rota_jobs_grouped ON rota_jobs (group_number, stage, group_rank, group_time)
    WHERE group_number IS NOT NULL;
CREATE INDEX rota_jobs_expiring ON rota_jobs (queue, expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX rota_jobs_batch ON rota_jobs (batch) WHERE batch IS NOT NULL;

-- Dead and done jobs. kept_until: the sweep deletes the job then. Null: it is kept for ever.
-- cause: of dead jobs; see rota.rules.find_cause.
CREATE TABLE rota_ended_jobs (
    id INTEGER PRIMARY KEY,
    queue INTEGER NOT NULL,
    state TEXT NOT NULL,
    finished_at INTEGER NOT NULL,
    kept_until INTEGER,
    reason TEXT,
    cause TEXT,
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
    batch INTEGER,
    name TEXT,
    group_name TEXT,
    key TEXT,
    key_until INTEGER,
    headers TEXT,
    last_error TEXT,
    failures TEXT,
    progress TEXT,
    payload TEXT NOT NULL,
    result TEXT
);

CREATE INDEX rota_ended_jobs_state ON rota_ended_jobs (queue, state, id);
CREATE INDEX rota_ended_jobs_kept ON rota_ended_jobs (queue, kept_until) WHERE kept_until IS NOT NULL;
-- For pages of dead jobs with the same cause, for causes with their first and last jobs, and for those of one group. The
-- name stands there so that counting the jobs of a task does not read their rows.
CREATE INDEX rota_ended_jobs_cause ON rota_ended_jobs (queue, cause) WHERE cause IS NOT NULL;
CREATE INDEX rota_ended_jobs_died ON rota_ended_jobs (queue, cause, finished_at, name) WHERE cause IS NOT NULL;
CREATE INDEX rota_ended_jobs_group ON rota_ended_jobs (queue, group_name, cause, finished_at, name)
    WHERE cause IS NOT NULL AND group_name IS NOT NULL;
CREATE INDEX rota_ended_jobs_batch ON rota_ended_jobs (batch, state) WHERE batch IS NOT NULL;

-- Jobs that were enqueued together.
-- waits_for: 'settled' or 'done'. In a batch that waits for 'done', dead jobs hold back the callback.
-- callback: the job to enqueue at the end, as JSON. callback_id: its id since then.
-- finished_at: when the callback was enqueued or cancelled.
CREATE TABLE rota_batches (
    id INTEGER PRIMARY KEY,
    name TEXT,
    queue INTEGER NOT NULL,
    waits_for TEXT NOT NULL,
    enqueued_at INTEGER NOT NULL,
    finished_at INTEGER,
    total INTEGER NOT NULL,
    callback_queue TEXT NOT NULL,
    callback_id INTEGER,
    callback TEXT
);

CREATE INDEX rota_batches_named ON rota_batches (name, id) WHERE name IS NOT NULL;
CREATE INDEX rota_batches_ended ON rota_batches (finished_at) WHERE finished_at IS NOT NULL;

-- The columns are those of ScheduleRow in rota/records.py.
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

-- What operators see. The columns are those of WorkerRow, MetricRow, BacklogRow and AuditRow in rota/records.py.
CREATE TABLE rota_workers (
    id TEXT PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    about TEXT NOT NULL
) WITHOUT ROWID;

-- name: the task, or an empty text for jobs that belong to no task.
CREATE TABLE rota_tallies (
    at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    name TEXT NOT NULL,
    done INTEGER NOT NULL,
    failed INTEGER NOT NULL,
    retried INTEGER NOT NULL,
    duration INTEGER NOT NULL,
    PRIMARY KEY (at, queue, name)
) WITHOUT ROWID;

CREATE TABLE rota_backlogs (
    at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    ready INTEGER NOT NULL,
    PRIMARY KEY (at, queue)
) WITHOUT ROWID;

CREATE TABLE rota_actions (
    id INTEGER PRIMARY KEY,
    at INTEGER NOT NULL,
    who TEXT NOT NULL,
    command TEXT NOT NULL,
    queue TEXT,
    outcome TEXT,
    ids TEXT NOT NULL
);

-- How far a copy to or from this store is, see rota/store/moving.py. At most one row.
CREATE TABLE rota_move (note TEXT NOT NULL);

CREATE TABLE rota_notifications (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    channel TEXT NOT NULL,
    at INTEGER NOT NULL,
    payload TEXT
);

CREATE INDEX rota_notifications_channel ON rota_notifications (channel, id);
