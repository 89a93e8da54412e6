-- What operators see (section W).

-- Store a worker's sign of life and add its counts; see rota.records.WorkerReport. Return the backlogs that it was the
-- first to count in this minute. Several workers may write the same
-- minute at once, so all of them take their locks in the same order, and none while it counts.
CREATE OR REPLACE FUNCTION {schema}.report(
    p_now bigint, p_worker text, p_about text, p_queues text[], p_tally_queues text[], p_names text[],
    p_done bigint[], p_failed bigint[], p_retried bigint[], p_durations bigint[]
) RETURNS SETOF {schema}.backlogs LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_minute bigint := v_now / {MINUTE} * {MINUTE};
    v_queues text[] := ARRAY(SELECT q FROM unnest(p_queues) q WHERE NOT EXISTS (SELECT FROM {schema}.backlogs
        WHERE at = v_minute AND queue = q) ORDER BY q COLLATE "C");
    v_ready bigint[] := ARRAY(SELECT {schema}.count_ready(v_now, q, {COUNT_LIMIT})
        FROM unnest(v_queues) WITH ORDINALITY AS n (q, i) ORDER BY i);
    v_before bigint := v_now - {REPORT_RETENTION};
BEGIN
    RETURN QUERY INSERT INTO {schema}.backlogs SELECT v_minute, ready, q FROM unnest(v_queues, v_ready) AS n (q, ready)
    ON CONFLICT DO NOTHING RETURNING *;
    INSERT INTO {schema}.tallies AS t (at, done, failed, retried, duration, queue, name)
        SELECT v_minute, done, failed, retried, duration, queue, name
        FROM unnest(p_done, p_failed, p_retried, p_durations, p_tally_queues, p_names)
            AS new (done, failed, retried, duration, queue, name)
        ORDER BY queue COLLATE "C", name COLLATE "C"
    ON CONFLICT (at, queue, name) DO UPDATE SET done = t.done + excluded.done, failed = t.failed + excluded.failed,
        retried = t.retried + excluded.retried, duration = t.duration + excluded.duration;
    IF p_about IS NULL THEN
        DELETE FROM {schema}.workers WHERE id = p_worker;
    ELSE
        INSERT INTO {schema}.workers VALUES (v_now, v_now, p_worker, p_about)
        ON CONFLICT (id) DO UPDATE SET seen_at = excluded.seen_at, about = excluded.about;
    END IF;
    DELETE FROM {schema}.workers WHERE id IN
        (SELECT id FROM {schema}.workers WHERE seen_at < v_before FOR UPDATE SKIP LOCKED);
    DELETE FROM {schema}.tallies WHERE (at, queue, name) IN
        (SELECT at, queue, name FROM {schema}.tallies WHERE at < v_before FOR UPDATE SKIP LOCKED);
    DELETE FROM {schema}.backlogs WHERE (at, queue) IN
        (SELECT at, queue FROM {schema}.backlogs WHERE at < v_before FOR UPDATE SKIP LOCKED);
END $$;

CREATE OR REPLACE FUNCTION {schema}.log_action(
    p_now bigint, p_who text, p_command text, p_queue text, p_outcome text, p_ids text
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
BEGIN
    INSERT INTO {schema}.actions (at, who, command, queue, outcome, ids)
    VALUES ({schema}.clock(p_now), p_who, p_command, p_queue, p_outcome, p_ids) RETURNING id INTO v_id;
    DELETE FROM {schema}.actions WHERE id IN
        (SELECT id FROM {schema}.actions WHERE id <= v_id - {MAX_AUDIT_ENTRIES} FOR UPDATE SKIP LOCKED);
END $$;

-- How each queue is doing: the fields of rota.records.OverviewRow. Running jobs are among the first ones
-- whose state changes by itself, unless very many others are.
CREATE OR REPLACE FUNCTION {schema}.overview(p_now bigint, p_limit bigint) RETURNS TABLE (name text,
    ready bigint, running bigint, oldest_ready_at bigint, has_dead boolean, has_paused_groups boolean, since bigint,
    until bigint, reason text)
LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    v_hash integer;
    v_name text;
BEGIN
    FOR v_name IN SELECT n FROM {schema}.queue_names() n ORDER BY n COLLATE "C" LOOP
        v_hash := hashtext(v_name);
        RETURN QUERY SELECT v_name, {schema}.count_ready(p_now, v_name, p_limit),
            (SELECT count(*) FROM (SELECT worker_id FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = v_hash
                AND queue = v_name ORDER BY queue_hash, due_at LIMIT p_limit) due WHERE worker_id IS NOT NULL),
            {schema}.oldest_ready(p_now, v_name),
            (SELECT true FROM {schema}.ended_jobs WHERE queue_hash = v_hash AND state = 'dead' AND queue = v_name
                ORDER BY queue_hash, state, id LIMIT 1) IS NOT NULL,
            EXISTS (SELECT FROM {schema}.suspensions s WHERE s.queue = v_name AND s."group" > ''
                AND coalesce(s.until > p_now, true)), s.since, s.until, s.reason
        FROM (VALUES (1)) one LEFT JOIN {schema}.suspensions s ON s.queue = v_name AND s."group" = ''
            AND coalesce(s.until > p_now, true);
    END LOOP;
END $$;

-- Jobs by id or key and groups by name, in all queues: the fields of rota.records.SearchRow.
CREATE OR REPLACE FUNCTION {schema}.search(p_now bigint, p_text text, p_id bigint)
RETURNS TABLE (name text, job bigint) LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_hash integer;
    v_name text;
BEGIN
    FOR v_name IN SELECT n FROM {schema}.queue_names() n ORDER BY n COLLATE "C" LOOP
        v_hash := hashtext(v_name);
        RETURN QUERY SELECT v_name, i.id FROM (SELECT p_id UNION SELECT {schema}.find_key(v_now, v_name, p_text)) i (id)
        WHERE EXISTS (SELECT FROM {schema}.jobs j WHERE queue_hash = v_hash AND j.id = i.id AND queue = v_name)
            OR EXISTS (SELECT FROM {schema}.ended_jobs e WHERE queue_hash = v_hash AND e.id = i.id AND queue = v_name)
        ORDER BY i.id;
        IF EXISTS (SELECT FROM {schema}.jobs_of_group(v_name, p_text, 1))
            OR EXISTS (SELECT FROM {schema}.ended_jobs WHERE cause IS NOT NULL AND queue_hash = v_hash
                AND queue = v_name AND "group" = p_text)
            OR {schema}.is_paused(v_now, v_name, p_text)
        THEN
            RETURN QUERY SELECT v_name, NULL::bigint;
        END IF;
    END LOOP;
END $$;
