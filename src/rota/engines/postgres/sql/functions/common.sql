-- Small helpers used by every other file.

-- The current time. p_now is the reading of an injected clock, or NULL to use the server's.
CREATE OR REPLACE FUNCTION clock(p_now bigint) RETURNS bigint LANGUAGE sql AS $$
    SELECT coalesce(p_now, (date_part('epoch', clock_timestamp()) * 1000000)::bigint)
$$;

-- Whether each statement gets a fresh snapshot. Only an application's transaction can have a stricter level.
CREATE OR REPLACE FUNCTION _is_read_committed() RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT current_setting('transaction_isolation') = 'read committed'
$$;

CREATE OR REPLACE FUNCTION _advisory_key(p_purpose text, p_queue text) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT hashtextextended(concat_ws(' ', current_schema(), p_purpose, p_queue), 0)
$$;

CREATE OR REPLACE FUNCTION _queue_options(p_queue text) RETURNS queues LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(
        (SELECT q FROM queues q WHERE name = p_queue),
        ROW(p_queue, '{}', false, false, false, {DEFAULT_ATTEMPTS}, NULL, NULL, NULL, NULL)::queues);
END $$;

-- The pause in effect for a group, or for the whole queue if p_group is empty.
CREATE OR REPLACE FUNCTION _active_pause(p_now bigint, p_queue text, p_group text) RETURNS SETOF pauses
LANGUAGE sql STABLE AS $$
    SELECT * FROM pauses WHERE queue = p_queue AND "group" = p_group AND (until IS NULL OR until > p_now)
$$;

-- The pauses that stop a whole queue: its own, and the store's.
CREATE OR REPLACE FUNCTION _blocking_pauses(p_now bigint, p_queue text) RETURNS SETOF pauses LANGUAGE sql STABLE AS $$
    SELECT * FROM pauses
    WHERE queue IN (p_queue, {BINDINGS_QUEUE}) AND "group" = '' AND (until IS NULL OR until > p_now)
$$;

-- Sort keys

-- An upper bound on the time-based sort keys that are due at p_now.
CREATE OR REPLACE FUNCTION _due_key(p_now bigint) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT sort_key(0, p_now + 1, 0)
$$;

-- Lies between the sort keys of a priority and those of the next lower one.
CREATE OR REPLACE FUNCTION _priority_end(p_priority bigint) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT (0.5 - p_priority) * 1e40
$$;

-- The time in a sort key that has no priority.
CREATE OR REPLACE FUNCTION _key_time(p_key numeric) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT div(p_key, 1e20)::bigint
$$;

-- A lease is still valid at its deadline, so it expires a microsecond later.
CREATE OR REPLACE FUNCTION _lease_key(p_deadline bigint, p_id bigint) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT sort_key(0, p_deadline + 1, p_id)
$$;

-- The stages whose sort key is the time at which the job leaves them.
CREATE OR REPLACE FUNCTION _timed_stages() RETURNS text[] LANGUAGE sql IMMUTABLE AS $$
    SELECT ARRAY['running', 'scheduled', 'held', 'throttled', 'parked']
$$;

-- Predicates on jobs

-- A job that was ready when it was enqueued stays ready if the clock goes back.
CREATE OR REPLACE FUNCTION _is_delayed(p_now bigint, p_run_at bigint, p_enqueued_at bigint) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT p_run_at > greatest(p_now, p_enqueued_at)
$$;

CREATE OR REPLACE FUNCTION _is_expired(j jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (j.expires_at <= p_now) IS TRUE
$$;

CREATE OR REPLACE FUNCTION _is_leased(j jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT j.stage = 'running' AND j.claim_expires_at >= p_now AND NOT j.is_lease_revoked
$$;

-- Whether claiming the job would use its last attempt.
CREATE OR REPLACE FUNCTION _is_last_attempt(j jobs) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (j.attempts + 1 >= j.max_attempts) IS TRUE
$$;

-- Whether the job has lost a lease, and claiming it would use its last attempt.
CREATE OR REPLACE FUNCTION _is_suspect(j jobs) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT _is_last_attempt(j) AND (j.has_lost_lease OR j.worker_id IS NOT NULL)
$$;

-- Whether the lease of the job's last attempt has expired.
CREATE OR REPLACE FUNCTION _is_exhausted(j jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (j.worker_id IS NOT NULL AND j.attempts >= j.max_attempts AND j.claim_expires_at < p_now) IS TRUE
$$;

-- Lookups by ID

CREATE OR REPLACE FUNCTION _job(p_queue text, p_id bigint) RETURNS SETOF jobs LANGUAGE sql STABLE AS $$
    SELECT * FROM jobs WHERE queue = p_queue AND id = p_id OFFSET 0
$$;

CREATE OR REPLACE FUNCTION _job_row(p_queue text, p_id bigint) RETURNS TABLE (row_id tid) LANGUAGE sql STABLE AS $$
    SELECT ctid FROM jobs WHERE queue = p_queue AND id = p_id OFFSET 0
$$;

-- Locks in ID order, to avoid deadlocks.
CREATE OR REPLACE FUNCTION _lock_jobs(p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM (SELECT unnest(p_ids) AS id ORDER BY id) wanted,
        LATERAL (SELECT FROM jobs WHERE queue = p_queue AND id = wanted.id FOR UPDATE) locked;
END $$;

-- Like _lock_jobs, but with p_skip_locked it returns the jobs that others have locked, instead of waiting for them.
CREATE OR REPLACE FUNCTION _try_lock_jobs(p_queue text, p_ids bigint[], p_skip_locked boolean) RETURNS bigint[]
LANGUAGE plpgsql AS $$
BEGIN
    IF NOT p_skip_locked THEN
        PERFORM _lock_jobs(p_queue, p_ids);
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT job_id FROM unnest(p_ids) AS job_id
        WHERE CASE WHEN EXISTS (SELECT FROM jobs WHERE queue = p_queue AND id = job_id FOR UPDATE SKIP LOCKED) THEN false
            ELSE EXISTS (SELECT FROM _job_row(p_queue, job_id)) END);
END $$;
