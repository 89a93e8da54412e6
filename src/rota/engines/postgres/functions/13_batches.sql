-- Batches (section B).
--
-- One live job of each batch is its witness. Only the transaction that ends the witness looks at the batch: it enqueues
-- the callback, or makes another job the witness. The other settlements neither look nor wait for each other.
--
-- A transaction does not see what another one has not committed yet. So if it cannot decide, it leaves a row in
-- batch_checks, and a worker looks again after both have ended.

-- Note that this transaction belongs to a caller, so that it may be long.
CREATE OR REPLACE FUNCTION {schema}.note_caller() RETURNS void LANGUAGE sql AS
$$ SELECT set_config('rota.transaction_of_caller', 'on', true) $$;

CREATE OR REPLACE FUNCTION {schema}.enqueue_callback(p_now bigint, p_batch {schema}.batches) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_queue text := p_batch.callback_queue;
    v_job json := p_batch.callback;
    v_stamp json := v_job -> 'stamp';
BEGIN
    RETURN {schema}.enqueue(p_now, v_queue, v_job ->> 'payload', (v_stamp ->> 'visibility')::bigint,
        (v_stamp ->> 'max_attempts')::bigint, (v_stamp ->> 'backoff')::bigint, (v_stamp ->> 'keep_done')::bigint,
        (v_stamp ->> 'keep_dead')::bigint,
        coalesce(v_job ->> 'group',
            (SELECT p_batch.id::text FROM {schema}.queues WHERE queues.name = v_queue AND transport)),
        v_job ->> 'name', (v_job ->> 'delay')::bigint, (v_job ->> 'run_at')::bigint, (v_job ->> 'priority')::bigint,
        (v_job ->> 'expires')::bigint, NULL, NULL, v_job ->> 'headers');
END $$;

-- Whether dead jobs hold back the callback of a batch.
CREATE OR REPLACE FUNCTION {schema}.keeps_dead(p_batch bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN EXISTS (SELECT 1 FROM {schema}.batches WHERE id = p_batch AND waits_for = 'done' AND finished_at IS NULL);
END $$;

-- Enqueue the callback of a batch if its last job has ended, or see to it that another transaction does.
CREATE OR REPLACE FUNCTION {schema}.callback_if_ended(p_now bigint, p_batch bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_batch {schema}.batches;
BEGIN
    IF current_setting('transaction_isolation') = 'read committed' THEN
        IF EXISTS (SELECT 1 FROM {schema}.jobs WHERE batch = p_batch) THEN
            -- Locked jobs may be ending now without a look at the batch. The new witness stays locked until the end of
            -- this transaction, so those of callers, which may be long, choose none.
            IF current_setting('rota.transaction_of_caller', true) IS DISTINCT FROM 'on' THEN
                UPDATE {schema}.jobs SET is_witness = true WHERE ctid = (SELECT ctid FROM {schema}.jobs
                    WHERE batch = p_batch ORDER BY id DESC LIMIT 1 FOR NO KEY UPDATE SKIP LOCKED);
                IF FOUND THEN
                    RETURN;
                END IF;
            END IF;
        ELSIF NOT EXISTS (SELECT 1 FROM {schema}.batches WHERE id = p_batch AND finished_at IS NULL
                -- One statement looks at live and dead jobs, so that it finds a job that is being redriven.
                AND NOT EXISTS (SELECT 1 FROM {schema}.jobs WHERE batch = p_batch)
                AND NOT (waits_for = 'done' AND EXISTS (SELECT 1 FROM {schema}.ended_jobs
                    WHERE batch = p_batch AND state = 'dead'))) THEN
            RETURN;
        ELSE
            -- No job of the batch can become live any more before the callback.
            SELECT * INTO v_batch FROM {schema}.batches WHERE id = p_batch AND finished_at IS NULL FOR UPDATE SKIP LOCKED;
            IF FOUND THEN
                v_batch.callback_id := {schema}.enqueue_callback(p_now, v_batch);
                UPDATE {schema}.batches SET finished_at = {schema}.clock(p_now), callback_id = v_batch.callback_id,
                    callback = NULL
                WHERE id = p_batch;
                RETURN;
            END IF;
        END IF;
    END IF;
    INSERT INTO {schema}.batch_checks VALUES (p_batch);
END $$;

-- Delete live jobs that have ended, locked by the caller, and return how many there were.
CREATE OR REPLACE FUNCTION {schema}.remove_jobs(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_count bigint;
    v_batches bigint[];
BEGIN
    WITH gone AS (DELETE FROM {schema}.jobs WHERE ctid = ANY ({schema}.rows_of(p_queue, p_ids)) AND queue = p_queue
        RETURNING CASE WHEN is_witness THEN batch END AS batch)
    SELECT count(*), array_agg(DISTINCT batch) FILTER (WHERE batch IS NOT NULL) INTO v_count, v_batches FROM gone;
    IF v_batches IS NOT NULL THEN
        PERFORM {schema}.callback_if_ended(p_now, batch) FROM unnest(v_batches) AS b (batch);
    END IF;
    RETURN v_count;
END $$;

-- Store jobs and their batch, and return its id, or null if the queue is a transport and a job has no group.
CREATE OR REPLACE FUNCTION {schema}.enqueue_batch(
    p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[],
    p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[],
    p_keys text[], p_unique_fors bigint[], p_on_conflict text[], p_name text, p_waits_for text, p_callback_queue text,
    p_callback text
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint := nextval('{schema}.counter');
    v_ids bigint[] := '{}';
BEGIN
    IF p_keys IS NOT NULL THEN
        SELECT o_ids INTO v_ids FROM {schema}.enqueue_with_keys(p_now, p_queue, p_payloads, p_stamps, p_stamp_of,
            p_groups, p_names, p_delays, p_run_ats, p_priorities, p_expires, p_headers, p_keys, p_unique_fors,
            p_on_conflict);
        IF v_ids IS NOT NULL THEN
            -- The others have taken keys, so these jobs do not belong to the batch.
            v_ids := ARRAY(SELECT id FROM unnest(v_ids) AS i (id) WHERE id > 0);
        END IF;
        UPDATE {schema}.jobs SET batch = v_id, is_witness = id = v_ids[cardinality(v_ids)]
        WHERE ctid = ANY ({schema}.rows_of(p_queue, v_ids));
    ELSIF p_payloads <> '{}' THEN
        v_ids := {schema}.enqueue_many(p_now, p_queue, p_payloads, p_stamps, p_stamp_of, p_groups, p_names, p_delays,
            p_run_ats, p_priorities, p_expires, p_headers, false, v_id);
    END IF;
    IF v_ids IS NULL THEN
        RETURN NULL;
    END IF;
    INSERT INTO {schema}.batches (id, enqueued_at, total, queue, name, waits_for, callback_queue, callback)
    VALUES (v_id, {schema}.clock(p_now), cardinality(v_ids), p_queue, p_name, p_waits_for, p_callback_queue,
        p_callback);
    IF v_ids = '{}' THEN
        PERFORM {schema}.callback_if_ended(p_now, v_id);
    END IF;
    RETURN v_id;
END $$;

-- Cancel the callback of a batch and its pending jobs, and return how many jobs that were.
CREATE OR REPLACE FUNCTION {schema}.cancel_batch(p_now bigint, p_batch bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_batch {schema}.batches;
BEGIN
    SELECT * INTO v_batch FROM {schema}.batches WHERE id = p_batch FOR UPDATE;
    IF v_batch.finished_at IS NULL THEN
        UPDATE {schema}.batches SET finished_at = {schema}.clock(p_now), callback = NULL WHERE id = p_batch;
        -- They held back the callback, and were kept for that.
        UPDATE {schema}.ended_jobs SET kept_until = finished_at + keep_dead WHERE batch = p_batch AND state = 'dead';
    END IF;
    PERFORM {schema}.cancel(p_now, v_batch.callback_queue, ARRAY(SELECT id FROM {schema}.jobs
        WHERE queue_hash = hashtext(v_batch.callback_queue) AND id = v_batch.callback_id AND worker_id IS NULL
        FOR UPDATE));
    RETURN {schema}.cancel(p_now, v_batch.queue, ARRAY(SELECT id FROM {schema}.jobs
        WHERE batch = p_batch AND worker_id IS NULL ORDER BY id FOR UPDATE));
END $$;

-- Look again at batches where a settlement could not decide, and forget old ones. Return when to call this again, or
-- null if there are no batches.
CREATE OR REPLACE FUNCTION {schema}.look_at_batches(p_now bigint) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_batches bigint[];
BEGIN
    WITH asked AS (DELETE FROM {schema}.batch_checks WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM {schema}.batch_checks LIMIT {CLEANUP_LIMIT} FOR UPDATE SKIP LOCKED)) RETURNING batch)
    SELECT array_agg(DISTINCT batch) INTO v_batches FROM asked;
    IF v_batches IS NOT NULL THEN
        -- These are new statements, which see what the transactions that asked have committed.
        PERFORM {schema}.callback_if_ended(p_now, batch) FROM unnest(v_batches) AS b (batch);
    END IF;
    DELETE FROM {schema}.batches WHERE ctid = ANY (ARRAY(SELECT ctid FROM {schema}.batches
        WHERE finished_at <= v_now - {BATCH_RETENTION} LIMIT {CLEANUP_LIMIT} FOR UPDATE SKIP LOCKED));
    -- If the wake-up of a new batch was lost, this finds out that its end is undecided.
    RETURN v_now + CASE WHEN EXISTS (SELECT 1 FROM {schema}.batches) THEN {BATCH_CHECK_INTERVAL} END;
END $$;

-- The fields of rota.records.BatchRow.
CREATE OR REPLACE VIEW {schema}.batch_rows AS
SELECT id, name, queue, waits_for AS "when", enqueued_at, total,
    (SELECT count(*) FROM {schema}.jobs WHERE batch = b.id) AS open,
    (SELECT count(*) FROM {schema}.ended_jobs WHERE batch = b.id AND state = 'dead') AS dead,
    callback_queue, callback_id, finished_at
FROM {schema}.batches b;
