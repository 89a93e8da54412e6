-- State changes that several operations share. The caller has locked the jobs and read the clock.

-- The stage of a new or requeued job. In an ordered queue, a delayed job keeps its position and holds up its group.
CREATE OR REPLACE FUNCTION _waiting_stage(
    p_now bigint, p_ordered boolean, p_group text, p_run_at bigint, p_enqueued_at bigint, p_expires_at bigint
) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN p_expires_at <= p_now THEN 'expired'
        WHEN p_ordered AND p_group IS NOT NULL THEN 'blocked'
        WHEN _is_delayed(p_now, p_run_at, p_enqueued_at) THEN 'scheduled'
        WHEN p_group IS NOT NULL THEN 'blocked'
        ELSE 'ready'
    END
$$;

CREATE OR REPLACE FUNCTION _waiting_key(
    p_stage text, p_ordered boolean, p_priority integer, p_run_at bigint, p_id bigint
) RETURNS numeric LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE
        WHEN p_stage = 'expired' OR p_stage = 'blocked' AND p_ordered THEN p_id
        WHEN p_stage = 'scheduled' THEN sort_key(0, p_run_at, p_id)
        ELSE sort_key(p_priority, p_run_at, p_id)
    END
$$;

-- Moves jobs from any stage to the one that their run_at and expires_at call for.
CREATE OR REPLACE FUNCTION _requeue(p_now bigint, p_queue text, p_ids bigint[]) RETURNS void
LANGUAGE plpgsql STRICT AS $$
DECLARE
    v_ordered boolean := (_queue_options(p_queue)).ordered;
BEGIN
    WITH requeued AS (
        UPDATE jobs j SET (stage, sort_key) = (
            SELECT new_stage, CASE new_stage WHEN 'blocked' THEN _group_order(j, v_ordered)
                ELSE _waiting_key(new_stage, v_ordered, priority, run_at, id) END
            FROM _waiting_stage(p_now, v_ordered, "group", run_at, enqueued_at, expires_at) AS new_stage)
        WHERE ctid = ANY (ARRAY(SELECT row_id FROM unnest(p_ids) AS job_id, _job_row(p_queue, job_id)))
        RETURNING group_key, stage, sort_key
    )
    INSERT INTO dirty_groups (queue, group_key, blocked_from)
    SELECT p_queue, group_key, min(sort_key) FILTER (WHERE stage = 'blocked')
    FROM requeued WHERE group_key IS NOT NULL GROUP BY group_key;
END $$;

-- Wakes the clients that wait for these jobs. Other jobs must not notify, because NOTIFY serializes commits across the
-- whole server. A payload is limited to 8,000 bytes, so a long list is replaced by a wake-up for everyone.
CREATE OR REPLACE FUNCTION _notify_waiters(p_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    PERFORM pg_notify(channel, 'j' || CASE WHEN count(*) < 400 THEN string_agg(job_id::text, ' ') ELSE '' END)
    FROM job_waiters WHERE job_id = ANY (p_ids) GROUP BY channel;
    IF FOUND THEN
        DELETE FROM job_waiters WHERE job_id = ANY (p_ids);
    END IF;
END $$;

-- Removes jobs as 'done', 'dead' or 'cancelled', archives those that are to be kept, and returns how many there were.
-- p_details has each done job's result or each dead job's reason.
CREATE OR REPLACE FUNCTION _finish_jobs(
    p_now bigint, p_queue text, p_ids bigint[], p_state text, p_details text[], p_in_transaction boolean DEFAULT false
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_count bigint;
    v_batches bigint[];
BEGIN
    WITH deleted AS (
        DELETE FROM jobs j USING unnest(p_ids, p_details) AS given (id, detail), _job_row(p_queue, given.id)
        WHERE j.ctid = row_id
        RETURNING j.*, CASE p_state WHEN 'done' THEN detail END AS result,
            CASE p_state WHEN 'dead' THEN detail END AS reason
    ), archived AS (
        INSERT INTO finished_jobs (
            id, queue, "group", name, payload, headers, priority, run_at, enqueued_at, expires_at, attempts,
            max_attempts, releases, visibility, backoff, keep_done, keep_dead, batch, unique_key, key_until,
            failures, has_checkpoints, progress, result, reason, state, finished_at, last_error, cause, sort_key)
        SELECT
            id, queue, "group", name, payload, headers, priority, run_at, enqueued_at, expires_at, attempts,
            max_attempts, releases, visibility, backoff, keep_done, keep_dead, batch, unique_key, key_until,
            failures, has_checkpoints, progress, result, reason, p_state, p_now, coalesce(last_error, reason),
            CASE p_state WHEN 'dead' THEN coalesce(cause, reason) END,
            sort_key(0, p_now + CASE WHEN p_state = 'done' THEN keep_done
                WHEN _retains_dead_members(batch) IS NOT TRUE THEN keep_dead END, id)
        FROM deleted WHERE p_state = 'dead' OR p_state = 'done' AND keep_done > 0
    ), orphaned AS (
        INSERT INTO orphans SELECT queue, id FROM deleted
        WHERE has_checkpoints AND (p_state = 'cancelled' OR p_state = 'done' AND keep_done = 0)
    ), marked AS (
        INSERT INTO dirty_groups (queue, group_key, size_change)
        SELECT p_queue, group_key, -count(*) FROM deleted WHERE group_key IS NOT NULL GROUP BY group_key
    )
    SELECT count(*), array_agg(DISTINCT batch) FILTER (WHERE is_sentinel) INTO v_count, v_batches FROM deleted;
    PERFORM _check_batch(p_now, batch, p_in_transaction) FROM unnest(v_batches) AS batch;
    PERFORM _notify_waiters(p_ids);
    IF NOT p_in_transaction AND _is_large_delete(v_count) THEN
        PERFORM _compact_ranges(p_queue);
    END IF;
    RETURN v_count;
END $$;

-- Dead-letters jobs that failed permanently, and pauses their groups if the queue has on_dead="pause".
CREATE OR REPLACE FUNCTION _fail_jobs(
    p_now bigint, p_queue text, p_ids bigint[], p_reasons text[], p_in_transaction boolean DEFAULT false
) RETURNS void LANGUAGE plpgsql STRICT AS $$
BEGIN
    IF (_queue_options(p_queue)).pause_on_dead THEN
        PERFORM _pause(p_now, p_queue, j."group",
            concat('job ', j.id, ' (' || j.name || ')', ' died: ', coalesce(j.cause, reason)), NULL)
        FROM unnest(p_ids, p_reasons) AS dead (id, reason), _job(p_queue, dead.id) j WHERE j."group" IS NOT NULL;
    END IF;
    PERFORM _finish_jobs(p_now, p_queue, p_ids, 'dead', p_reasons, p_in_transaction);
END $$;
