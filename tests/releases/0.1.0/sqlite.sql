BEGIN TRANSACTION;
CREATE TABLE rota_audit_log (
    id INTEGER PRIMARY KEY,
    at INTEGER NOT NULL,
    who TEXT NOT NULL,
    command TEXT NOT NULL,
    queue TEXT,
    outcome TEXT,
    ids TEXT NOT NULL
);
INSERT INTO "rota_audit_log" VALUES(1,1800000033000000,'ada@laptop','rota redrive mails 17','mails','1 job','[17]');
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
INSERT INTO "rota_batches" VALUES(61,'ended','parts','done',1800000033000000,1800000033000000,2,'parts',66,NULL);
INSERT INTO "rota_batches" VALUES(67,'open','parts','done',1800000033000000,NULL,2,'parts',NULL,'{"payload":"\"sum\"","options":{"visibility":300000000,"max_attempts":1,"backoff":5000000,"keep_done":2592000000000,"keep_dead":null},"group":null,"name":null,"delay":null,"run_at":null,"priority":0,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":null}');
INSERT INTO "rota_batches" VALUES(70,'held up','parts','done',1800000033000000,NULL,2,'parts',NULL,'{"payload":"\"sum\"","options":{"visibility":300000000,"max_attempts":1,"backoff":5000000,"keep_done":2592000000000,"keep_dead":null},"group":null,"name":null,"delay":null,"run_at":null,"priority":0,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":null}');
CREATE TABLE rota_checkpoints (
    job_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    queue_id INTEGER NOT NULL,
    at INTEGER NOT NULL,
    value TEXT NOT NULL,
    PRIMARY KEY (job_id, name)
);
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
INSERT INTO "rota_finished_jobs" VALUES(1,1,'done',1800000000000000,1802592000000000,NULL,NULL,0,1800000000000000,1800000000000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,'send_receipt',NULL,NULL,NULL,'{"trace":"1"}',NULL,NULL,NULL,'{"to":"ada","text":"Žluťoučký kůň '' \" \\ \n"}','{"sent":true}');
INSERT INTO "rota_finished_jobs" VALUES(3,1,'dead',1800000000000000,1807776000000000,'failed','Traceback',0,1800000000000000,1800000000000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,'send_receipt',NULL,NULL,NULL,NULL,NULL,'Traceback
OSError: mailbox 0 is full','[{"attempt": 1, "at": 1800000000000000, "worker_id": "worker", "duration": 0, "error": "Traceback\nOSError: mailbox 0 is full"}]','0',NULL);
INSERT INTO "rota_finished_jobs" VALUES(5,1,'dead',1800000000000000,1807776000000000,'failed','Traceback',0,1800000000000000,1800000000000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,'send_receipt',NULL,NULL,NULL,NULL,NULL,'Traceback
OSError: mailbox 1 is full','[{"attempt": 1, "at": 1800000000000000, "worker_id": "worker", "duration": 0, "error": "Traceback\nOSError: mailbox 1 is full"}]','1',NULL);
INSERT INTO "rota_finished_jobs" VALUES(7,1,'dead',1800000000000000,1807776000000000,'failed','Traceback',0,1800000000000000,1800000000000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,'send_receipt',NULL,NULL,NULL,NULL,NULL,'Traceback
OSError: mailbox 2 is full','[{"attempt": 1, "at": 1800000000000000, "worker_id": "worker", "duration": 0, "error": "Traceback\nOSError: mailbox 2 is full"}]','2',NULL);
INSERT INTO "rota_finished_jobs" VALUES(9,1,'dead',1800000031000000,1807776031000000,'max attempts exceeded','max attempts exceeded',0,1800000000000000,1800000000000000,NULL,1,0,300000000,1,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'max attempts exceeded',NULL,'"last lease expired"',NULL);
INSERT INTO "rota_finished_jobs" VALUES(13,1,'dead',1800000031000000,1807776031000000,'max attempts exceeded','Traceback',0,1800000000000000,1800000000000000,NULL,2,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'Traceback
TimeoutError: no answer','[{"attempt": 2, "at": 1800000031000000, "worker_id": "worker", "duration": 0, "error": "Traceback\nTimeoutError: no answer"}]','"retried"',NULL);
INSERT INTO "rota_finished_jobs" VALUES(23,1,'dead',1800000033000000,1807776033000000,'expired','expired',0,1800000031000000,1800000031000000,1800000032000000,0,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'expired',NULL,'"expired"',NULL);
INSERT INTO "rota_finished_jobs" VALUES(29,2,'dead',1800000033000000,1807776033000000,'failed','the step is wrong',0,1800000033000000,1800000033000000,NULL,1,0,300000000,3,5000000,0,7776000000000,NULL,NULL,'b',NULL,NULL,NULL,NULL,'the step is wrong','[{"attempt": 1, "at": 1800000033000000, "worker_id": "worker", "duration": 0, "error": "the step is wrong"}]','["b",0]',NULL);
INSERT INTO "rota_finished_jobs" VALUES(62,6,'done',1800000033000000,1802592033000000,NULL,NULL,0,1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,61,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'1',NULL);
INSERT INTO "rota_finished_jobs" VALUES(63,6,'done',1800000033000000,1802592033000000,NULL,NULL,0,1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,61,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'2',NULL);
INSERT INTO "rota_finished_jobs" VALUES(72,6,'dead',1800000033000000,NULL,'failed','no such part',0,1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,70,NULL,NULL,NULL,NULL,NULL,NULL,'no such part','[{"attempt": 1, "at": 1800000033000000, "worker_id": "worker", "duration": 0, "error": "no such part"}]','6',NULL);
CREATE TABLE rota_group_claims (
    group_id INTEGER NOT NULL,
    priority INTEGER NOT NULL,
    claimed_at INTEGER NOT NULL,
    token INTEGER NOT NULL,
    PRIMARY KEY (group_id, priority)
) WITHOUT ROWID;
INSERT INTO "rota_group_claims" VALUES(1,0,1800000033000000,40);
INSERT INTO "rota_group_claims" VALUES(2,0,1800000033000000,41);
INSERT INTO "rota_group_claims" VALUES(3,0,1800000033000000,42);
INSERT INTO "rota_group_claims" VALUES(5,3,1800000033000000,51);
INSERT INTO "rota_group_claims" VALUES(7,0,1800000033000000,59);
INSERT INTO "rota_group_claims" VALUES(8,2,1800000033000000,60);
CREATE TABLE rota_group_rates (
    queue_id INTEGER NOT NULL,
    group_name TEXT NOT NULL,
    full_at INTEGER NOT NULL,
    PRIMARY KEY (queue_id, group_name)
) WITHOUT ROWID;
INSERT INTO "rota_group_rates" VALUES(3,'x',1800000033900000);
CREATE TABLE rota_groups (
    id INTEGER PRIMARY KEY,
    queue_id INTEGER NOT NULL,
    name TEXT NOT NULL,
    priority INTEGER,  -- transports only: the first message's priority, which later messages inherit
    UNIQUE (queue_id, name)
);
INSERT INTO "rota_groups" VALUES(1,2,'a',NULL);
INSERT INTO "rota_groups" VALUES(2,2,'b',NULL);
INSERT INTO "rota_groups" VALUES(3,2,'c',NULL);
INSERT INTO "rota_groups" VALUES(4,2,'d',NULL);
INSERT INTO "rota_groups" VALUES(5,3,'x',NULL);
INSERT INTO "rota_groups" VALUES(6,3,'y',NULL);
INSERT INTO "rota_groups" VALUES(7,5,'ada',0);
INSERT INTO "rota_groups" VALUES(8,5,'bob',2);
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
INSERT INTO "rota_jobs" VALUES(11,1,'delayed',1800000330999999,0,1800000331000000,NULL,NULL,0,1800000331000000,NULL,1800000031000000,NULL,1,NULL,1800000331000000,1800000000000000,NULL,1,1,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(15,1,'delayed',1800000630999999,0,1800000631000000,NULL,NULL,0,1800000631000000,NULL,1800000031000000,NULL,0,NULL,1800000631000000,1800000031000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,'retried',1800086431000000,NULL,NULL,'Traceback
TimeoutError: no answer','[{"attempt": 1, "at": 1800000031000000, "worker_id": "worker", "duration": 0, "error": "Traceback\nTimeoutError: no answer"}]');
INSERT INTO "rota_jobs" VALUES(19,1,'active',1800000631000000,0,NULL,NULL,NULL,0,0,20,1800000031000000,NULL,0,'worker',1800000031000000,1800000031000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,'[0.5, "half"]',NULL,NULL);
INSERT INTO "rota_jobs" VALUES(21,1,'active',1800000032000000,0,NULL,NULL,NULL,0,0,22,1800000031000000,NULL,0,'worker',1800000031000000,1800000031000000,NULL,1,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(24,1,'ready',1800000092999999,0,1800000033000000,24,NULL,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,1800000093000000,0,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(25,1,'delayed',1800000152999999,-3,1800000153000000,NULL,NULL,0,1800000153000000,NULL,NULL,NULL,0,NULL,1800000153000000,1800000033000000,NULL,0,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(26,1,'ready',NULL,7,1800000033000000,26,NULL,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,'once',NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(27,1,'delayed',1800043199999999,0,1800043200000000,NULL,NULL,0,1800043200000000,NULL,NULL,NULL,0,NULL,1800043200000000,1800000033000000,NULL,0,0,300000000,2,60000000,2592000000000,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(30,2,'active',1800000333000000,0,NULL,NULL,3,0,0,42,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(31,2,'ready',1800007199999999,0,1800000033000000,NULL,4,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(32,2,'ready',NULL,0,1800000033000000,40,1,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(33,2,'ready',NULL,0,1800000033000000,NULL,2,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(34,2,'ready',NULL,0,1800000033000000,NULL,3,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(35,2,'ready',NULL,0,1800000033000000,NULL,4,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(36,2,'ready',NULL,0,1800000033000000,NULL,1,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(37,2,'ready',NULL,0,1800000033000000,NULL,2,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(38,2,'ready',NULL,0,1800000033000000,NULL,3,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(39,2,'ready',NULL,0,1800000033000000,NULL,4,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,7776000000000,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(43,3,'ready',NULL,0,1800000033000000,NULL,5,0,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(44,3,'ready',NULL,1,1800000033000000,NULL,5,-1,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(45,3,'ready',NULL,2,1800000033000000,45,5,-2,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(46,3,'active',1800000333000000,3,NULL,NULL,5,-3,1800000033000000,51,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(47,3,'ready',NULL,0,1800000033000000,NULL,6,0,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(48,3,'ready',NULL,1,1800000033000000,NULL,6,-1,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(49,3,'ready',NULL,2,1800000033000000,NULL,6,-2,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(50,3,'ready',NULL,3,1800000033000000,50,6,-3,1800000033000000,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(52,4,'ready',NULL,0,1800000033000000,52,NULL,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(53,5,'active',1800000093000000,0,1800000093000000,NULL,7,0,0,NULL,1800000033000000,NULL,0,NULL,1800000093000000,1800000033000000,NULL,1,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,'[{"attempt": 1, "at": 1800000033000000, "worker_id": "worker", "duration": 0, "error": "failed"}]');
INSERT INTO "rota_jobs" VALUES(54,5,'active',1800000063000000,2,NULL,NULL,8,0,0,60,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(55,5,'ready',NULL,0,1800000033000000,NULL,7,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(56,5,'ready',NULL,2,1800000033000000,NULL,8,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(57,5,'ready',NULL,0,1800000033000000,NULL,7,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(58,5,'ready',NULL,2,1800000033000000,NULL,8,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,30000000,2,5000000,0,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(66,6,'active',1800000333000000,0,NULL,NULL,NULL,0,0,73,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,NULL,NULL,NULL,NULL,'{"rota-batch":"61"}',NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(68,6,'active',1800000333000000,0,NULL,NULL,NULL,0,0,74,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,67,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(69,6,'active',1800000333000000,0,NULL,NULL,NULL,0,0,75,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,67,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(71,6,'active',1800000333000000,0,NULL,NULL,NULL,0,0,76,1800000033000000,NULL,0,'worker',1800000033000000,1800000033000000,NULL,1,0,300000000,1,5000000,2592000000000,NULL,70,NULL,NULL,NULL,NULL,NULL,NULL,NULL);
INSERT INTO "rota_jobs" VALUES(81,1,'ready',NULL,0,1800000033000000,81,NULL,0,0,NULL,NULL,NULL,0,NULL,1800000033000000,1800000033000000,NULL,0,0,300000000,3,5000000,0,NULL,NULL,NULL,NULL,NULL,'{"rota-fire-time":"2027-01-15T08:00:33Z"}',NULL,NULL,NULL);
CREATE TABLE rota_limit_slots (
    limit_id INTEGER NOT NULL,
    job_id INTEGER NOT NULL,
    PRIMARY KEY (limit_id, job_id)
) WITHOUT ROWID;
INSERT INTO "rota_limit_slots" VALUES(1,46);
INSERT INTO "rota_limit_slots" VALUES(2,46);
CREATE TABLE rota_limits (
    id INTEGER PRIMARY KEY,
    key TEXT NOT NULL UNIQUE,  -- "shared:<name>" or "own:<queue ID>"
    max_running INTEGER,
    rate TEXT,
    full_at INTEGER NOT NULL DEFAULT 0,  -- when the rate's full burst is available again
    debt INTEGER NOT NULL DEFAULT 0  -- how far a weighted amount has overdrawn it
);
INSERT INTO "rota_limits" VALUES(1,'shared:api',2,'100/m',1800000033500000,0);
INSERT INTO "rota_limits" VALUES(2,'own:3',5,NULL,0,0);
CREATE TABLE rota_meta (
    schema_version INTEGER NOT NULL,
    last_id INTEGER NOT NULL,  -- one sequence for job IDs, batch IDs and lease tokens
    is_incomplete INTEGER NOT NULL  -- a dump is being loaded
);
INSERT INTO "rota_meta" VALUES(1,83,0);
CREATE TABLE rota_notifications (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    channel TEXT NOT NULL,
    sent_at INTEGER NOT NULL,
    payload TEXT
);
CREATE TABLE rota_orphans (
    queue_id INTEGER NOT NULL,
    job_id INTEGER NOT NULL,
    PRIMARY KEY (queue_id, job_id)
) WITHOUT ROWID;
CREATE TABLE rota_pauses (
    queue_id INTEGER NOT NULL,
    group_name TEXT NOT NULL,  -- empty for the whole queue
    since INTEGER NOT NULL,
    until INTEGER,  -- NULL: until resumed
    reason TEXT,
    PRIMARY KEY (queue_id, group_name)
) WITHOUT ROWID;
INSERT INTO "rota_pauses" VALUES(2,'b',1800000033000000,NULL,'job 29 died: the step is wrong');
INSERT INTO "rota_pauses" VALUES(2,'d',1800000033000000,1800007200000000,'asked by a customer');
INSERT INTO "rota_pauses" VALUES(4,'',1800000033000000,1800003600000000,'until the release');
CREATE TABLE rota_payloads (
    job_id INTEGER PRIMARY KEY,
    payload TEXT NOT NULL
);
INSERT INTO "rota_payloads" VALUES(11,'"first lease expired"');
INSERT INTO "rota_payloads" VALUES(15,'"retried"');
INSERT INTO "rota_payloads" VALUES(19,'"running"');
INSERT INTO "rota_payloads" VALUES(21,'"abandoned"');
INSERT INTO "rota_payloads" VALUES(24,'"expires"');
INSERT INTO "rota_payloads" VALUES(25,'"delayed"');
INSERT INTO "rota_payloads" VALUES(26,'"urgent"');
INSERT INTO "rota_payloads" VALUES(27,'"plain"');
INSERT INTO "rota_payloads" VALUES(30,'["c",0]');
INSERT INTO "rota_payloads" VALUES(31,'["d",0]');
INSERT INTO "rota_payloads" VALUES(32,'["a",1]');
INSERT INTO "rota_payloads" VALUES(33,'["b",1]');
INSERT INTO "rota_payloads" VALUES(34,'["c",1]');
INSERT INTO "rota_payloads" VALUES(35,'["d",1]');
INSERT INTO "rota_payloads" VALUES(36,'["a",2]');
INSERT INTO "rota_payloads" VALUES(37,'["b",2]');
INSERT INTO "rota_payloads" VALUES(38,'["c",2]');
INSERT INTO "rota_payloads" VALUES(39,'["d",2]');
INSERT INTO "rota_payloads" VALUES(43,'["x",0]');
INSERT INTO "rota_payloads" VALUES(44,'["x",1]');
INSERT INTO "rota_payloads" VALUES(45,'["x",2]');
INSERT INTO "rota_payloads" VALUES(46,'["x",3]');
INSERT INTO "rota_payloads" VALUES(47,'["y",0]');
INSERT INTO "rota_payloads" VALUES(48,'["y",1]');
INSERT INTO "rota_payloads" VALUES(49,'["y",2]');
INSERT INTO "rota_payloads" VALUES(50,'["y",3]');
INSERT INTO "rota_payloads" VALUES(52,'"later"');
INSERT INTO "rota_payloads" VALUES(53,'{"event":0}');
INSERT INTO "rota_payloads" VALUES(54,'{"event":0}');
INSERT INTO "rota_payloads" VALUES(55,'{"event":1}');
INSERT INTO "rota_payloads" VALUES(56,'{"event":1}');
INSERT INTO "rota_payloads" VALUES(57,'{"event":2}');
INSERT INTO "rota_payloads" VALUES(58,'{"event":2}');
INSERT INTO "rota_payloads" VALUES(66,'"sum"');
INSERT INTO "rota_payloads" VALUES(68,'3');
INSERT INTO "rota_payloads" VALUES(69,'4');
INSERT INTO "rota_payloads" VALUES(71,'5');
INSERT INTO "rota_payloads" VALUES(81,'"digest"');
CREATE TABLE rota_queues (
    id INTEGER PRIMARY KEY,
    name TEXT NOT NULL UNIQUE,
    options TEXT NOT NULL  -- JSON object of the explicitly set options
);
INSERT INTO "rota_queues" VALUES(1,'mails','{}');
INSERT INTO "rota_queues" VALUES(2,'steps','{"on_dead": "pause", "ordered": true}');
INSERT INTO "rota_queues" VALUES(3,'calls','{"limits": ["api"], "max_running": 5, "max_running_per_group": 2, "rate_per_group": "1/s"}');
INSERT INTO "rota_queues" VALUES(4,'paused','{}');
INSERT INTO "rota_queues" VALUES(5,'events','{"max_attempts": 2, "on_dead": "pause", "transport": true}');
INSERT INTO "rota_queues" VALUES(6,'parts','{}');
CREATE TABLE rota_ready_samples (
    resolution TEXT NOT NULL,
    at INTEGER NOT NULL,
    queue TEXT NOT NULL,
    ready INTEGER NOT NULL,  -- the interval's highest sample
    PRIMARY KEY (resolution, at, queue)
) WITHOUT ROWID;
INSERT INTO "rota_ready_samples" VALUES('day',1799971200000000,'mails',3);
INSERT INTO "rota_ready_samples" VALUES('day',1799971200000000,'steps',9);
INSERT INTO "rota_ready_samples" VALUES('hour',1800000000000000,'mails',3);
INSERT INTO "rota_ready_samples" VALUES('hour',1800000000000000,'steps',9);
INSERT INTO "rota_ready_samples" VALUES('minute',1800000000000000,'mails',3);
INSERT INTO "rota_ready_samples" VALUES('minute',1800000000000000,'steps',9);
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
INSERT INTO "rota_schedules" VALUES('digest',82,'mails','{"when": "0 7 * * mon-fri", "job": {"payload": "\"digest\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "Europe/Prague", "missed": "all", "within": null, "overlap": "allow", "jitter": 0}',0,1800000033000000,1800252000000000,NULL,NULL,NULL,81);
INSERT INTO "rota_schedules" VALUES('poll',79,'mails','{"when": 3600000000, "job": {"payload": "\"poll\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": "poll", "unique_for": 0, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": 86400000000, "overlap": "skip", "jitter": 0}',0,1800000033000000,1800003633000000,NULL,NULL,NULL,NULL);
INSERT INTO "rota_schedules" VALUES('report',83,'mails','{"when": "@monthly", "job": {"payload": "\"report\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": null, "overlap": "allow", "jitter": 60000000}',0,1800000033000000,1801440000000000,1800000033000000,'the printer is out of paper',NULL,NULL);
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
INSERT INTO "rota_task_metrics" VALUES('day',1799971200000000,'mails','send_receipt',3,2,1,1500000,'[]');
INSERT INTO "rota_task_metrics" VALUES('hour',1800000000000000,'mails','send_receipt',3,2,1,1500000,'[]');
INSERT INTO "rota_task_metrics" VALUES('minute',1800000000000000,'mails','send_receipt',3,2,1,1500000,'[]');
CREATE TABLE rota_unique_keys (
    queue_id INTEGER NOT NULL,
    unique_key TEXT NOT NULL,
    job_id INTEGER NOT NULL,
    until INTEGER,  -- NULL: released at the first claim
    sweep_at INTEGER NOT NULL,  -- when to check whether the row can be deleted
    PRIMARY KEY (queue_id, unique_key)
) WITHOUT ROWID;
INSERT INTO "rota_unique_keys" VALUES(1,'once',26,NULL,1800000033000000);
INSERT INTO "rota_unique_keys" VALUES(1,'retried',15,1800086431000000,1800086431000000);
CREATE TABLE rota_workers (
    id TEXT PRIMARY KEY,
    started_at INTEGER NOT NULL,
    seen_at INTEGER NOT NULL,
    about TEXT NOT NULL
) WITHOUT ROWID;
CREATE INDEX rota_jobs_claimable ON rota_jobs (queue_id, priority DESC, sort_key, sequence) WHERE sequence IS NOT NULL;
CREATE INDEX rota_jobs_timers ON rota_jobs (queue_id, stage, valid_until) WHERE valid_until IS NOT NULL;
CREATE INDEX rota_jobs_group ON rota_jobs (group_id, stage, group_rank, group_time) WHERE group_id IS NOT NULL;
CREATE INDEX rota_jobs_group_head ON rota_jobs (group_id)
    WHERE group_id IS NOT NULL AND stage = 'ready' AND coalesce(sequence, valid_until) IS NOT NULL;
CREATE INDEX rota_jobs_expiry ON rota_jobs (queue_id, expires_at) WHERE expires_at IS NOT NULL;
CREATE INDEX rota_jobs_queue ON rota_jobs (queue_id);
CREATE INDEX rota_jobs_batch ON rota_jobs (batch_id) WHERE batch_id IS NOT NULL;
CREATE INDEX rota_jobs_scheduled ON rota_jobs (queue_id) WHERE run_at > enqueued_at AND attempts = 0;
CREATE INDEX rota_jobs_retrying ON rota_jobs (queue_id) WHERE token IS NULL AND attempts > 0;
CREATE INDEX rota_jobs_lease_expired ON rota_jobs (queue_id) WHERE lease_expired_at IS NOT NULL;
CREATE INDEX rota_finished_state ON rota_finished_jobs (queue_id, state);
CREATE INDEX rota_finished_retention ON rota_finished_jobs (queue_id, kept_until) WHERE kept_until IS NOT NULL;
CREATE INDEX rota_finished_batch ON rota_finished_jobs (batch_id, state) WHERE batch_id IS NOT NULL;
CREATE INDEX rota_dead_cause ON rota_finished_jobs (queue_id, cause) WHERE cause IS NOT NULL;
CREATE INDEX rota_dead_time ON rota_finished_jobs (queue_id, cause, finished_at, name) WHERE cause IS NOT NULL;
CREATE INDEX rota_dead_group ON rota_finished_jobs (queue_id, group_name, cause, finished_at, name)
    WHERE cause IS NOT NULL AND group_name IS NOT NULL;
CREATE INDEX rota_workflows ON rota_checkpoints (job_id) WHERE name < '~';
CREATE INDEX rota_unique_keys_sweep ON rota_unique_keys (queue_id, sweep_at);
CREATE INDEX rota_group_rates_time ON rota_group_rates (queue_id, full_at);
CREATE INDEX rota_batches_name ON rota_batches (name) WHERE name IS NOT NULL;
CREATE INDEX rota_batches_finished ON rota_batches (finished_at) WHERE finished_at IS NOT NULL;
CREATE INDEX rota_schedules_due ON rota_schedules (next_at) WHERE paused_at IS NULL;
CREATE INDEX rota_workers_seen ON rota_workers (seen_at);
CREATE INDEX rota_notifications_channel ON rota_notifications (channel);
DELETE FROM "sqlite_sequence";
COMMIT;
