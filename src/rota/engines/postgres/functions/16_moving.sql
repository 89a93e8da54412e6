-- Jobs from another store (section M).

-- Store live jobs as they are. Like a redriven one, such a job may have a lower id than others of its group.
-- parked_until, turns: see rota.contract.moving.DumpedJob. cause: of last_error.
CREATE OR REPLACE FUNCTION {schema}.move_in_jobs(p_now bigint, p_jobs json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- A transaction that reads a horizon has a number already; see 02_fronts.sql.
    v_transaction xid8 := pg_current_xact_id();
    v_now bigint := {schema}.clock(p_now);
BEGIN
    INSERT INTO {schema}.prioritized SELECT DISTINCT queue
    FROM json_to_recordset(p_jobs) AS j (queue text, priority integer) JOIN {schema}.queues ON name = queue
    WHERE transport AND priority <> 0 AND NOT EXISTS (SELECT 1 FROM {schema}.prioritized p WHERE p.queue = j.queue);
    WITH stored AS (
        INSERT INTO {schema}.jobs (id, group_key, rank, place, turn, stage, early, running, moved, low, last_claims,
            claim_expires_at, run_at, enqueued_at, expires_at, due_at, visibility, max_attempts, backoff, keep_done,
            keep_dead, attempts, releases, batch, priority, settled_xid, queue_hash, queue, "group", name, key,
            key_until, headers, payload, last_error, failures, progress, cause)
        SELECT id, {schema}.group_key(queue, "group"), CASE WHEN is_ordered THEN 0 ELSE -priority END,
            CASE WHEN is_ordered THEN 0 ELSE run_at END, id, stage, stage = 4 AND run_at < horizon_at, is_parked,
            CASE WHEN is_parked THEN nextval('{schema}.counter') END, CASE WHEN is_parked THEN ARRAY[0, 0, id] END,
            CASE WHEN is_parked THEN turns END, parked_until, run_at, enqueued_at, expires_at,
            CASE WHEN is_parked THEN parked_until + 1 ELSE {schema}.due_at(stage, run_at, expires_at) END, visibility,
            max_attempts, backoff, keep_done, keep_dead, attempts, releases, batch, priority,
            {schema}.settled_xid(is_ordered), hashtext(queue), queue, "group", name, key, key_until, headers, payload,
            last_error, failures, progress, cause
        FROM (SELECT *, CASE WHEN is_parked THEN 4
                ELSE {schema}.first_stage(v_now, NULL, is_ordered, "group", run_at, expires_at) END AS stage
            FROM (SELECT j.*, parked_until IS NOT NULL AS is_parked, coalesce(horizon_at, 0) AS horizon_at,
                    coalesce(ordered AND "group" IS NOT NULL, false) AS is_ordered
                FROM json_to_recordset(p_jobs) AS j (id bigint, queue text, "group" text, priority integer,
                        run_at bigint, enqueued_at bigint, expires_at bigint, parked_until bigint, turns bigint[],
                        visibility bigint, max_attempts bigint, backoff bigint, keep_done bigint, keep_dead bigint,
                        attempts bigint, releases bigint, batch bigint, name text, key text, key_until bigint,
                        headers text, payload text, last_error text, failures text, progress text, cause text)
                    LEFT JOIN {schema}.queues q ON q.name = j.queue
                    LEFT JOIN {schema}.fronts f ON f.queue = j.queue) j) j
        RETURNING id, queue_hash, queue, "group", stage, ARRAY[rank, place, turn] AS key)
    INSERT INTO {schema}.notices (id, queue_hash, queue, "group", low, last_claims)
    SELECT nextval('{schema}.counter'), queue_hash, queue, "group", min(s.key), max(turns)
    FROM stored s JOIN json_to_recordset(p_jobs) AS j (id bigint, turns bigint[]) USING (id)
    WHERE stage = 1 GROUP BY queue_hash, queue, "group";
    PERFORM {schema}.lower_start(queue, "group", min(id))
    FROM json_to_recordset(p_jobs) AS j (id bigint, queue text, "group" text) JOIN {schema}.queues ON name = queue
    WHERE ordered AND "group" IS NOT NULL GROUP BY queue, "group";
END $$;

-- Store batches as they are, after their jobs.
CREATE OR REPLACE FUNCTION {schema}.move_in_batches(p_now bigint, p_batches json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_batch {schema}.batches;
BEGIN
    FOR v_batch IN SELECT * FROM json_populate_recordset(NULL::{schema}.batches, p_batches) LOOP
        INSERT INTO {schema}.batches SELECT v_batch.*;
        IF v_batch.finished_at IS NULL THEN
            IF v_batch.waits_for = 'done' THEN
                UPDATE {schema}.ended_jobs SET kept_until = NULL WHERE batch = v_batch.id AND state = 'dead';
            END IF;
            PERFORM {schema}.callback_if_ended(p_now, v_batch.id);
        END IF;
    END LOOP;
END $$;

-- Store records of one kind and replace the note, and return whether that was p_before. The columns are those of the
-- tables, except for live jobs.
CREATE OR REPLACE FUNCTION {schema}.move_in(
    p_now bigint, p_kind text, p_records json, p_ended json, p_before text, p_note text
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- Another call that replaces it waits here, and then finds another note.
    DELETE FROM {schema}.move WHERE note = p_before;
    IF NOT FOUND AND (p_before IS NOT NULL OR EXISTS (SELECT 1 FROM {schema}.move)) THEN
        RETURN false;
    END IF;
    IF p_kind = 'job' THEN
        PERFORM {schema}.move_in_jobs(p_now, p_records);
        INSERT INTO {schema}.ended_jobs (queue_hash, id, run_at, enqueued_at, expires_at, finished_at, kept_until, visibility, backoff, keep_done,
            keep_dead, key_until, max_attempts, attempts, releases, batch, priority, queue, state,
            "group", name, key, headers, payload, last_error, failures, progress, result, reason, cause)
        SELECT hashtext(queue), id, run_at, enqueued_at, expires_at, finished_at, kept_until, visibility, backoff,
            keep_done, keep_dead, key_until, max_attempts, attempts, releases, batch, priority, queue,
            state, "group", name, key, headers, payload, last_error, failures, progress, result, reason,
            cause
        FROM json_populate_recordset(NULL::{schema}.ended_jobs, p_ended);
    ELSIF p_kind = 'key' THEN
        INSERT INTO {schema}.keys SELECT * FROM json_populate_recordset(NULL::{schema}.keys, p_records)
        ON CONFLICT (queue, key) DO UPDATE SET job_id = excluded.job_id, until = excluded.until;
    ELSIF p_kind = 'start' THEN
        UPDATE {schema}.limits l SET full_at = r.full_at
        FROM json_to_recordset(p_records) AS r (key text, full_at bigint) WHERE l.key = r.key;
        INSERT INTO {schema}.group_starts
        SELECT * FROM json_populate_recordset(NULL::{schema}.group_starts, p_records) WHERE "group" IS NOT NULL
        ON CONFLICT (queue, "group") DO UPDATE SET full_at = excluded.full_at;
    ELSIF p_kind = 'batch' THEN
        PERFORM {schema}.move_in_batches(p_now, p_records);
    ELSIF p_kind = 'suspension' THEN
        INSERT INTO {schema}.suspensions SELECT * FROM json_populate_recordset(NULL::{schema}.suspensions, p_records)
        ON CONFLICT (queue, "group") DO UPDATE SET since = excluded.since, until = excluded.until,
            reason = excluded.reason;
    ELSIF p_kind = 'action' THEN
        INSERT INTO {schema}.actions (at, who, command, queue, outcome, ids)
        SELECT at, who, command, queue, outcome, ids FROM json_populate_recordset(NULL::{schema}.audit_log, p_records)
        ORDER BY id;
    END IF;
    PERFORM {schema}.note_move(p_note);
    RETURN true;
END $$;

CREATE OR REPLACE FUNCTION {schema}.note_move(p_note text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM {schema}.move;
    INSERT INTO {schema}.move SELECT p_note WHERE p_note IS NOT NULL;
END $$;

-- The last number of the counter, and a transaction that began afterwards. Each transaction has its own number before it
-- draws an id, so those with later numbers can only draw higher ids.
CREATE OR REPLACE FUNCTION {schema}.last_number(OUT o_number bigint, OUT o_xid text) LANGUAGE plpgsql AS $$
BEGIN
    -- A new counter has a last value before it gives the first number.
    o_number := (SELECT last_value - (NOT is_called)::integer FROM {schema}.counter);
    o_xid := pg_current_xact_id()::text;
END $$;

-- The next jobs in any state for another store, in the order of the primary key. Each queue is searched by itself, so
-- that a few new jobs are found quickly.
CREATE OR REPLACE FUNCTION {schema}.jobs_to_move(
    p_hash bigint, p_after bigint, p_above bigint, p_last bigint, p_limit bigint
) RETURNS TABLE (queue_hash integer, id bigint) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    v_hash bigint := p_hash;
    v_left bigint := p_limit;
    v_found bigint;
BEGIN
    LOOP
        RETURN QUERY SELECT found.* FROM (
            (SELECT queue_hash, id FROM {schema}.jobs WHERE queue_hash = v_hash AND id > greatest(p_after, p_above)
                AND id <= p_last ORDER BY queue_hash, id LIMIT v_left)
            UNION ALL
            (SELECT queue_hash, id FROM {schema}.ended_jobs WHERE queue_hash = v_hash
                AND id > greatest(p_after, p_above) AND id <= p_last ORDER BY queue_hash, id LIMIT v_left)) found
        ORDER BY id LIMIT v_left;
        GET DIAGNOSTICS v_found = ROW_COUNT;
        v_left := v_left - v_found;
        EXIT WHEN v_left = 0;
        p_after := 0;
        v_hash := least(
            (SELECT queue_hash FROM {schema}.jobs WHERE queue_hash > v_hash ORDER BY queue_hash LIMIT 1),
            (SELECT queue_hash FROM {schema}.ended_jobs WHERE queue_hash > v_hash ORDER BY queue_hash LIMIT 1));
        EXIT WHEN v_hash IS NULL;
    END LOOP;
END $$;
