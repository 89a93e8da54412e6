-- Sweep and redrive (Q12, D3).

-- Bury expired jobs, at most p_limit, and return how many.
CREATE OR REPLACE FUNCTION {schema}.bury_expired(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_ids bigint[] := ARRAY(SELECT id FROM {schema}.jobs WHERE expires_at IS NOT NULL AND queue_hash = hashtext(p_queue)
        AND expires_at <= v_now AND queue = p_queue ORDER BY queue_hash, expires_at LIMIT p_limit
            FOR UPDATE SKIP LOCKED);
BEGIN
    IF v_ids <> '{}' THEN
        PERFORM {schema}.bury(v_now, p_queue, v_ids, array_fill({EXPIRED}::text, ARRAY[cardinality(v_ids)]));
    END IF;
    RETURN cardinality(v_ids);
END $$;

-- Delete ended jobs that are no longer kept, at most p_limit, and return how many. Also forget calls that have missed
-- the end of their job.
CREATE OR REPLACE FUNCTION {schema}.forget_ended(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_count bigint;
BEGIN
    DELETE FROM {schema}.ended_jobs WHERE ctid = ANY (ARRAY(SELECT ctid FROM {schema}.ended_jobs
        WHERE kept_until IS NOT NULL AND queue_hash = hashtext(p_queue) AND kept_until <= v_now AND queue = p_queue
        ORDER BY queue_hash, kept_until LIMIT p_limit FOR UPDATE SKIP LOCKED));
    GET DIAGNOSTICS v_count = ROW_COUNT;
    DELETE FROM {schema}.group_starts WHERE queue = p_queue AND full_at < v_now - {MAX_LATENESS};
    DELETE FROM {schema}.awaited a WHERE queue_hash = hashtext(p_queue)
        AND NOT EXISTS (SELECT 1 FROM {schema}.jobs j WHERE j.queue_hash = a.queue_hash AND j.id = a.job_id);
    RETURN v_count;
END $$;

-- Delete keys that no job has any more. Looks at p_limit keys after a place in their order, and returns where it
-- stopped, or null at the end.
CREATE OR REPLACE FUNCTION {schema}.forget_keys(
    p_now bigint, p_queue text, p_until bigint, p_key text, p_limit bigint, OUT o_until bigint, OUT o_key text
) LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_keys text[];
    v_free text[];
BEGIN
    SELECT array_agg(key ORDER BY until, key), max(until) INTO v_keys, o_until
        FROM (SELECT key, until FROM {schema}.keys
        WHERE queue = p_queue AND (until, key) > (p_until, p_key) AND until <= v_now
        ORDER BY queue, until, key LIMIT p_limit) found;
    -- A lock writes the row, so the keys of waiting jobs are not locked: each sweep of each worker comes past them.
    v_free := ARRAY(SELECT key FROM {schema}.keys k WHERE queue = p_queue AND key = ANY (v_keys) AND until <= v_now
        AND NOT EXISTS (SELECT 1 FROM {schema}.jobs j
        WHERE queue_hash = hashtext(p_queue) AND j.id = k.job_id AND j.key = k.key) FOR UPDATE SKIP LOCKED);
    -- A job may have taken one of them before it was locked.
    DELETE FROM {schema}.keys k WHERE queue = p_queue AND key = ANY (v_free)
        AND NOT EXISTS (SELECT 1 FROM {schema}.jobs j
        WHERE queue_hash = hashtext(p_queue) AND j.id = k.job_id AND j.key = k.key);
    IF cardinality(v_keys) = p_limit THEN
        o_key := v_keys[p_limit];
    ELSE
        o_until := NULL;
    END IF;
END $$;

-- Make dead jobs pending again, lowest id first. p_tail: with new ids, at the end. p_times: when each becomes ready, or
-- null for now. Returns the fields of rota.records.RedriveRow.
CREATE OR REPLACE FUNCTION {schema}.redrive(
    p_now bigint, p_queue text, p_ids bigint[], p_tail boolean, p_times bigint[]
) RETURNS TABLE (id bigint, old_id bigint, "group" text, group_paused boolean, key text, key_taken boolean)
LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_hash integer := hashtext(p_queue);
    v_ordered boolean;
    v_transport boolean;
    v_now bigint;
    v_job {schema}.ended_jobs;
    v_id bigint;
    v_run_at bigint;
    v_key text;
BEGIN
    SELECT ordered, transport INTO v_ordered, v_transport FROM {schema}.queues WHERE name = p_queue;
    PERFORM FROM unnest(p_ids) AS i (id) CROSS JOIN LATERAL (
        SELECT FROM {schema}.ended_jobs WHERE queue_hash = v_hash AND id = i.id FOR UPDATE) job;
    v_now := {schema}.clock(p_now);
    FOR v_job IN SELECT job.* FROM unnest(p_ids) AS i (id) CROSS JOIN LATERAL (SELECT * FROM {schema}.ended_jobs
        WHERE queue_hash = v_hash AND id = i.id AND queue = p_queue AND state = 'dead' OFFSET 0) job
    LOOP
        v_key := v_job.key;
        v_run_at := coalesce(p_times[array_position(p_ids, v_job.id)], v_now);
        v_id := CASE WHEN p_tail THEN nextval('{schema}.counter') ELSE v_job.id END;
        IF {schema}.lock_key(v_now, p_queue, v_job.key) <> v_job.id THEN
            -- Another job took the key meanwhile.
            v_job.key := NULL;
        ELSE
            UPDATE {schema}.keys SET job_id = v_id, until = coalesce(v_job.key_until, 0) WHERE queue = p_queue
                AND key = v_job.key;
        END IF;
        IF v_transport THEN
            v_job.priority := coalesce({schema}.group_priority(p_queue, v_job."group"), v_job.priority);
        END IF;
        DELETE FROM {schema}.ended_jobs e WHERE queue_hash = v_hash AND e.id = v_job.id;
        -- The job is a witness, because its batch may have none.
        -- Any place will do, because put_back finds the right one.
        INSERT INTO {schema}.jobs (id, group_key, rank, place, turn, moved, stage, run_at, enqueued_at, visibility,
            max_attempts, backoff, keep_done, keep_dead, priority, settled_xid, queue_hash, queue, "group", name, key,
            key_until, headers, payload, releases, last_error, cause, failures, batch, is_witness)
        VALUES (v_id, {schema}.group_key(p_queue, v_job."group"), 0, 0, 0, nextval('{schema}.counter'), 2,
            v_run_at, v_job.enqueued_at, v_job.visibility, v_job.max_attempts, v_job.backoff, v_job.keep_done, v_job.keep_dead,
            v_job.priority, {schema}.settled_xid(v_ordered), v_hash, p_queue, v_job."group", v_job.name, v_job.key,
            v_job.key_until, v_job.headers, v_job.payload, v_job.releases, v_job.last_error, v_job.cause,
            v_job.failures, v_job.batch, v_job.batch IS NOT NULL);
        PERFORM {schema}.put_back(v_now, p_queue, ARRAY[v_id], NULL);
        IF v_ordered THEN
            PERFORM {schema}.lower_start(p_queue, v_job."group", v_id);
        END IF;
        RETURN QUERY SELECT v_id, v_job.id, v_job."group", EXISTS (SELECT 1 FROM {schema}.suspensions s
            WHERE queue = p_queue AND s."group" = v_job."group" AND coalesce(until > v_now, true)), v_key,
            v_key IS DISTINCT FROM v_job.key;
    END LOOP;
END $$;

-- What redrive would return if each of these jobs was the only one. Whether a key is taken is decided as in lock_key.
CREATE OR REPLACE FUNCTION {schema}.foresee(p_now bigint, p_queue text, p_ids bigint[])
RETURNS TABLE (id bigint, old_id bigint, "group" text, group_paused boolean, key text, key_taken boolean)
LANGUAGE sql STABLE AS $$
    SELECT e.id, e.id, e."group",
        EXISTS (SELECT 1 FROM {schema}.suspensions s
            WHERE queue = p_queue AND s."group" = e."group" AND coalesce(until > now, true)),
        e.key,
        EXISTS (SELECT 1 FROM {schema}.keys k WHERE queue = p_queue AND k.key = e.key AND job_id <> e.id
            AND (until > now OR EXISTS (SELECT 1 FROM {schema}.jobs j WHERE queue_hash = hashtext(p_queue)
                AND j.id = k.job_id AND j.key = k.key AND NOT {schema}.is_spent(j, now))))
    FROM {schema}.clock(p_now) AS now CROSS JOIN unnest(p_ids) WITH ORDINALITY AS i (id, at)
        CROSS JOIN LATERAL (SELECT * FROM {schema}.ended_jobs
            WHERE queue_hash = hashtext(p_queue) AND id = i.id AND queue = p_queue AND state = 'dead' OFFSET 0) e
    ORDER BY at
$$;
