-- Dead letters grouped by cause.
--
-- A plain GROUP BY would read every dead letter, and the dashboard asks most often just when there are millions. So the
-- work is bounded instead. _causes jumps through the index from one cause to the next, which PostgreSQL does not do by
-- itself for DISTINCT. failures then reads only the newest rows of each cause, ranks the causes by that capped count,
-- and fetches the first occurrence, an example and the history for the winners alone. Filters that no index covers are
-- applied after each LIMIT, in a CASE, because in the WHERE clause a rare match would make the scan unbounded again.
--
-- This relies on the planner inlining the small SQL functions, and on force_custom_plan: with the arguments known,
-- unused filters disappear from the predicates, and a group filter selects the index by group.

-- The part of a filter that the indexes cover.
CREATE OR REPLACE FUNCTION _died_of(j finished_jobs, p_queue text, p_cause text, f job_filter) RETURNS boolean
LANGUAGE sql IMMUTABLE AS $$
    SELECT j.queue = p_queue AND j.cause = p_cause AND (f."group" IS NULL OR j."group" = f."group")
        AND (f.since IS NULL OR j.finished_at >= f.since) AND (f.until IS NULL OR j.finished_at < f.until)
$$;

-- The rest of the filter.
CREATE OR REPLACE FUNCTION _matches_details(j finished_jobs, f job_filter) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT (f.name IS NULL OR j.name = f.name) AND (f.reason IS NULL OR j.reason = f.reason)
        AND (f.error IS NULL OR strpos(j.last_error, f.error) > 0 OR strpos(j.cause, f.error) > 0)
$$;

-- The causes that a filter allows, by skip scan.
CREATE OR REPLACE FUNCTION _causes(p_queue text, f job_filter) RETURNS SETOF text LANGUAGE sql STABLE AS $$
    WITH RECURSIVE skip_scan (previous) AS (
        SELECT coalesce(f.cause, '') COLLATE "C"
        UNION ALL
        SELECT next.cause FROM skip_scan, LATERAL (
            SELECT cause FROM finished_jobs
            WHERE queue = p_queue AND (f."group" IS NULL OR "group" = f."group") AND cause > previous
            ORDER BY cause LIMIT 1) next
        WHERE f.cause IS NULL
    )
    SELECT previous FROM skip_scan WHERE previous <> ''
$$;

-- The columns of rota.model.rows.ErrorGroupRow.
CREATE OR REPLACE FUNCTION failures(p_now bigint, p_queue text, p_filter json, p_limit bigint)
RETURNS TABLE (
    o_cause text, o_jobs bigint, o_capped boolean, o_first_at bigint, o_last_at bigint, o_example bigint,
    o_last_error text, o_minutes bigint[]
) LANGUAGE plpgsql STABLE SET plan_cache_mode = force_custom_plan AS $$
DECLARE
    f {schema}.job_filter := json_populate_record(NULL::job_filter, p_filter);
    v_this_minute bigint := clock(p_now) / {MINUTE};
BEGIN
    RETURN QUERY
    WITH frequent AS MATERIALIZED (
        SELECT * FROM (
            SELECT cause, summary.* FROM _causes(p_queue, f) AS c (cause), LATERAL (
                SELECT least(count(*), {COUNT_LIMIT}) AS jobs, count(*) > {COUNT_LIMIT} AS capped,
                    max(finished_at) AS last_at
                FROM (SELECT finished_at FROM finished_jobs j
                    WHERE _died_of(j, p_queue, c.cause, f) AND _matches_details(j, f)
                    ORDER BY finished_at DESC LIMIT {COUNT_LIMIT} + 1) newest) summary
            WHERE jobs > 0 LIMIT {CAUSE_LIMIT}) matching
        ORDER BY jobs DESC, cause COLLATE "C" LIMIT p_limit
    )
    SELECT c.cause, jobs, capped, oldest.finished_at, last_at, example.id, example.last_error,
        ARRAY(
            SELECT (SELECT count(*) FROM (
                SELECT FROM finished_jobs j
                WHERE _died_of(j, p_queue, c.cause, f) AND _matches_details(j, f)
                    AND finished_at >= minute * {MINUTE} AND finished_at < (minute + 1) * {MINUTE}
                ORDER BY finished_at LIMIT CASE WHEN capped THEN {MINUTE_COUNT_LIMIT} END) died)
            FROM generate_series(v_this_minute - {HISTORY_MINUTES} + 1, v_this_minute) AS minute)
    FROM frequent c,
        LATERAL (SELECT finished_at FROM finished_jobs j
            WHERE _died_of(j, p_queue, c.cause, f) AND _matches_details(j, f) ORDER BY finished_at LIMIT 1) oldest,
        -- "+ 0" keeps the planner from walking the index by ID.
        LATERAL (SELECT id, last_error FROM finished_jobs j
            WHERE _died_of(j, p_queue, c.cause, f) AND finished_at = last_at AND _matches_details(j, f)
            ORDER BY id + 0 DESC LIMIT 1) example;
END $$;
