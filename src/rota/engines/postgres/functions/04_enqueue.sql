-- Enqueue (Q1, Q2, Q15). A new job takes no lock that others wait for, except on its key.

-- The priority that all jobs of a transport's group have (T2), or null if there are none.
CREATE OR REPLACE FUNCTION {schema}.group_priority(p_queue text, p_group text) RETURNS integer
    LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN coalesce(
        (SELECT priority FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, p_queue, p_group) LIMIT 1),
        (SELECT priority FROM {schema}.jobs WHERE stage <= 3 AND {schema}.is_in_group(jobs, p_queue, p_group) LIMIT 1));
END $$;

-- Whether messages of a transport may have priorities, one of these new ones included.
CREATE OR REPLACE FUNCTION {schema}.has_priorities(p_queue text, p_new boolean) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT 1 FROM {schema}.prioritized WHERE queue = p_queue) THEN
        RETURN true;
    ELSIF p_new THEN
        INSERT INTO {schema}.prioritized VALUES (p_queue);
    END IF;
    RETURN p_new;
END $$;

-- Whether no claim can get the job any more, because it has expired or its last claim has lapsed without attempts left.
CREATE OR REPLACE FUNCTION {schema}.is_spent(j {schema}.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(j.expires_at <= p_now, false)
        OR coalesce(j.worker_id IS NOT NULL AND j.attempts >= j.max_attempts AND j.claim_expires_at < p_now, false)
$$;

-- Return the job that has the key, or null if the key is free. Then the caller has to store which job has it now. Waits
-- for a transaction that is taking the same key. If the returned job waits, it cannot be claimed before this
-- transaction ends.
CREATE OR REPLACE FUNCTION {schema}.lock_key(p_now bigint, p_queue text, p_key text) RETURNS bigint
    LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint;
    v_id bigint;
    v_until bigint;
    v_running boolean;
BEGIN
    IF p_key IS NULL THEN
        RETURN NULL;
    END IF;
    -- The update of a present row only locks it.
    INSERT INTO {schema}.keys (job_id, until, queue, key) VALUES (0, 0, p_queue, p_key)
    ON CONFLICT (queue, key) DO UPDATE SET key = excluded.key
    RETURNING job_id, until INTO v_id, v_until;
    IF v_id = 0 THEN
        RETURN NULL;
    END IF;
    LOOP
        SELECT running INTO v_running FROM {schema}.jobs
        WHERE queue_hash = hashtext(p_queue) AND id = v_id AND key = p_key;
        EXIT WHEN NOT FOUND OR v_running;
        -- Claims pass over a job that is locked like this. If it was claimed meanwhile, look again.
        PERFORM FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = v_id AND NOT running FOR SHARE;
        EXIT WHEN FOUND;
    END LOOP;
    v_now := {schema}.clock(p_now);
    RETURN CASE WHEN v_until > v_now OR EXISTS (SELECT 1 FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue)
        AND id = v_id AND key = p_key AND NOT {schema}.is_spent(jobs, v_now)) THEN v_id END;
END $$;

-- Give a waiting job a new payload and ready time, and return whether that was possible.
CREATE OR REPLACE FUNCTION {schema}.replace_job(
    p_now bigint, p_queue text, p_id bigint, p_payload text, p_delay bigint, p_run_at bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint;
    v_parked boolean;
BEGIN
    PERFORM FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = p_id FOR UPDATE;
    v_now := {schema}.clock(p_now);
    UPDATE {schema}.jobs SET payload = p_payload
    WHERE queue_hash = hashtext(p_queue) AND id = p_id AND worker_id IS NULL AND coalesce(expires_at > v_now, true)
    RETURNING running INTO v_parked;
    p_run_at := coalesce(v_now + p_delay, p_run_at, v_now);
    IF v_parked THEN
        UPDATE {schema}.jobs SET run_at = p_run_at WHERE queue_hash = hashtext(p_queue) AND id = p_id;
    ELSIF NOT v_parked THEN
        PERFORM {schema}.put_back(v_now, p_queue, ARRAY[p_id], ARRAY[p_run_at]);
    END IF;
    RETURN v_parked IS NOT NULL;
END $$;

-- When a claim has to put a new job into the line, or null if the caller does. The snapshot of a stricter isolation
-- level may not have the present options of the line.
CREATE OR REPLACE FUNCTION {schema}.sorted_at(p_now bigint) RETURNS bigint LANGUAGE sql STABLE AS
$$ SELECT CASE WHEN current_setting('transaction_isolation') <> 'read committed' THEN p_now END $$;

-- The stage of a new job. p_ordered: it belongs to a group of an ordered queue.
CREATE OR REPLACE FUNCTION {schema}.first_stage(p_now bigint, p_sorted_at bigint, p_ordered boolean, p_group text,
    p_run_at bigint, p_expires_at bigint)
RETURNS smallint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN p_expires_at <= p_now THEN 3
        WHEN p_sorted_at IS NOT NULL OR p_run_at > p_now AND NOT p_ordered THEN 2 WHEN p_group IS NULL THEN 4
            ELSE 1 END::smallint
$$;

-- For the column settled_xid. The ids must have been drawn before the statement that calls this. Stricter isolation
-- levels have an old snapshot that cannot tell.
CREATE OR REPLACE FUNCTION {schema}.settled_xid(p_ordered boolean) RETURNS xid8 LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN p_ordered AND current_setting('transaction_isolation') = 'read committed'
        -- Transactions may be open that have later numbers than all that have ended.
        THEN greatest(pg_snapshot_xmax(pg_current_snapshot()), pg_current_xact_id()) END
$$;

-- Store a job and return its id, or null if the queue is a transport and the job has no group. Starting a statement
-- costs more than writing a row, so one job has a shorter way than many.
CREATE OR REPLACE FUNCTION {schema}.enqueue(
    p_now bigint, p_queue text, p_payload text, p_visibility bigint, p_max_attempts bigint, p_backoff bigint,
    p_keep_done bigint, p_keep_dead bigint, p_group text, p_name text, p_delay bigint, p_run_at bigint,
    p_priority bigint, p_expires bigint, p_key text, p_unique_for bigint, p_headers text
) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    -- A transaction that draws an id has a number already. Claims rely on it; see 05_claim.sql.
    v_transaction xid8 := pg_current_xact_id();
    v_now bigint := {schema}.clock(p_now);
    v_id bigint := nextval('{schema}.counter');
    v_run_at bigint := coalesce(v_now + p_delay, p_run_at, v_now);
    v_sorted_at bigint := {schema}.sorted_at(v_now);
    v_ordered boolean;
    v_transport boolean;
    v_stage smallint;
BEGIN
    SELECT ordered, transport INTO v_ordered, v_transport FROM {schema}.queues WHERE name = p_queue;
    IF v_transport THEN
        IF p_group IS NULL THEN
            RETURN NULL;
        END IF;
        IF {schema}.has_priorities(p_queue, p_priority <> 0) THEN
            p_priority := coalesce({schema}.group_priority(p_queue, p_group), p_priority);
        END IF;
    END IF;
    v_ordered := coalesce(v_ordered AND p_group IS NOT NULL, false);
    v_stage := {schema}.first_stage(v_now, v_sorted_at, v_ordered, p_group, v_run_at, v_now + p_expires);
    INSERT INTO {schema}.jobs (id, group_key, rank, place, turn, stage, early, run_at, enqueued_at, expires_at, due_at,
        visibility, max_attempts, backoff, keep_done, keep_dead, priority, settled_xid, queue_hash, queue, "group",
        name, key, key_until, headers, payload)
    VALUES (v_id, {schema}.group_key(p_queue, p_group), CASE WHEN v_ordered THEN 0 ELSE -p_priority END,
        CASE WHEN v_ordered THEN 0 ELSE v_run_at END, v_id, v_stage, v_run_at < v_now, v_run_at, v_now,
        v_now + p_expires, coalesce(v_sorted_at, {schema}.due_at(v_stage, v_run_at, v_now + p_expires)), p_visibility,
        p_max_attempts, p_backoff, p_keep_done, p_keep_dead, p_priority, {schema}.settled_xid(v_ordered),
        hashtext(p_queue), p_queue, p_group, p_name, p_key, v_now + p_unique_for, p_headers, p_payload);
    IF v_stage = 1 AND v_ordered THEN
        INSERT INTO {schema}.notices (id, queue_hash, queue, groups, ids)
        VALUES (nextval('{schema}.counter'), hashtext(p_queue), p_queue, ARRAY[p_group], ARRAY[v_id]);
    ELSIF v_stage = 1 THEN
        INSERT INTO {schema}.notices (id, queue_hash, queue, "group", low)
        VALUES (nextval('{schema}.counter'), hashtext(p_queue), p_queue, p_group, ARRAY[-p_priority, v_run_at, v_id]);
    END IF;
    RETURN v_id;
END $$;

-- The groups in which no job runs or has the place, as the places of their first jobs in the argument. Without notices,
-- no job waits there either. p_ordered: the first job is the next one; otherwise it is if it is the only one.
CREATE OR REPLACE FUNCTION {schema}.free_groups(p_queue text, p_ordered boolean, p_groups text[]) RETURNS bigint[]
LANGUAGE plpgsql AS $$
DECLARE
    v_ahead_from bigint;
    v_notices_from bigint;
BEGIN
    SELECT ahead_from, notices_from INTO v_ahead_from, v_notices_from FROM {schema}.fronts WHERE queue = p_queue;
    RETURN ARRAY(SELECT at
        FROM (SELECT "group", min(at) AS at FROM unnest(p_groups) WITH ORDINALITY AS g ("group", at)
            WHERE "group" IS NOT NULL GROUP BY "group" HAVING p_ordered OR count(*) = 1) g
        WHERE (SELECT id FROM {schema}.notices WHERE queue_hash = hashtext(p_queue)
                AND id >= coalesce(v_notices_from, 0) AND queue = p_queue ORDER BY queue_hash, id LIMIT 1) IS NULL
            AND (SELECT id FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, p_queue, g."group")
                AND moved >= coalesce(v_ahead_from, 0) ORDER BY group_key DESC, moved DESC LIMIT 1) IS NULL
            AND (NOT p_ordered OR NOT EXISTS (SELECT FROM {schema}.heads h
                WHERE h.group_key = {schema}.group_key(p_queue, g."group") AND queue = p_queue
                    AND h."group" = g."group")));
END $$;

-- Store jobs without keys and return their ids, or null if the queue is a transport and one of them has no group. Each
-- argument has an element for each job; it may be null if no job has a value. p_stamps: the distinct stamps, five
-- numbers each. p_stamp_of: the number of each job's stamp, from 0; null if all have the first. p_short: the
-- transaction ends with this call, so it may take the lock of fill_places, and put jobs of new groups into the line.
-- p_batch: their batch.
CREATE OR REPLACE FUNCTION {schema}.enqueue_many(
    p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[],
    p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[],
    p_short boolean, p_batch bigint DEFAULT NULL
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    v_transaction xid8 := pg_current_xact_id();
    v_now bigint := {schema}.clock(p_now);
    v_hash integer := hashtext(p_queue);
    v_ids bigint[] := ARRAY(SELECT nextval('{schema}.counter') FROM generate_series(1, cardinality(p_payloads)));
    v_witness bigint := CASE WHEN p_batch IS NOT NULL THEN v_ids[cardinality(v_ids)] END;
    v_sorted_at bigint := {schema}.sorted_at(v_now);
    v_ordered boolean;
    v_transport boolean;
    v_at bigint;
    v_first boolean[];
    v_arrived bigint[];
BEGIN
    SELECT ordered, transport INTO v_ordered, v_transport FROM {schema}.queues WHERE name = p_queue;
    v_ordered := coalesce(v_ordered, false);
    IF v_transport THEN
        IF p_groups IS NULL OR array_position(p_groups, NULL) > 0 THEN
            RETURN NULL;
        END IF;
        IF {schema}.has_priorities(p_queue, coalesce(0 <> ANY (p_priorities), false)) THEN
            p_priorities := ARRAY(SELECT first_value(coalesce(g.priority, u.priority, 0)) OVER (PARTITION BY u.name
                ORDER BY u.at)
                FROM unnest(p_groups, p_priorities) WITH ORDINALITY AS u (name, priority, at) JOIN (
                    SELECT name, {schema}.group_priority(p_queue, name) AS priority
                        FROM (SELECT DISTINCT unnest(p_groups) AS name) names) g
                    ON g.name = u.name
                ORDER BY u.at);
        END IF;
    END IF;
    -- If the first group is not new, the others are probably not, either.
    IF p_short AND v_sorted_at IS NULL AND {schema}.free_groups(p_queue, v_ordered, p_groups[: 1]) <> '{}'
            AND pg_try_advisory_xact_lock({schema}.lock_of(p_queue)) THEN
        v_first := array_fill(false, ARRAY[cardinality(p_groups)]);
        FOREACH v_at IN ARRAY {schema}.free_groups(p_queue, v_ordered, p_groups) LOOP
            v_first[v_at] := true;
        END LOOP;
    END IF;
    WITH stored AS (
        INSERT INTO {schema}.jobs (id, group_key, rank, place, turn, moved, low, stage, early, run_at, enqueued_at,
            expires_at, due_at, visibility, max_attempts, backoff, keep_done, keep_dead, priority, settled_xid,
            queue_hash, queue, "group", name, headers, payload, batch, is_witness)
        SELECT id, {schema}.group_key(p_queue, "group"), CASE WHEN ordered AND NOT first THEN 0 ELSE -priority END,
            CASE WHEN NOT first THEN place WHEN v_transport THEN 0 ELSE greatest(run_at, v_now) END, id,
            CASE WHEN first THEN id END,
            CASE WHEN first THEN ARRAY[CASE WHEN ordered THEN 0 ELSE -priority END, place, id] END,
            stage, run_at < v_now AND NOT first, run_at, v_now, expires_at,
            coalesce(v_sorted_at, {schema}.due_at(stage, run_at, expires_at)),
            p_stamps[stamp + 1], p_stamps[stamp + 2], p_stamps[stamp + 3], p_stamps[stamp + 4], p_stamps[stamp + 5],
            priority, {schema}.settled_xid(ordered), v_hash, p_queue, "group", name, headers, payload,
            p_batch, id = v_witness
        FROM (SELECT *, CASE WHEN ordered THEN 0 ELSE run_at END AS place,
                CASE WHEN NOT first THEN first_stage WHEN run_at > v_now THEN 6 ELSE 4 END AS stage
            FROM (SELECT *, coalesce(is_first AND first_stage = 1, false) AS first FROM (
                SELECT *, {schema}.first_stage(v_now, v_sorted_at, ordered, "group", run_at, expires_at) AS first_stage
                FROM (SELECT id, payload, coalesce(stamp, 0) * 5 AS stamp, "group", name,
                        coalesce(v_now + delay, run_at, v_now) AS run_at,
                        coalesce(priority, 0) AS priority, v_now + expires AS expires_at, headers,
                        v_ordered AND "group" IS NOT NULL AS ordered, is_first
                    FROM unnest(v_ids, p_payloads, p_stamp_of, p_groups, p_names, p_delays, p_run_ats, p_priorities,
                        p_expires, p_headers, v_first) AS u (id, payload, stamp, "group", name, delay, run_at, priority,
                            expires, headers, is_first)) u) u) u) u
        RETURNING "group", stage, rank, place, turn),
    noted AS (INSERT INTO {schema}.notices (id, queue_hash, queue, "group", low)
        SELECT nextval('{schema}.counter'), v_hash, p_queue, "group", min(ARRAY[rank, place, turn])
        FROM stored WHERE stage = 1 AND NOT v_ordered GROUP BY "group")
    SELECT array_agg("group"), array_agg(turn) INTO p_groups, v_arrived FROM stored WHERE stage = 1 AND v_ordered;
    IF v_arrived IS NOT NULL THEN
        INSERT INTO {schema}.notices (id, queue_hash, queue, groups, ids)
        SELECT nextval('{schema}.counter'), v_hash, p_queue, array_agg("group"), array_agg(id)
        FROM unnest(p_groups, v_arrived) AS arrived ("group", id) GROUP BY id / 100;
    END IF;
    RETURN v_ids;
END $$;

-- Like enqueue_many, for jobs of which some have keys. For a key that is taken, return minus the id of the job that has
-- it. If a job is refused because another one has its key, nothing is stored, and o_holder is the id of the other one.
CREATE OR REPLACE FUNCTION {schema}.enqueue_with_keys(
    p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[],
    p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[],
    p_keys text[], p_unique_fors bigint[], p_on_conflict text[], OUT o_ids bigint[], OUT o_holder bigint, OUT o_key text
) LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
    v_stamp bigint;
BEGIN
    -- All calls lock keys in the same order, so that they do not wait for each other in a circle.
    PERFORM {schema}.lock_key(p_now, p_queue, key)
        FROM (SELECT DISTINCT key FROM unnest(p_keys) AS k (key) WHERE key IS NOT NULL ORDER BY key) k;
    FOR i IN 1 .. cardinality(p_payloads) LOOP
        v_id := {schema}.lock_key(p_now, p_queue, p_keys[i]);
        IF v_id IS NULL THEN
            v_stamp := coalesce(p_stamp_of[i], 0) * 5;
            v_id := {schema}.enqueue(p_now, p_queue, p_payloads[i], p_stamps[v_stamp + 1], p_stamps[v_stamp + 2],
                p_stamps[v_stamp + 3],
                p_stamps[v_stamp + 4], p_stamps[v_stamp + 5], p_groups[i], p_names[i], p_delays[i], p_run_ats[i],
                coalesce(p_priorities[i], 0), p_expires[i], p_keys[i], p_unique_fors[i], p_headers[i]);
            UPDATE {schema}.keys SET job_id = v_id, until = coalesce({schema}.clock(p_now) + p_unique_fors[i], 0)
            WHERE queue = p_queue AND key = p_keys[i] AND v_id IS NOT NULL;
        ELSIF p_on_conflict[i] = 'raise' OR p_on_conflict[i] = 'replace'
                AND ((SELECT name FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = v_id)
                        IS DISTINCT FROM p_names[i]
                    OR NOT {schema}.replace_job(p_now, p_queue, v_id, p_payloads[i], p_delays[i], p_run_ats[i])) THEN
            o_holder := v_id;
            o_key := p_keys[i];
        ELSE
            v_id := -v_id;
        END IF;
        IF v_id IS NULL OR o_holder IS NOT NULL THEN
            RAISE EXCEPTION SQLSTATE 'RT001';
        END IF;
        o_ids := o_ids || v_id;
    END LOOP;
EXCEPTION WHEN SQLSTATE 'RT001' THEN
    -- This undoes the statements of the whole block.
    o_ids := NULL;
END $$;
