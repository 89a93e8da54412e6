-- Control (Q10, L7, L9).

CREATE OR REPLACE FUNCTION {schema}.is_paused(p_now bigint, p_queue text, p_group text) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT 1 FROM {schema}.suspensions
        WHERE queue = p_queue AND "group" = p_group AND coalesce(until > p_now, true))
$$;

-- Return whether the group, or the queue for "", was not paused.
CREATE OR REPLACE FUNCTION {schema}.pause(p_now bigint, p_queue text, p_group text, p_reason text, p_until bigint)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_paused boolean := {schema}.is_paused(v_now, p_queue, p_group);
BEGIN
    INSERT INTO {schema}.suspensions AS s VALUES (p_queue, p_group, v_now, p_until, p_reason)
    ON CONFLICT (queue, "group") DO UPDATE SET until = p_until, reason = p_reason,
        since = CASE WHEN v_paused THEN s.since ELSE v_now END;
    RETURN NOT v_paused;
END $$;

CREATE OR REPLACE FUNCTION {schema}.resume(p_now bigint, p_queue text, p_group text) RETURNS boolean
    LANGUAGE plpgsql AS $$
DECLARE
    v_paused boolean := {schema}.is_paused({schema}.clock(p_now), p_queue, p_group);
BEGIN
    DELETE FROM {schema}.suspensions WHERE queue = p_queue AND "group" = p_group;
    IF FOUND AND p_group <> '' THEN
        INSERT INTO {schema}.notices VALUES (nextval('{schema}.counter'), hashtext(p_queue), p_queue, p_group);
    END IF;
    RETURN v_paused;
END $$;

-- Delete live jobs, also running ones, and free their keys. Return how many there were.
CREATE OR REPLACE FUNCTION {schema}.cancel(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint
    LANGUAGE plpgsql AS $$
DECLARE
    v_free {schema}.notices[];
    v_count bigint;
BEGIN
    PERFORM {schema}.lock_jobs(p_queue, p_ids);
    v_free := {schema}.places_of(p_queue, p_ids);
    DELETE FROM {schema}.keys k USING {schema}.jobs j WHERE j.ctid = ANY ({schema}.rows_of(p_queue, p_ids))
        AND j.queue = p_queue
        AND k.queue = p_queue AND k.key = j.key AND k.job_id = j.id;
    v_count := {schema}.remove_jobs(p_now, p_queue, p_ids);
    PERFORM {schema}.pass_on({schema}.clock(p_now), v_free);
    PERFORM {schema}.wake_callers(p_ids);
    RETURN v_count;
END $$;

-- Make a waiting job ready now, and return whether it waited for its time.
CREATE OR REPLACE FUNCTION {schema}.run_now(p_now bigint, p_queue text, p_id bigint) RETURNS boolean
    LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint;
BEGIN
    PERFORM FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = p_id FOR UPDATE;
    v_now := {schema}.clock(p_now);
    PERFORM {schema}.put_back(v_now, p_queue, ARRAY[p_id], ARRAY[v_now])
    FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = p_id AND queue = p_queue
        AND worker_id IS NULL AND run_at > v_now AND coalesce(expires_at > v_now, true);
    RETURN FOUND;
END $$;

-- Delete jobs that have ended, and return how many.
CREATE OR REPLACE FUNCTION {schema}.forget(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_count bigint;
    v_batches bigint[];
BEGIN
    WITH gone AS (DELETE FROM {schema}.ended_jobs
        WHERE queue_hash = hashtext(p_queue) AND queue = p_queue AND id = ANY (p_ids) RETURNING batch)
    SELECT count(*), array_agg(DISTINCT batch) FILTER (WHERE batch IS NOT NULL) INTO v_count, v_batches FROM gone;
    IF v_batches IS NOT NULL THEN
        PERFORM {schema}.callback_if_ended(p_now, batch) FROM unnest(v_batches) AS b (batch);
        -- Another purge may be deleting the other dead jobs now.
        INSERT INTO {schema}.batch_checks SELECT unnest(v_batches);
    END IF;
    RETURN v_count;
END $$;

-- Store the options of a line. p_before: what they were when the caller decided, or null if there were none. Return
-- whether they still were. p_only_empty: the change is possible only while the queue has no live jobs; o_live
-- says that it has some.
CREATE OR REPLACE FUNCTION {schema}.store_options(
    p_now bigint, p_queue text, p_before text, p_options text, p_ordered boolean, p_transport boolean,
        p_pause_dead boolean,
    p_max_running_per_group bigint, p_limits text[], p_group_gap bigint, p_group_burst bigint,
    p_own_limit text, p_max_running bigint, p_rate text, p_gap bigint, p_burst bigint, p_only_empty boolean,
    OUT o_stored boolean, OUT o_live boolean
) LANGUAGE plpgsql AS $$
DECLARE
    v_old integer;
    v_lowered boolean;
BEGIN
    -- No claim may give a free place to a job while the limit changes.
    PERFORM pg_advisory_xact_lock({schema}.lock_of(p_queue));
    o_live := p_only_empty
        AND EXISTS (SELECT 1 FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND queue = p_queue);
    o_stored := false;
    IF o_live THEN
        RETURN;
    END IF;
    INSERT INTO {schema}.queues
        VALUES (p_queue, p_options, p_ordered, p_transport, p_pause_dead, p_max_running_per_group, p_limits,
            p_group_gap, p_group_burst)
    ON CONFLICT (name) DO UPDATE SET options = p_options, ordered = p_ordered, transport = p_transport,
        pause_dead = p_pause_dead, max_running_per_group = p_max_running_per_group, limits = p_limits,
        group_gap = p_group_gap, group_burst = p_group_burst
    WHERE queues.options = p_before;
    o_stored := FOUND;
    IF o_stored AND p_only_empty THEN
        -- Settlements with an old snapshot may have left these.
        DELETE FROM {schema}.line WHERE queue_hash = hashtext(p_queue)
            AND id IN (SELECT id FROM {schema}.heads WHERE queue = p_queue);
        DELETE FROM {schema}.heads WHERE queue = p_queue;
        -- The places of a transport mean something else.
        DELETE FROM {schema}.fronts WHERE queue = p_queue;
    END IF;
    IF o_stored THEN
        IF p_own_limit = ANY (p_limits) THEN
            PERFORM {schema}.define_limit(p_now, p_own_limit, p_max_running, p_rate, p_gap, p_burst);
        END IF;
        PERFORM {schema}.follow_limits({schema}.clock(p_now), p_queue);
    END IF;
    IF o_stored AND NOT p_ordered THEN
        -- Groups that now have too many jobs give up their place; others may have one more.
        PERFORM {schema}.put_back({schema}.clock(p_now), p_queue, ARRAY(SELECT id FROM {schema}.jobs h
            WHERE stage >= 4 AND NOT running AND group_key IS NOT NULL AND queue_hash = hashtext(p_queue)
                AND queue = p_queue AND p_max_running_per_group <= (SELECT count(*) FROM {schema}.jobs r
                    WHERE r.stage >= 4 AND r.running AND {schema}.is_in_group(r, p_queue, h."group"))
            FOR UPDATE), NULL);
        INSERT INTO {schema}.notices (id, queue_hash, queue, "group")
        SELECT nextval('{schema}.counter'), hashtext(p_queue), p_queue, "group"
            FROM (SELECT DISTINCT "group" FROM {schema}.jobs
            WHERE stage = 1 AND queue_hash = hashtext(p_queue) AND queue = p_queue AND "group" IS NOT NULL) groups;
    END IF;
END $$;
