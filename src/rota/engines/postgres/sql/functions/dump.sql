-- Offline dump and load. Nothing else uses the store meanwhile.

-- A page of jobs. `last_claims` records when the job's group was last served, which fixes its turn in the round robin.
-- Every live job of the group carries that record, because the group's next job may not have been chosen yet.
CREATE OR REPLACE FUNCTION dump_jobs(p_queue text, p_id bigint, p_limit bigint)
RETURNS TABLE (job all_jobs, parked_until bigint, last_claims text) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    WITH page AS (
        SELECT a, live.stage, live.sort_key, live.group_key
        FROM (SELECT * FROM all_jobs WHERE (queue, id) > (p_queue, p_id) ORDER BY queue, id LIMIT p_limit) a
            LEFT JOIN _job(a.queue, a.id) live ON true
    ), claims AS (
        SELECT jsonb_object_agg(group_key, (_current_group_state(_queue_options(queue), group_key)).last_claims)
            AS by_group
        FROM (SELECT DISTINCT (a).queue, group_key FROM page WHERE group_key IS NOT NULL) g
    )
    SELECT ROW((a).*)::all_jobs, CASE stage WHEN 'parked' THEN _key_time(sort_key) - 1 END,
        (SELECT by_group FROM claims) ->> group_key
    FROM page;
END $$;

-- A page of groups, with the state of their rate limiter if it still matters.
CREATE OR REPLACE FUNCTION dump_group_rates(p_now bigint, p_after text, p_limit bigint)
RETURNS TABLE (o_group_key text, o_queue text, o_group text, o_full_at bigint) LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT g.group_key, g.queue, _group_name(g.group_key), state.rate_full_at
    FROM groups g, _current_group_state(_group_options(_queue_options(g.queue), g.group_key), g.group_key) state
    WHERE g.group_key > p_after AND state.rate_full_at > greatest(clock(p_now) - {MAX_LATENESS}, 0)
    ORDER BY g.group_key LIMIT p_limit;
END $$;

CREATE OR REPLACE FUNCTION load_jobs(p_now bigint, p_jobs json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := clock(p_now);
    v_record pg_catalog.jsonb;
    v_ordered boolean;
    v_live {schema}.jobs[];
    v_finished {schema}.finished_jobs[];
    j {schema}.jobs;
    f {schema}.finished_jobs;
BEGIN
    FOR v_record IN SELECT json_array_elements(p_jobs) LOOP
        IF v_record ->> 'finished_at' IS NOT NULL THEN
            f := jsonb_populate_record(NULL::finished_jobs, v_record);
            f.sort_key := sort_key(0, (v_record ->> 'kept_until')::bigint, f.id);
            f.has_checkpoints := false;
            v_finished := v_finished || f;
            CONTINUE;
        END IF;
        j := jsonb_populate_record(NULL::jobs, v_record);
        j.has_checkpoints := false;
        j.is_sentinel := false;
        j.is_lease_revoked := false;
        j.has_lost_lease := false;
        j.group_key := _group_key(j.queue, j."group");
        IF v_record ->> 'parked_until' IS NOT NULL THEN
            j.stage := 'parked';
            j.sort_key := _lease_key((v_record ->> 'parked_until')::bigint, j.id);
        ELSE
            v_ordered := (_queue_options(j.queue)).ordered;
            j.stage := _waiting_stage(v_now, v_ordered, j."group", j.run_at, j.enqueued_at, j.expires_at);
            j.sort_key := _waiting_key(j.stage, v_ordered, j.priority, j.run_at, j.id);
        END IF;
        v_live := v_live || j;
    END LOOP;
    INSERT INTO jobs SELECT * FROM unnest(v_live);
    INSERT INTO finished_jobs SELECT * FROM unnest(v_finished);
    INSERT INTO dirty_groups (queue, group_key, blocked_from, last_claims, size_change)
    SELECT queue, _group_key(queue, "group"), '-Infinity', last_claims, count(*)
    FROM json_to_recordset(p_jobs) AS job (queue text, "group" text, finished_at bigint, last_claims jsonb)
    WHERE "group" IS NOT NULL AND finished_at IS NULL GROUP BY queue, "group", last_claims;
END $$;

CREATE OR REPLACE FUNCTION load_checkpoints(p_checkpoints json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_job pg_catalog.record;
BEGIN
    FOR v_job IN
        WITH inserted AS (
            INSERT INTO checkpoints SELECT * FROM json_populate_recordset(NULL::checkpoints, p_checkpoints)
            RETURNING queue, job_id
        )
        SELECT DISTINCT queue, job_id FROM inserted
    LOOP
        PERFORM _mark_checkpointed(v_job.queue, v_job.job_id);
        UPDATE jobs j SET sort_key = _group_order(j, (_queue_options(queue)).ordered)
        WHERE queue = v_job.queue AND id = v_job.job_id AND stage = 'blocked' AND _holds_group(queue, id);
        IF NOT EXISTS (SELECT FROM all_jobs WHERE queue = v_job.queue AND id = v_job.job_id) THEN
            INSERT INTO orphans VALUES (v_job.queue, v_job.job_id) ON CONFLICT DO NOTHING;
        END IF;
    END LOOP;
END $$;

-- No group has been refreshed yet, so the groups table is still empty.
CREATE OR REPLACE FUNCTION load_rates(p_now bigint, p_rates json) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE limits SET rate_full_at = full_at,
        rate_debt = CASE WHEN starts_with(key, 'shared:') THEN greatest(full_at - clock(p_now), 0) ELSE 0 END
    FROM json_to_recordset(p_rates) AS rate (limit_key text, full_at bigint) WHERE key = limit_key;
    WITH inserted AS (
        INSERT INTO groups (group_key, version, queue, rate_full_at)
        SELECT _group_key(queue, name), nextval('version_sequence'), queue, full_at
        FROM json_to_recordset(p_rates) AS rate (queue text, name text, full_at bigint) WHERE queue <> '' AND name <> ''
        RETURNING queue, group_key
    )
    INSERT INTO dirty_groups (queue, group_key) SELECT * FROM inserted;
END $$;

-- Their members have been loaded already.
CREATE OR REPLACE FUNCTION load_batches(p_now bigint, p_batches json) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_batch bigint;
BEGIN
    FOR v_batch IN INSERT INTO batches SELECT * FROM json_populate_recordset(NULL::batches, p_batches) RETURNING id LOOP
        IF _retains_dead_members(v_batch) THEN
            UPDATE finished_jobs SET sort_key = NULL WHERE batch = v_batch AND state = 'dead';
        END IF;
        -- A load must leave the jobs as they were dumped. So a complete batch is checked as in an application's
        -- transaction, which enqueues the callback of a gather instead of signalling its parent.
        PERFORM _check_batch(clock(p_now), v_batch, NOT EXISTS (SELECT FROM jobs WHERE batch = v_batch));
    END LOOP;
END $$;

-- Chooses the heads of one chunk of the loaded groups. Returns whether there may be more.
CREATE OR REPLACE FUNCTION finish_load(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    RETURN _compact_ranges(p_queue) OR _refresh_groups(p_now, p_queue) = 'again';
END $$;
