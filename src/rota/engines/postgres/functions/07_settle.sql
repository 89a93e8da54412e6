-- Settle (Q6, Q7, Q9). The clock is read under the locks, which all functions take in the order of the ids.

-- The newest claim in a group.
CREATE OR REPLACE FUNCTION {schema}.newest_claim(p_queue text, p_group text) RETURNS bigint LANGUAGE sql STABLE AS $$
    SELECT (greatest(
        (SELECT last_claims FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, p_queue, p_group)
            ORDER BY group_key DESC, stage DESC, token DESC LIMIT 1),
        (SELECT greatest(h.last_claims, CASE WHEN running THEN ARRAY[j.token] END) FROM {schema}.heads h
            JOIN {schema}.jobs j ON j.queue_hash = hashtext(p_queue) AND j.id = h.id
            WHERE h.group_key = {schema}.group_key(p_queue, p_group) AND h.queue = p_queue AND h."group" = p_group),
        (SELECT max(last_claims) FROM {schema}.notices
            WHERE queue_hash = hashtext(p_queue) AND queue = p_queue AND "group" = p_group)))[1]
$$;

-- Whether a claim may settle its job (Q6). In a transport, a lapsed claim may, until the next claim in its group,
-- unless the message has expired (T3).
CREATE OR REPLACE FUNCTION {schema}.is_valid(j {schema}.jobs, p_now bigint, p_transport boolean) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT j.worker_id IS NOT NULL AND (j.running AND j.claim_expires_at >= p_now
        OR p_transport AND coalesce(j.expires_at > p_now, true) AND j.token = {schema}.newest_claim(j.queue, j."group"))
$$;

-- The list of the last five failures with a new one; rota.rules.add_failure does the same.
CREATE OR REPLACE FUNCTION {schema}.add_failure(j {schema}.jobs, p_now bigint, p_error text) RETURNS text
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    v_failures jsonb := coalesce(j.failures, '[]')::jsonb || jsonb_build_object('at', p_now, 'worker_id', j.worker_id,
        'duration', p_now - j.claimed_at, 'error', coalesce(p_error, {FAILED}));
BEGIN
    RETURN CASE WHEN jsonb_array_length(v_failures) > {MAX_FAILURES} THEN v_failures - 0 ELSE v_failures END;
END $$;

-- Ack claims, and return which of them were valid, or null if all were. The valid ones whose jobs are not kept and are
-- no witnesses of batches have a short way; settle does the others. The short way wakes no calls, because looking for
-- them would take a fifth of the time: they wait for results, which are kept, or watch the progress. The clock is read
-- again after the statement has waited for a lock.
CREATE OR REPLACE FUNCTION {schema}.ack(
    p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_results text[]
) RETURNS boolean[] LANGUAGE plpgsql AS $$
DECLARE
    v_acked bigint[];
    v_left bigint[];
    v_settled boolean[];
    v_valid boolean[];
    v_free {schema}.notices[];
BEGIN
    WITH acked AS (
        DELETE FROM {schema}.jobs j USING (SELECT job.ctid, token, at
            FROM (SELECT * FROM unnest(p_ids, p_tokens) WITH ORDINALITY AS c (id, token, at) ORDER BY id) c
                CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = c.id
                    OFFSET 0) job) c
        WHERE j.ctid = c.ctid AND j.token = c.token AND queue = p_queue AND running AND worker_id IS NOT NULL
            AND claim_expires_at >= {schema}.clock(p_now) AND keep_done = 0 AND progress IS NULL
            AND is_witness IS NOT TRUE
        -- All jobs that pass_on sees came before the end of these.
        RETURNING at, CASE WHEN "group" IS NOT NULL THEN {schema}.left_by(9223372036854775807, j) END AS free)
    SELECT array_agg(at), array_agg(free) FILTER (WHERE (free).id IS NOT NULL) INTO v_acked, v_free FROM acked;
    IF v_free IS NOT NULL THEN
        PERFORM {schema}.pass_on({schema}.clock(p_now), v_free);
    END IF;
    IF cardinality(v_acked) = cardinality(p_ids) THEN
        RETURN NULL;
    END IF;
    v_left := ARRAY(SELECT at FROM generate_subscripts(p_ids, 1) AS a (at) WHERE at NOT IN (SELECT unnest(v_acked))
        ORDER BY at);
    v_settled := {schema}.settle(p_now, p_queue, ARRAY(SELECT p_ids[at] FROM unnest(v_left) AS l (at)),
        ARRAY(SELECT p_tokens[at] FROM unnest(v_left) AS l (at)), NULL, NULL, NULL, NULL,
        ARRAY(SELECT p_results[at] FROM unnest(v_left) AS l (at)), false);
    v_valid := array_fill(true, ARRAY[cardinality(p_ids)]);
    FOR i IN 1 .. cardinality(v_left) LOOP
        v_valid[v_left[i]] := v_settled[i];
    END LOOP;
    RETURN v_valid;
END $$;

-- The same for one claim. Return whether it was acked.
CREATE OR REPLACE FUNCTION {schema}.ack_one(p_now bigint, p_queue text, p_id bigint, p_token bigint) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    v_group text;
    v_low bigint[];
    v_last_claims bigint[];
    v_has_head boolean;
    v_transport boolean;
    v_horizon bigint;
BEGIN
    DELETE FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = p_id AND token = p_token
        AND queue = p_queue AND running AND worker_id IS NOT NULL AND claim_expires_at >= {schema}.clock(p_now)
        AND keep_done = 0 AND progress IS NULL AND is_witness IS NOT TRUE
    RETURNING "group", low, CASE WHEN stage = 1 THEN ARRAY[token, claimed_at, priority] ELSE last_claims END, stage = 1
    INTO v_group, v_low, v_last_claims, v_has_head;
    IF v_group IS NULL THEN
        RETURN FOUND;
    END IF;
    -- Like pass_on, for one group.
    SELECT transport, CASE WHEN transport THEN horizon_number ELSE horizon_at END INTO v_transport, v_horizon
    FROM {schema}.queues LEFT JOIN {schema}.fronts ON queue = name
    WHERE name = p_queue AND ordered AND current_setting('transaction_isolation') = 'read committed';
    IF v_has_head AND v_transport IS NOT NULL THEN
        SELECT low, last_claims INTO v_low, v_last_claims FROM unnest({schema}.take_heads(v_transport, ARRAY[ROW(0,
            hashtext(p_queue), p_queue, v_group, NULL, v_last_claims, NULL, NULL)::{schema}.notices]));
    END IF;
    IF v_transport IS NOT NULL AND {schema}.give_place({schema}.clock(p_now), v_transport, v_horizon, p_queue, v_group,
            v_low, v_last_claims) THEN
        RETURN true;
    END IF;
    -- A condition with a query takes as long as a statement.
    IF v_transport IS NULL OR (SELECT id FROM {schema}.jobs
            WHERE stage = 1 AND {schema}.is_in_group(jobs, p_queue, v_group)
                AND (rank, place, turn) >= (v_low[1]::integer, v_low[2], v_low[3]) LIMIT 1) IS NOT NULL THEN
        INSERT INTO {schema}.notices VALUES (nextval('{schema}.counter'), hashtext(p_queue), p_queue, v_group, v_low,
            v_last_claims);
    END IF;
    RETURN true;
END $$;

-- A parked job holds up its group (T4). If its claim had lapsed (T3), another job may have got the place meanwhile.
CREATE OR REPLACE FUNCTION {schema}.take_place_back(p_queue text, p_id bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
    v_next {schema}.jobs;
    v_group text := (SELECT "group" FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_id);
    v_free {schema}.notices;
BEGIN
    PERFORM {schema}.lock_jobs(p_queue, ARRAY(SELECT id FROM {schema}.heads
        WHERE group_key = {schema}.group_key(p_queue, v_group) AND queue = p_queue AND "group" = v_group));
    SELECT * INTO v_free FROM unnest({schema}.take_heads(true, ARRAY(
        SELECT ROW(0, v_hash, p_queue, v_group, NULL, ARRAY[token, claimed_at, priority], NULL, NULL)::{schema}.notices
        FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_id)));
    IF v_free.low IS NOT NULL THEN
        -- There was a row in heads.
        UPDATE {schema}.jobs SET last_claims = v_free.last_claims, low = least(v_free.low, ARRAY[0, 0, p_id])
        WHERE queue_hash = v_hash AND id = p_id;
        RETURN;
    END IF;
    SELECT * INTO v_next FROM {schema}.jobs WHERE stage >= 4 AND NOT running
        AND {schema}.is_in_group(jobs, p_queue, v_group) FOR NO KEY UPDATE;
    IF FOUND THEN
        UPDATE {schema}.jobs SET stage = 1, due_at = expires_at, rank = 0, place = 0, turn = id, last_claims = NULL,
            low = NULL
        WHERE queue_hash = v_hash AND id = v_next.id;
        UPDATE {schema}.jobs SET last_claims = v_next.last_claims, low = least(v_next.low, ARRAY[0, 0, v_next.id])
        WHERE queue_hash = v_hash AND id = p_id;
    END IF;
END $$;

-- Return which of the claims were valid. If p_strict and one of them is not, nothing changes (X3).
-- p_outcomes null: all acks.
CREATE OR REPLACE FUNCTION {schema}.settle(
    p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_outcomes text[], p_delays bigint[],
    p_errors text[], p_causes text[], p_results text[], p_strict boolean
) RETURNS boolean[] LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
    v_transport boolean := coalesce((SELECT transport FROM {schema}.queues WHERE name = p_queue), false);
    v_now bigint;
    -- The places of the valid claims in the arguments. If a claim is given twice, the first one counts.
    v_valid bigint[];
    v_ids bigint[];
    v_texts text[];
    v_run_ats bigint[];
    v_free {schema}.notices[];
BEGIN
    IF p_strict THEN
        PERFORM {schema}.note_caller();
    END IF;
    p_outcomes := coalesce(p_outcomes, array_fill('ack'::text, ARRAY[cardinality(p_ids)]));
    PERFORM {schema}.lock_jobs(p_queue, p_ids);
    v_now := {schema}.clock(p_now);
    v_valid := ARRAY(SELECT min(s.at) FROM unnest(p_ids, p_tokens) WITH ORDINALITY AS s (id, token, at)
            CROSS JOIN LATERAL (SELECT j FROM {schema}.jobs j WHERE queue_hash = v_hash AND j.id = s.id
                AND j.token = s.token
                AND queue = p_queue OFFSET 0) found
        WHERE {schema}.is_valid(found.j, v_now, v_transport) GROUP BY s.id);
    IF p_strict AND cardinality(v_valid) < cardinality(p_ids) THEN
        RETURN ARRAY[false];
    END IF;

    SELECT array_agg(j.id), array_agg(p_results[at]) INTO v_ids, v_texts FROM unnest(v_valid) AS s (at)
        CROSS JOIN LATERAL (SELECT * FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_ids[at] OFFSET 0) j
    WHERE p_outcomes[at] = 'ack' AND keep_done > 0;
    IF v_ids IS NOT NULL THEN
        PERFORM {schema}.end_jobs(v_now, p_queue, v_ids, 'done', NULL, v_texts);
    END IF;
    v_ids := ARRAY(SELECT p_ids[at] FROM unnest(v_valid) AS s (at) WHERE p_outcomes[at] = 'ack');
    IF v_ids <> '{}' THEN
        v_free := {schema}.places_of(p_queue, v_ids);
        PERFORM {schema}.remove_jobs(v_now, p_queue, v_ids);
        PERFORM {schema}.pass_on(v_now, v_free);
    END IF;

    UPDATE {schema}.jobs j
        SET last_error = coalesce(p_errors[at], last_error), cause = coalesce(p_causes[at], cause),
            failures = {schema}.add_failure(j, v_now, p_errors[at])
    FROM (SELECT at, t.ctid FROM unnest(v_valid) AS s (at)
        CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_ids[at] OFFSET 0) t
        WHERE p_outcomes[at] IN ('retry', 'fail')) s WHERE j.ctid = s.ctid;
    SELECT array_agg(id ORDER BY at), array_agg(CASE p_outcomes[at] WHEN 'fail' THEN {FAILED} ELSE {MAX_ATTEMPTS} END
        ORDER BY at)
    INTO v_ids, v_texts FROM unnest(v_valid) AS s (at)
        CROSS JOIN LATERAL (SELECT * FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_ids[at] OFFSET 0) j
    WHERE p_outcomes[at] = 'fail' OR p_outcomes[at] = 'retry' AND attempts >= max_attempts;
    IF v_ids IS NOT NULL THEN
        PERFORM {schema}.bury(v_now, p_queue, v_ids, v_texts);
    END IF;

    -- A transport parks the group with its job (T4).
    UPDATE {schema}.jobs j SET worker_id = NULL, attempts = attempts - (p_outcomes[at] = 'release')::integer,
        releases = releases + (p_outcomes[at] = 'release')::integer,
        run_at = CASE WHEN v_transport AND p_delays[at] > 0 THEN v_now + p_delays[at] ELSE run_at END,
        claim_expires_at = CASE WHEN v_transport AND p_delays[at] > 0 THEN v_now + p_delays[at]
            ELSE claim_expires_at END,
        due_at = CASE WHEN v_transport AND p_delays[at] > 0 THEN v_now + p_delays[at] + 1 ELSE due_at END,
        stage = CASE WHEN v_transport AND p_delays[at] > 0 THEN 4 ELSE stage END,
        moved = CASE WHEN v_transport AND p_delays[at] > 0 THEN nextval('{schema}.counter') ELSE moved END,
        running = running OR coalesce(v_transport AND p_delays[at] > 0, false)
    FROM (SELECT at, t.ctid FROM unnest(v_valid) AS s (at)
        CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_ids[at] OFFSET 0) t
        WHERE p_outcomes[at] IN ('retry', 'release')) s WHERE j.ctid = s.ctid;
    IF v_transport THEN
        PERFORM {schema}.take_place_back(p_queue, p_ids[at]) FROM unnest(v_valid) AS s (at)
        WHERE p_outcomes[at] IN ('retry', 'release') AND p_delays[at] > 0;
    END IF;
    SELECT array_agg(id), array_agg(v_now + p_delays[at]) INTO v_ids, v_run_ats FROM unnest(v_valid) AS s (at)
        CROSS JOIN LATERAL (SELECT * FROM {schema}.jobs WHERE queue_hash = v_hash AND id = p_ids[at] OFFSET 0) j
    WHERE p_outcomes[at] IN ('retry', 'release') AND NOT coalesce(v_transport AND p_delays[at] > 0, false);
    IF v_ids IS NOT NULL THEN
        PERFORM {schema}.put_back(v_now, p_queue, v_ids, v_run_ats);
    END IF;
    PERFORM {schema}.wake_callers(p_ids);
    RETURN ARRAY(SELECT at IN (SELECT unnest(v_valid))
        FROM generate_subscripts(p_ids, 1) AS s (at) ORDER BY at);
END $$;

-- The same for jobs that also pause their group or the queue for their delay (R4). p_pauses: the group, '' for the
-- queue, or null for jobs that do not.
CREATE OR REPLACE FUNCTION {schema}.settle_and_pause(
    p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_outcomes text[], p_delays bigint[],
    p_errors text[], p_causes text[], p_results text[], p_strict boolean, p_pauses text[]
) RETURNS boolean[] LANGUAGE plpgsql AS $$
DECLARE
    v_valid boolean[] := {schema}.settle(p_now, p_queue, p_ids, p_tokens, p_outcomes, p_delays, p_errors, p_causes,
        p_results, p_strict);
    v_now bigint := {schema}.clock(p_now);
BEGIN
    INSERT INTO {schema}.suspensions AS s
    SELECT DISTINCT ON (p_pauses[at]) p_queue, p_pauses[at], v_now, v_now + p_delays[at],
        replace({PAUSED}, '{}', p_ids[at]::text)
    FROM generate_subscripts(p_ids, 1) AS a (at)
    WHERE p_pauses[at] IS NOT NULL AND p_delays[at] > 0 AND coalesce(v_valid[at], true)
        AND NOT (p_strict AND v_valid = ARRAY[false])
    ORDER BY p_pauses[at], p_delays[at] DESC
    ON CONFLICT (queue, "group") DO UPDATE SET until = excluded.until, reason = excluded.reason,
        since = CASE WHEN s.until > v_now THEN s.since ELSE v_now END
    WHERE s.until < excluded.until;
    RETURN v_valid;
END $$;

-- Ack jobs that this worker has claimed, without their tokens (Q9), and return how many. If p_strict and one of them
-- has no valid claim, nothing changes.
CREATE OR REPLACE FUNCTION {schema}.ack_ids(p_now bigint, p_queue text, p_ids bigint[], p_worker_id text,
    p_strict boolean)
RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
    v_now bigint;
    v_ids bigint[];
    v_tokens bigint[];
BEGIN
    IF p_strict THEN
        PERFORM {schema}.note_caller();
    END IF;
    PERFORM {schema}.lock_jobs(p_queue, p_ids);
    v_now := {schema}.clock(p_now);
    SELECT array_agg(id), array_agg(token) INTO v_ids, v_tokens FROM {schema}.jobs
    WHERE ctid = ANY ({schema}.rows_of(p_queue, p_ids)) AND queue = p_queue AND worker_id = p_worker_id
        AND running AND claim_expires_at >= v_now;
    IF v_ids IS NULL OR p_strict AND cardinality(v_ids) < cardinality(p_ids) THEN
        RETURN 0;
    END IF;
    PERFORM {schema}.settle(v_now, p_queue, v_ids, v_tokens, NULL, NULL, NULL, NULL, NULL, false);
    RETURN cardinality(v_ids);
END $$;

-- Renew claims, each for its own time, and return the deadlines, or null for a claim that is lost. If an open
-- transaction has locked a job, its claim keeps its deadline (Q7). p_progress: what to store of each job, or null.
CREATE OR REPLACE FUNCTION {schema}.heartbeat(
    p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_extends bigint[], p_progress text[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
    -- No lock is waited for, so the time may be read first.
    v_now bigint := {schema}.clock(p_now);
BEGIN
    UPDATE {schema}.jobs j SET claim_expires_at = v_now + h.extend,
        due_at = CASE WHEN due_at IS NOT NULL OR h.extend < 300000 THEN v_now + h.extend + 1 END,
        progress = coalesce(h.progress, j.progress)
    FROM (SELECT t.ctid, extend, progress
        FROM unnest(p_ids, p_tokens, p_extends, p_progress) AS h (id, token, extend, progress)
        CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE queue_hash = v_hash AND id = h.id AND token = h.token
            AND queue = p_queue AND worker_id IS NOT NULL AND running AND claim_expires_at >= v_now
            FOR UPDATE SKIP LOCKED) t) h
    WHERE j.ctid = h.ctid;
    IF p_progress IS NOT NULL THEN
        PERFORM {schema}.wake_callers(p_ids);
    END IF;
    -- A lapsed claim keeps its deadline while an open transaction has locked the job, because it may be settled.
    RETURN ARRAY(SELECT (SELECT claim_expires_at FROM {schema}.jobs j WHERE queue_hash = v_hash AND j.id = h.id
        AND j.token = h.token AND queue = p_queue AND worker_id IS NOT NULL AND running
        AND (claim_expires_at >= v_now OR NOT EXISTS (
            SELECT 1 FROM (SELECT 1 FROM {schema}.jobs l WHERE l.ctid = j.ctid FOR UPDATE SKIP LOCKED) free)))
        FROM unnest(p_ids, p_tokens) WITH ORDINALITY AS h (id, token, at) ORDER BY at);
END $$;
