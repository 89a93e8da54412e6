-- Worker reports, metrics and the audit log.

-- The current interval of each resolution, and the oldest one to keep.
CREATE OR REPLACE FUNCTION _metric_intervals(p_now bigint) RETURNS TABLE (resolution text, at bigint, keep_from bigint)
LANGUAGE sql IMMUTABLE AS $$
    VALUES ('minute', p_now - p_now % {MINUTE}, p_now - {MINUTE_RETENTION}),
        ('hour', p_now - p_now % {HOUR}, p_now - {HOUR_RETENTION}),
        ('day', p_now - p_now % {DAY}, p_now - {DAY_RETENTION})
$$;

CREATE OR REPLACE FUNCTION _merge_histograms(p_left jsonb, p_right jsonb) RETURNS jsonb LANGUAGE sql STABLE AS $$
    SELECT p_left || coalesce(jsonb_object_agg(key, value::bigint + coalesce((p_left -> key)::bigint, 0)), '{}')
    FROM jsonb_each(p_right)
$$;

-- Stores a worker's report, and returns the ready counts that it was the first to sample in this minute. Workers update
-- the same rows, so they lock them in the same order, and only after counting.
CREATE OR REPLACE FUNCTION report(p_now bigint, p_worker text, p_about text, p_queues json, p_metrics json)
RETURNS SETOF ready_samples LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := clock(p_now);
    v_minute bigint := v_now - v_now % {MINUTE};
    v_interval pg_catalog.record;
    v_samples {schema}.ready_samples[] := ARRAY(
        SELECT ROW('minute', v_minute, name, (_count_ready(v_now, name)).o_ready)::ready_samples
        FROM json_array_elements_text(p_queues) AS name
        WHERE NOT EXISTS (SELECT FROM ready_samples
            WHERE resolution = 'minute' AND at = v_minute AND queue = name OFFSET 0)
        ORDER BY name);
BEGIN
    WITH sampled AS (INSERT INTO ready_samples AS s SELECT * FROM unnest(v_samples) ON CONFLICT DO NOTHING RETURNING s)
    SELECT array_agg(s) INTO v_samples FROM sampled;
    INSERT INTO ready_samples AS s
    SELECT i.resolution, i.at, queue, ready FROM _metric_intervals(v_now) i, unnest(v_samples)
    WHERE i.resolution <> 'minute' ORDER BY i.resolution, queue
    ON CONFLICT (resolution, at, queue) DO UPDATE SET ready = excluded.ready WHERE s.ready < excluded.ready;

    FOR v_interval IN SELECT * FROM _metric_intervals(v_now) LOOP
        INSERT INTO task_metrics AS m
        SELECT v_interval.resolution, v_interval.at, queue, coalesce(name, ''),
            done, failed, retried, duration, histogram
        FROM json_populate_recordset(NULL::task_metrics, p_metrics) ORDER BY queue, name
        ON CONFLICT (resolution, at, queue, name) DO UPDATE
        SET done = m.done + excluded.done, failed = m.failed + excluded.failed, retried = m.retried + excluded.retried,
            duration = m.duration + excluded.duration, histogram = _merge_histograms(m.histogram, excluded.histogram);

        DELETE FROM task_metrics WHERE ctid = ANY (ARRAY(SELECT ctid FROM task_metrics
            WHERE resolution = v_interval.resolution AND at < v_interval.keep_from FOR UPDATE SKIP LOCKED));
        DELETE FROM ready_samples WHERE ctid = ANY (ARRAY(SELECT ctid FROM ready_samples
            WHERE resolution = v_interval.resolution AND at < v_interval.keep_from FOR UPDATE SKIP LOCKED));
    END LOOP;

    IF p_about IS NULL THEN
        DELETE FROM workers WHERE id = p_worker;
    ELSE
        INSERT INTO workers VALUES (p_worker, v_now, v_now, p_about)
        ON CONFLICT (id) DO UPDATE SET seen_at = v_now, about = p_about;
    END IF;
    DELETE FROM workers WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM workers WHERE seen_at < v_now - {REPORT_RETENTION} FOR UPDATE SKIP LOCKED));
    RETURN QUERY SELECT * FROM unnest(v_samples);
END $$;

-- Changes nothing and waits for no lock, but commits like any write. A transaction that has written nothing to the WAL
-- would not wait for a synchronous standby.
CREATE OR REPLACE FUNCTION probe_write() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_id pg_catalog.text := gen_random_uuid();
BEGIN
    INSERT INTO workers VALUES (v_id, 0, 0, '');
    DELETE FROM workers WHERE id = v_id;
    RETURN true;
END $$;

-- The columns of rota.model.rows.OverviewRow.
CREATE OR REPLACE FUNCTION overview(p_now bigint, p_ready_limit bigint)
RETURNS TABLE (
    o_name text, o_ready bigint, o_running bigint, o_oldest_at bigint, o_has_dead boolean, o_has_paused_groups boolean,
    o_pause text, o_retrying bigint
) LANGUAGE plpgsql STABLE AS $$
BEGIN
    FOR o_name IN SELECT queue_names(p_now) LOOP
        SELECT c.* INTO o_ready, o_oldest_at FROM _count_ready(p_now, o_name, p_ready_limit) c;
        o_running := (SELECT count(*) FROM (SELECT FROM _scan_jobs(o_name, '{running}') LIMIT {COUNT_LIMIT}) running);
        o_has_dead := (SELECT cause FROM finished_jobs WHERE queue = o_name AND cause IS NOT NULL
            ORDER BY cause LIMIT 1) IS NOT NULL;
        o_has_paused_groups := EXISTS (
            SELECT FROM pauses WHERE queue = o_name AND "group" > '' AND (until IS NULL OR until > p_now));
        o_pause := _pause_json(p_now, o_name, '');
        o_retrying := _count_retrying(o_name);
        RETURN NEXT;
    END LOOP;
END $$;

-- The jobs with an ID or a unique key, and a row without an ID for each queue that has a group of that name.
CREATE OR REPLACE FUNCTION search_queues(p_now bigint, p_id bigint, p_name text)
RETURNS TABLE (o_queue text, o_id bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT q, hit.id FROM queue_names(p_now) AS q, LATERAL (
        SELECT id FROM get_job(q, p_id) WHERE p_id IS NOT NULL
        UNION ALL
        SELECT id FROM find_key(p_now, q, p_name) AS id WHERE p_name IS NOT NULL AND id IS NOT NULL
        UNION ALL
        SELECT NULL WHERE p_name IS NOT NULL AND (
            EXISTS (SELECT FROM jobs WHERE group_key = _group_key(q, p_name) OFFSET 0)
            OR EXISTS (SELECT FROM finished_jobs WHERE queue = q AND "group" = p_name AND cause IS NOT NULL OFFSET 0)
            OR _pause_json(clock(p_now), q, p_name) IS NOT NULL)) hit;
END $$;

CREATE OR REPLACE FUNCTION log_action(
    p_now bigint, p_who text, p_command text, p_queue text, p_outcome text, p_ids text
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_id bigint;
BEGIN
    INSERT INTO audit_log (at, who, command, queue, outcome, ids)
    VALUES (clock(p_now), p_who, p_command, p_queue, p_outcome, p_ids) RETURNING id INTO v_id;
    DELETE FROM audit_log WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM audit_log WHERE id <= v_id - {MAX_AUDIT_ENTRIES} FOR UPDATE SKIP LOCKED));
END $$;
