-- Deleting a job, or asking it to stop. Storing a checkpoint needs the job's lock, so no workflow starts meanwhile.

CREATE OR REPLACE FUNCTION _has_checkpoint(p_queue text, p_id bigint, p_name text) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT FROM checkpoints WHERE job_id = p_id AND queue = p_queue AND name = p_name);
END $$;

-- Stores the cancel request of a live job that the caller has locked, unless it has one. A job that has never run and is
-- not yet due becomes a dead letter. See rules.cancel_action.
CREATE OR REPLACE FUNCTION _stop_job(p_now bigint, j jobs, p_in_transaction boolean) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO checkpoints VALUES (j.id, p_now, j.queue, {CANCEL}, '') ON CONFLICT DO NOTHING;
    IF NOT FOUND THEN
        RETURN;
    ELSIF j.run_at > p_now AND j.attempts = 0 AND j.releases = 0 AND j.last_error IS NULL THEN
        UPDATE jobs SET last_error = {CANCELLED_EARLY}, cause = {CANCELLED_EARLY} WHERE queue = j.queue AND id = j.id;
        PERFORM _finish_jobs(p_now, j.queue, ARRAY[j.id], 'dead', ARRAY[{FAILED}], p_in_transaction);
    ELSIF _is_leased(j, p_now) THEN
        PERFORM _put_checkpoint(p_now, j.queue, j.id, {WAITING_CHECKPOINT}, {CANCEL});
        UPDATE jobs SET expires_at = NULL, has_checkpoints = true, attempts = least(attempts, max_attempts - 1)
        WHERE queue = j.queue AND id = j.id;
    ELSE
        PERFORM _release_group(j.queue, j.id) WHERE _is_expired(j, p_now);
        UPDATE jobs SET expires_at = NULL, worker_id = NULL, attempts = 0, run_at = least(run_at, p_now)
        WHERE queue = j.queue AND id = j.id;
        PERFORM _requeue(p_now, j.queue, ARRAY[j.id]);
    END IF;
END $$;

-- Redrives a dead job that the caller has locked, if it is a workflow without a cancel request. Returns whether it did.
CREATE OR REPLACE FUNCTION _redrive_to_stop(p_now bigint, p_queue text, p_id bigint, p_in_transaction boolean)
RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF NOT _has_checkpoint(p_queue, p_id, {STARTED}) OR _has_checkpoint(p_queue, p_id, {CANCEL}) THEN
        RETURN false;
    END IF;
    INSERT INTO checkpoints VALUES (p_id, p_now, p_queue, {CANCEL}, '');
    PERFORM _requeue_dead(p_now, p_queue, ARRAY[p_id], false, '{}', p_in_transaction);
    RETURN true;
END $$;

-- Returns false if the job stays finished.
CREATE OR REPLACE FUNCTION request_cancel(
    p_now bigint, p_queue text, p_id bigint, p_force boolean, p_is_child boolean, p_in_transaction boolean
) RETURNS boolean LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    v_job {schema}.jobs;
    v_now bigint;
BEGIN
    IF NOT _lock_resumable_job(p_queue, p_id) THEN
        RETURN false;
    END IF;
    v_now := clock(p_now);
    SELECT * INTO v_job FROM _job(p_queue, p_id);
    IF NOT FOUND THEN
        RETURN CASE WHEN p_force THEN false ELSE _redrive_to_stop(v_now, p_queue, p_id, p_in_transaction) END;
    ELSIF NOT p_force AND (_has_checkpoint(p_queue, p_id, {STARTED}) OR p_is_child AND _is_leased(v_job, v_now)) THEN
        PERFORM _stop_job(v_now, v_job, p_in_transaction);
        RETURN true;
    END IF;
    RETURN cancel(p_now, p_queue, ARRAY[p_id], p_in_transaction) > 0;
END $$;

-- Cancels a batch's members as children, and returns the IDs of those that remain live.
CREATE OR REPLACE FUNCTION cancel_children(p_now bigint, p_queue text, p_batch bigint) RETURNS bigint[]
LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    v_locked bigint[] := ARRAY(SELECT id FROM jobs WHERE batch = p_batch ORDER BY id FOR UPDATE);
    v_dead bigint[] := ARRAY(
        SELECT id FROM finished_jobs WHERE batch = p_batch AND state = 'dead' AND has_checkpoints ORDER BY id FOR UPDATE);
    v_now bigint := clock(p_now);
    v_live bigint[];
    v_unstarted bigint[];
BEGIN
    SELECT array_agg(id) FILTER (WHERE stays), array_agg(id) FILTER (WHERE NOT stays) INTO v_live, v_unstarted FROM (
        SELECT id, _is_leased(j, v_now) OR has_checkpoints AND _has_checkpoint(p_queue, id, {STARTED}) AS stays
        FROM unnest(v_locked) AS job_id, _job(p_queue, job_id) j OFFSET 0) member;
    -- First, so that the batch does not finish before its dead members are redriven.
    v_dead := ARRAY(SELECT id FROM unnest(v_dead) AS id WHERE _redrive_to_stop(v_now, p_queue, id, false));
    PERFORM _stop_job(v_now, j, false) FROM unnest(v_live) AS job_id, _job(p_queue, job_id) j;
    PERFORM cancel(v_now, p_queue, v_unstarted) WHERE v_unstarted IS NOT NULL;
    RETURN ARRAY(SELECT id FROM unnest(v_live) AS job_id, _job(p_queue, job_id)) || v_dead;
END $$;
