-- Inspection (Q11, Q14).

-- Pending and processing jobs, with the fields of rota.records.JobRow. The last three are for rota.contract.moving.DumpedJob.
CREATE OR REPLACE VIEW {schema}.live_jobs AS
SELECT queue_hash, queue, id, (CASE WHEN worker_id IS NULL THEN 'pending' ELSE 'processing' END) COLLATE "C" AS state,
    "group", name, payload, headers, priority, attempts, max_attempts, releases, run_at, enqueued_at, expires_at,
    worker_id, CASE WHEN worker_id IS NOT NULL THEN claimed_at END AS claimed_at,
    CASE WHEN worker_id IS NOT NULL THEN claim_expires_at END AS claim_expires_at, visibility, backoff, keep_done,
    keep_dead, key, batch, last_error, failures, progress, NULL::text AS result, NULL::text AS reason,
    NULL::text COLLATE "C" AS cause, NULL::bigint AS finished_at, key_until,
    CASE WHEN running AND worker_id IS NULL THEN claim_expires_at END AS parked_until,
    CASE WHEN stage >= 4 THEN last_claims ELSE (SELECT {schema}.with_claim(transport, h.last_claims,
            CASE WHEN running THEN ARRAY[token, claimed_at, priority] END)
        FROM {schema}.heads h JOIN {schema}.queues q ON name = h.queue
        WHERE h.group_key = jobs.group_key AND h.id = jobs.id) END AS last_claims
FROM {schema}.jobs;

-- The same for dead and done jobs.
CREATE OR REPLACE VIEW {schema}.kept_jobs AS
SELECT queue_hash, queue, id, state, "group", name, payload, headers, priority, attempts, max_attempts, releases,
    run_at, enqueued_at, expires_at, NULL::text COLLATE "C" AS worker_id, NULL::bigint AS claimed_at,
    NULL::bigint AS claim_expires_at, visibility, backoff, keep_done, keep_dead, key, batch, last_error, failures,
    progress, result, reason, cause, finished_at, key_until, NULL::bigint AS parked_until, NULL::bigint[] AS last_claims
FROM {schema}.ended_jobs;

-- The same for jobs in any state.
CREATE OR REPLACE VIEW {schema}.all_jobs AS
SELECT * FROM {schema}.live_jobs UNION ALL SELECT * FROM {schema}.kept_jobs;

-- The job that has a key, or null. The rule is that of the function lock_key, without its locks.
CREATE OR REPLACE FUNCTION {schema}.find_key(p_now bigint, p_queue text, p_key text) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT job_id FROM {schema}.keys k WHERE queue = p_queue AND key = p_key AND (
        until > p_now OR EXISTS (SELECT 1 FROM {schema}.jobs j WHERE queue_hash = hashtext(p_queue)
            AND j.id = k.job_id AND j.key = p_key AND NOT {schema}.is_spent(j, p_now))));
END $$;

-- The ids of the live jobs of a group, at most p_limit.
CREATE OR REPLACE FUNCTION {schema}.jobs_of_group(p_queue text, p_group text, p_limit bigint) RETURNS SETOF bigint
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT id FROM {schema}.jobs WHERE stage <= 3 AND {schema}.is_in_group(jobs, p_queue, p_group)
        UNION ALL SELECT id FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, p_queue, p_group)
        LIMIT p_limit;
END $$;

-- The ids of the claimed jobs. Their claims end soon, so they are among the first that are due. Those whose claim has
-- lapsed are among the oldest, unless the queue has very many jobs.
CREATE OR REPLACE FUNCTION {schema}.claimed_jobs(p_queue text) RETURNS SETOF bigint LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT id FROM (
        (SELECT id, worker_id FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = hashtext(p_queue)
            AND queue = p_queue ORDER BY queue_hash, due_at LIMIT {COUNT_LIMIT} + 1)
        UNION
        (SELECT id, worker_id FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND queue = p_queue
            ORDER BY queue_hash, id LIMIT {COUNT_LIMIT})) found WHERE worker_id IS NOT NULL;
END $$;

-- When a claim that found nothing may find a job: the arguments of rota.rules.next_due. The claim was p_elapsed ago, or
-- a little longer, because no two statements take the same time to get here. What has become due since then counts, too.
CREATE OR REPLACE FUNCTION {schema}.next_due(
    p_now bigint, p_queue text, p_elapsed bigint, OUT o_now bigint, OUT o_due_at bigint, OUT o_has_ready boolean,
    OUT o_group_starts_at bigint, OUT o_starts_at bigint, OUT o_ends_count boolean
) LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_options {schema}.queues;
    v_since bigint;
BEGIN
    o_now := {schema}.clock(p_now);
    v_since := o_now - p_elapsed - CASE WHEN p_now IS NULL THEN 5000 ELSE 0 END;
    SELECT until INTO o_due_at FROM {schema}.suspensions
    WHERE queue = p_queue AND "group" = '' AND coalesce(until > v_since, true);
    IF NOT FOUND THEN
        o_due_at := least(
            (SELECT due_at FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = hashtext(p_queue)
                AND due_at > v_since AND queue = p_queue ORDER BY queue_hash, due_at LIMIT 1),
            (SELECT min(until) FROM {schema}.suspensions WHERE queue = p_queue AND until > v_since));
    END IF;
    SELECT * INTO v_options FROM {schema}.queues WHERE name = p_queue AND (limits IS NOT NULL OR group_gap IS NOT NULL);
    o_has_ready := false;
    o_ends_count := false;
    IF FOUND THEN
        o_has_ready := NOT {schema}.is_paused(v_since, p_queue, '')
            AND ((SELECT true FROM {schema}.jobs WHERE stage = 4 AND NOT running AND queue_hash = hashtext(p_queue)
                AND queue = p_queue ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL
                OR EXISTS (SELECT 1 FROM {schema}.line WHERE queue_hash = hashtext(p_queue))
                OR EXISTS (SELECT 1 FROM {schema}.notices WHERE queue_hash = hashtext(p_queue) AND queue = p_queue));
        o_group_starts_at := (SELECT full_at FROM {schema}.group_starts WHERE queue = p_queue
                AND full_at > v_since + (v_options.group_burst - 1) * v_options.group_gap
            ORDER BY queue, full_at LIMIT 1) - (v_options.group_burst - 1) * v_options.group_gap;
        -- rota.rules.find_start does the same.
        SELECT max(starts_at) FILTER (WHERE starts_at > v_since), coalesce(bool_or(max_running IS NOT NULL), false)
        INTO o_starts_at, o_ends_count FROM (
            SELECT least(full_at, o_now + burst * gap) - (burst - 1) * gap AS starts_at, max_running
            FROM unnest(v_options.limits) AS k (key) JOIN {schema}.limits l ON l.ctid = {schema}.place_of_limit(k.key)
        ) found;
    END IF;
END $$;

-- The jobs that a claim would hand out now, one for each group at most. Like a claim, this first puts the jobs where
-- they belong.
CREATE OR REPLACE FUNCTION {schema}.peek(p_now bigint, p_queue text, p_n bigint) RETURNS SETOF {schema}.all_jobs
LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_options {schema}.queues := {schema}.queue_options(p_queue);
    v_limit bigint := p_n;
    v_is_locked boolean := pg_try_advisory_xact_lock({schema}.lock_of(p_queue));
BEGIN
    IF v_options.limits IS NOT NULL THEN
        v_limit := ({schema}.count_room(v_now, v_options.limits, p_n)).o_n;
    END IF;
    IF v_is_locked THEN
        PERFORM {schema}.enter_deadlines(v_now, {schema}.no_front(p_queue), v_options.transport);
    END IF;
    PERFORM {schema}.tidy(v_now, p_queue, 0, false);
    IF v_is_locked THEN
        PERFORM {schema}.fill_places(v_now, v_options, {schema}.no_front(p_queue));
    END IF;
    IF NOT {schema}.is_paused(v_now, p_queue, '') THEN
        RETURN QUERY SELECT a.* FROM (SELECT id, rank, place, turn FROM {schema}.jobs
                WHERE stage = 4 AND NOT running AND queue_hash = hashtext(p_queue)
            UNION ALL SELECT id, rank, place, turn FROM {schema}.line WHERE queue_hash = hashtext(p_queue)) first
            JOIN {schema}.all_jobs a ON a.queue_hash = hashtext(p_queue) AND a.id = first.id
        WHERE a.queue = p_queue
            AND NOT (a."group" IS NOT NULL AND {schema}.is_paused(v_now, p_queue, a."group"))
            AND (v_options.group_gap IS NULL OR {schema}.group_start(v_now, v_options, a."group") IS NULL)
        ORDER BY CASE WHEN v_options.transport THEN 0 ELSE rank END, place, turn LIMIT v_limit;
    END IF;
END $$;

-- The first jobs of a group, at most p_limit of each stage: those that run or have the place, then the others in order.
CREATE OR REPLACE FUNCTION {schema}.first_of_group(p_queue text, p_group text, p_limit bigint)
RETURNS SETOF {schema}.jobs LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY SELECT * FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, p_queue, p_group)
        ORDER BY group_key DESC, moved DESC LIMIT p_limit;
    FOR v_stage IN 1 .. 3 LOOP
        RETURN QUERY SELECT * FROM {schema}.jobs WHERE stage <= 3 AND stage = v_stage
            AND {schema}.is_in_group(jobs, p_queue, p_group) ORDER BY group_key, stage, rank, place, turn LIMIT p_limit;
    END LOOP;
END $$;

-- Names of queues that have jobs, options or a suspension. This reads one job for each hash, so if two queues have the
-- same hash, one of them may be missing.
CREATE OR REPLACE FUNCTION {schema}.queue_names() RETURNS SETOF text LANGUAGE sql STABLE AS $$
    WITH RECURSIVE live (queue_hash, queue) AS (
        (SELECT queue_hash, queue FROM {schema}.jobs ORDER BY queue_hash, id LIMIT 1)
        UNION ALL
        SELECT next.* FROM live CROSS JOIN LATERAL (SELECT queue_hash, queue FROM {schema}.jobs j
            WHERE j.queue_hash > live.queue_hash ORDER BY queue_hash, id LIMIT 1) next),
    ended (queue_hash, queue) AS (
        (SELECT queue_hash, queue FROM {schema}.ended_jobs ORDER BY queue_hash, id LIMIT 1)
        UNION ALL
        SELECT next.* FROM ended CROSS JOIN LATERAL (SELECT queue_hash, queue FROM {schema}.ended_jobs j
            WHERE j.queue_hash > ended.queue_hash ORDER BY queue_hash, id LIMIT 1) next)
    SELECT queue FROM live UNION SELECT queue FROM ended UNION SELECT name FROM {schema}.queues
    UNION SELECT queue FROM {schema}.suspensions
$$;

-- The next key of a group that has jobs, or null.
CREATE OR REPLACE FUNCTION {schema}.next_group(p_queue text, p_key bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_key bigint := least(
        (SELECT group_key FROM {schema}.jobs WHERE stage <= 3 AND group_key > p_key ORDER BY group_key LIMIT 1),
        (SELECT group_key FROM {schema}.jobs WHERE stage >= 4 AND group_key > p_key ORDER BY group_key LIMIT 1));
BEGIN
    RETURN CASE WHEN v_key >> 32 = hashtext(p_queue) THEN v_key END;
END $$;

-- Whether more than p_count groups have jobs.
CREATE OR REPLACE FUNCTION {schema}.has_many_groups(p_queue text, p_count bigint) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_key bigint := (hashtext(p_queue)::bigint << 32) - 1;
BEGIN
    FOR i IN 0 .. p_count LOOP
        v_key := {schema}.next_group(p_queue, v_key);
        EXIT WHEN v_key IS NULL;
    END LOOP;
    RETURN v_key IS NOT NULL;
END $$;

-- Names of the first groups that have jobs, in the order of their keys, from a key on: at least p_limit if there are so
-- many. This reads a few jobs for each key, so if two groups have the same key, one of them may be missing.
CREATE OR REPLACE FUNCTION {schema}.group_names(p_queue text, p_from bigint, p_limit bigint) RETURNS SETOF text
LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_key bigint := p_from - 1;
BEGIN
    FOR i IN 1 .. p_limit LOOP
        v_key := {schema}.next_group(p_queue, v_key);
        EXIT WHEN v_key IS NULL;
        RETURN QUERY SELECT DISTINCT "group" FROM (
            (SELECT queue, "group" FROM {schema}.jobs WHERE stage <= 3 AND group_key = v_key LIMIT 10)
            UNION ALL (SELECT queue, "group" FROM {schema}.jobs WHERE stage >= 4 AND group_key = v_key LIMIT 10)) first
        WHERE queue = p_queue;
    END LOOP;
END $$;

-- The fields of rota.records.GroupRow. At most p_count jobs of each group are counted. No index has the names in order,
-- so if there are many groups, they come in the order of their keys.
CREATE OR REPLACE FUNCTION {schema}.list_groups(
    p_now bigint, p_queue text, p_limit bigint, p_after text, p_count bigint, p_paused boolean
) RETURNS TABLE (name text, jobs bigint, running bigint, priority bigint, oldest_at bigint, last_claimed_at bigint,
    since bigint, until bigint, reason text, max_running_per_group integer, rate_per_group text, starts_at bigint)
LANGUAGE plpgsql AS $$
#variable_conflict use_column
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_options {schema}.queues := {schema}.queue_options(p_queue);
    v_first bigint := hashtext(p_queue)::bigint << 32;
    v_names text[];
    v_by_key boolean := false;
BEGIN
    IF NOT p_paused THEN
        v_by_key := {schema}.has_many_groups(p_queue, {COUNT_LIMIT});
        IF v_by_key AND p_after > '' THEN
            v_first := {schema}.group_key(p_queue, p_after);
        END IF;
        v_names := ARRAY(SELECT {schema}.group_names(p_queue, v_first,
            CASE WHEN v_by_key THEN p_limit + 1 ELSE {COUNT_LIMIT} END));
    END IF;
    RETURN QUERY SELECT g.name, j.jobs, j.running, j.priority, j.oldest_at, j.last_claimed_at, s.since, s.until,
        s.reason, v_options.max_running_per_group, v_options.options::json ->> 'rate_per_group',
        {schema}.group_start(v_now, v_options, g.name)
    FROM (SELECT key, name FROM (
            SELECT CASE WHEN v_by_key THEN {schema}.group_key(p_queue, n) ELSE 0 END AS key, n COLLATE "C" AS name
            FROM (SELECT unnest(v_names) UNION SELECT "group" FROM {schema}.suspensions
                WHERE queue = p_queue AND "group" > '' AND coalesce(until > v_now, true)) names (n)) keyed
        WHERE (key, name) > (CASE WHEN v_by_key THEN v_first ELSE 0 END, p_after) ORDER BY key, name LIMIT p_limit) g
    CROSS JOIN LATERAL (SELECT count(*) AS jobs, coalesce(max(priority), 0)::bigint AS priority,
            count(*) FILTER (WHERE running AND worker_id IS NOT NULL AND claim_expires_at >= v_now) AS running,
            min(enqueued_at) AS oldest_at, greatest(max(claimed_at), max(last_claims[2]),
                (SELECT last_claims[2] FROM {schema}.heads h WHERE group_key = {schema}.group_key(p_queue, g.name)
                    AND queue = p_queue AND "group" = g.name ORDER BY group_key DESC LIMIT 1)) AS last_claimed_at
        FROM (SELECT * FROM {schema}.first_of_group(p_queue, g.name, p_count) LIMIT p_count) first) j
    LEFT JOIN {schema}.suspensions s ON s.queue = p_queue AND s."group" = g.name AND coalesce(s.until > v_now, true)
    ORDER BY g.key, g.name;
END $$;

-- Count the ready jobs (W3): those in the line, those that have become ready since the last claim, and those behind others
-- of their group or in paused groups. Of jobs in groups, only some are looked at, because no index says how many are
-- ready.
CREATE OR REPLACE FUNCTION {schema}.count_ready(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
    v_first bigint := v_hash::bigint << 32;
    v_last bigint := v_first + 4294967295;
BEGIN
    -- If there are many jobs, the indexes alone say so, which is much faster. This also counts the few that run or have
    -- just expired.
    IF (SELECT count(*) FROM (
        (SELECT FROM {schema}.jobs WHERE stage = 4 AND queue_hash = v_hash ORDER BY queue_hash LIMIT p_limit)
        UNION ALL
        (SELECT FROM (SELECT stage FROM {schema}.jobs WHERE stage <= 3 AND group_key >= v_first AND group_key <= v_last
            ORDER BY group_key LIMIT p_limit) behind WHERE stage = 1) LIMIT p_limit) many) >= p_limit THEN
        RETURN p_limit;
    END IF;
    RETURN (SELECT count(*) FROM (
        SELECT FROM {schema}.jobs WHERE stage = 4 AND NOT running AND queue_hash = v_hash AND queue = p_queue
            AND worker_id IS NULL AND coalesce(expires_at > p_now, true)
        UNION ALL
        SELECT FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = v_hash AND due_at <= p_now + 1
            AND queue = p_queue AND worker_id IS NULL AND (stage = 2 OR running) AND run_at <= p_now
            AND coalesce(expires_at > p_now, true)
        UNION ALL
        SELECT FROM (SELECT * FROM {schema}.jobs WHERE stage <= 3 AND group_key >= v_first AND group_key <= v_last
            ORDER BY group_key LIMIT p_limit) behind
            WHERE stage = 1 AND queue = p_queue AND worker_id IS NULL AND run_at <= p_now
                AND coalesce(expires_at > p_now, true)
        UNION ALL
        SELECT FROM (SELECT * FROM {schema}.jobs WHERE stage >= 4 AND group_key >= v_first AND group_key <= v_last
            ORDER BY group_key LIMIT p_limit) ahead
            WHERE stage >= 5 AND NOT running AND queue = p_queue AND worker_id IS NULL AND run_at <= p_now
                AND coalesce(expires_at > p_now, true)
        LIMIT p_limit) ready);
END $$;

-- Since when the oldest ready job (W3) waits: the next job, or one of the first that were enqueued.
CREATE OR REPLACE FUNCTION {schema}.oldest_ready(p_now bigint, p_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
BEGIN
    RETURN least(
        (SELECT run_at FROM {schema}.jobs WHERE stage = 4 AND NOT running AND queue_hash = v_hash AND queue = p_queue
            AND worker_id IS NULL AND coalesce(expires_at > p_now, true) ORDER BY queue_hash, rank, place, turn LIMIT 1),
        (SELECT run_at FROM {schema}.line CROSS JOIN LATERAL (SELECT run_at FROM {schema}.jobs
                WHERE queue_hash = v_hash AND id = line.id AND queue = p_queue AND worker_id IS NULL
                    AND coalesce(expires_at > p_now, true) OFFSET 0) job
            WHERE queue_hash = v_hash ORDER BY queue_hash, rank, place, turn LIMIT 1),
        (SELECT min(run_at) FROM (SELECT run_at, expires_at, worker_id FROM {schema}.jobs WHERE queue_hash = v_hash
            AND queue = p_queue AND stage <> 3
            ORDER BY queue_hash, id LIMIT 100) first WHERE run_at <= p_now AND worker_id IS NULL
            AND coalesce(expires_at > p_now, true)));
END $$;

-- Counts of each state up to one more than p_limit, and what else rota.records.StatsRow has.
CREATE OR REPLACE FUNCTION {schema}.stats(
    p_now bigint, p_queue text, p_limit bigint, OUT pending bigint, OUT processing bigint, OUT done bigint,
    OUT dead bigint, OUT ready bigint, OUT oldest_ready_at bigint, OUT since bigint, OUT until bigint, OUT reason text,
    OUT read_at bigint
) LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_queue);
BEGIN
    read_at := {schema}.clock(p_now);
    SELECT s.since, s.until, s.reason INTO since, until, reason FROM {schema}.suspensions s
    WHERE queue = p_queue AND "group" = '' AND coalesce(s.until > read_at, true);
    pending := (SELECT count(*) FROM (SELECT FROM {schema}.jobs
        WHERE queue_hash = v_hash AND queue = p_queue AND worker_id IS NULL LIMIT p_limit + 1) found);
    processing := (SELECT count(*) FROM {schema}.claimed_jobs(p_queue));
    done := (SELECT count(*) FROM (SELECT FROM {schema}.ended_jobs
        WHERE queue_hash = v_hash AND queue = p_queue AND state = 'done' LIMIT p_limit + 1) found);
    dead := (SELECT count(*) FROM (SELECT FROM {schema}.ended_jobs
        WHERE queue_hash = v_hash AND queue = p_queue AND state = 'dead' LIMIT p_limit + 1) found);
    ready := {schema}.count_ready(read_at, p_queue, p_limit);
    oldest_ready_at := {schema}.oldest_ready(read_at, p_queue);
END $$;

-- What decides whether a job, or the next job of a group, can run; see rota.records.ExplainInput. next_id: the next job of
-- the group. running_ids: as many as its limit, or one.
CREATE OR REPLACE FUNCTION {schema}.explain_input(
    p_now bigint, p_queue text, p_id bigint, p_group text, OUT read_at bigint, OUT options text, OUT queue_since bigint,
    OUT queue_until bigint, OUT queue_reason text, OUT group_since bigint, OUT group_until bigint,
    OUT group_reason text, OUT next_id bigint, OUT running_ids bigint[], OUT group_starts_at bigint
) LANGUAGE plpgsql AS $$
DECLARE
    v_group text := coalesce(p_group, (SELECT "group" FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue)
        AND queue = p_queue AND id = p_id));
    v_ordered boolean;
    v_limit bigint;
BEGIN
    read_at := {schema}.clock(p_now);
    SELECT q.options, ordered, max_running_per_group INTO options, v_ordered, v_limit FROM {schema}.queues q
        WHERE name = p_queue;
    SELECT since, until, reason INTO queue_since, queue_until, queue_reason FROM {schema}.suspensions
    WHERE queue = p_queue AND "group" = '' AND coalesce(until > read_at, true);
    SELECT since, until, reason INTO group_since, group_until, group_reason FROM {schema}.suspensions
    WHERE queue = p_queue AND "group" = v_group AND coalesce(until > read_at, true);
    running_ids := ARRAY((SELECT id FROM {schema}.jobs WHERE stage >= 4 AND running
            AND {schema}.is_in_group(jobs, p_queue, v_group) AND claim_expires_at >= read_at)
        UNION ALL (SELECT j.id FROM {schema}.heads h
                JOIN {schema}.jobs j ON queue_hash = hashtext(p_queue) AND j.id = h.id
            WHERE h.group_key = {schema}.group_key(p_queue, v_group) AND h.queue = p_queue AND h."group" = v_group
                AND running AND claim_expires_at >= read_at) LIMIT coalesce(v_limit, 1));
    -- The last claim may have been some time ago, so this does not rely on the stages.
    next_id := (SELECT id FROM {schema}.first_of_group(p_queue, v_group, {CLEANUP_LIMIT})
        WHERE NOT (running AND claim_expires_at >= read_at) AND coalesce(expires_at > read_at, true)
            AND (v_ordered OR run_at <= read_at OR worker_id IS NOT NULL)
        ORDER BY CASE WHEN v_ordered THEN ARRAY[id] ELSE ARRAY[-priority, run_at, id] END LIMIT 1);
    group_starts_at := {schema}.group_start(read_at, {schema}.queue_options(p_queue), v_group);
END $$;
