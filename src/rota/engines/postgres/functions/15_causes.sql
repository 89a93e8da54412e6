-- Dead jobs by cause (D2). An index leads from one cause to the next, and the cost for each of them is limited.
-- PostgreSQL puts the first two functions into the statements that call them, and plans these for their arguments (see
-- 99_planner.sql). So arguments that are null cost nothing, and a group is found by its index.

-- Whether a job died of a cause in some time.
CREATE OR REPLACE FUNCTION {schema}.died_of(
    e {schema}.ended_jobs, p_queue text, p_group text, p_cause text, p_since bigint, p_until bigint
) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT e.cause IS NOT NULL AND e.queue_hash = hashtext(p_queue) AND e.queue = p_queue
        AND (p_group IS NULL OR e."group" = p_group) AND e.cause = p_cause
        AND (p_since IS NULL OR e.finished_at >= p_since) AND (p_until IS NULL OR e.finished_at < p_until)
$$;

-- Whether a dead job matches the other fields of a filter.
CREATE OR REPLACE FUNCTION {schema}.matches(e {schema}.ended_jobs, p_name text, p_reason text, p_error text)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (p_name IS NULL OR coalesce(e.name = p_name, false)) AND (p_reason IS NULL OR e.reason = p_reason)
        AND (p_error IS NULL OR position(p_error in e.last_error || chr(10) || e.cause) > 0)
$$;

-- All causes in a queue or in a group.
CREATE OR REPLACE FUNCTION {schema}.causes(p_queue text, p_group text) RETURNS SETOF text
LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    WITH RECURSIVE causes (cause) AS (
        SELECT (SELECT cause FROM {schema}.ended_jobs
            WHERE cause IS NOT NULL AND queue_hash = hashtext(p_queue) AND queue = p_queue
                AND (p_group IS NULL OR "group" = p_group)
            ORDER BY queue_hash, cause LIMIT 1)
        UNION ALL
        SELECT (SELECT cause FROM {schema}.ended_jobs
            WHERE cause IS NOT NULL AND queue_hash = hashtext(p_queue) AND queue = p_queue
                AND (p_group IS NULL OR "group" = p_group) AND cause > c.cause
            ORDER BY queue_hash, cause LIMIT 1)
        FROM causes c WHERE c.cause IS NOT NULL)
    SELECT cause FROM causes WHERE cause IS NOT NULL;
END $$;

-- The fields of rota.records.ErrorGroupRow. p_first_minute: see rota.rules.first_minute.
CREATE OR REPLACE FUNCTION {schema}.failures(
    p_queue text, p_group text, p_name text, p_reason text, p_cause text, p_since bigint, p_until bigint, p_error text,
    p_first_minute bigint, p_limit bigint
) RETURNS TABLE (cause text, jobs bigint, capped boolean, first_at bigint, last_at bigint, example bigint,
    last_error text, minutes bigint[])
LANGUAGE plpgsql STABLE AS $$
#variable_conflict use_column
BEGIN
    RETURN QUERY
    WITH frequent AS MATERIALIZED (
        SELECT c.cause, least(matching, {COUNT_LIMIT}) AS jobs, looked_at > {COUNT_LIMIT} AS capped, n.first_at,
            n.last_at
        FROM (SELECT p_cause COLLATE "C" AS cause WHERE p_cause IS NOT NULL
                UNION ALL (SELECT {schema}.causes(p_queue, p_group) WHERE p_cause IS NULL LIMIT {CAUSE_LIMIT})) c
            CROSS JOIN LATERAL (SELECT count(*) AS looked_at, count(*) FILTER (WHERE matches) AS matching,
                    min(finished_at) FILTER (WHERE matches) AS first_at, max(finished_at) FILTER (WHERE matches) AS last_at
                FROM (SELECT finished_at, {schema}.matches(e, p_name, p_reason, p_error) AS matches
                    FROM {schema}.ended_jobs e
                    WHERE {schema}.died_of(e, p_queue, p_group, c.cause, p_since, p_until)
                    ORDER BY queue_hash DESC, e.cause DESC, finished_at DESC LIMIT {COUNT_LIMIT} + 1) newest) n
        WHERE matching > 0 ORDER BY 2 DESC, cause LIMIT p_limit)
    SELECT f.cause, f.jobs, f.capped,
        coalesce((SELECT CASE WHEN {schema}.matches(e, p_name, p_reason, p_error) THEN finished_at END
            FROM {schema}.ended_jobs e WHERE {schema}.died_of(e, p_queue, p_group, f.cause, p_since, p_until)
            ORDER BY queue_hash, e.cause, finished_at LIMIT 1), f.first_at),
        f.last_at, last.id, last.last_error,
        ARRAY(SELECT (SELECT count(*) FILTER (WHERE matches) FROM (
                SELECT {schema}.matches(e, p_name, p_reason, p_error) AS matches FROM {schema}.ended_jobs e
                WHERE {schema}.died_of(e, p_queue, p_group, f.cause, p_since, p_until)
                    AND finished_at >= minute AND finished_at < minute + {MINUTE} 
                LIMIT CASE WHEN f.capped THEN {MINUTE_COUNT_LIMIT} END) died)
            FROM generate_series(p_first_minute, p_first_minute + ({SHOWN_MINUTES} - 1) * {MINUTE}::bigint, {MINUTE})
                AS minute ORDER BY minute)
    FROM frequent f CROSS JOIN LATERAL (SELECT id, last_error FROM {schema}.ended_jobs e
        WHERE {schema}.died_of(e, p_queue, p_group, f.cause, NULL, NULL) AND finished_at = f.last_at
            AND {schema}.matches(e, p_name, p_reason, p_error)
        ORDER BY id + 0 DESC LIMIT 1) last
    ORDER BY f.jobs DESC, f.cause;
END $$;
