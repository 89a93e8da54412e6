-- Schedules (section S).

-- Replace a schedule, and enqueue jobs into the queue of the new one. p_version: of the one that is there, or null if
-- there must be none. A p_row without a name deletes it. The last parameters are those of enqueue_with_keys, and null if
-- there are no jobs. o_replaced: whether the version was right. Without p_wait, it counts as wrong if a transaction has
-- locked the schedule. o_ids: null if the queue is a transport and a job has no group. Then nothing has changed.
CREATE OR REPLACE FUNCTION {schema}.replace_schedule(
    p_now bigint, p_wait boolean, p_name text, p_version bigint, p_row {schema}.schedules, p_payloads text[],
    p_stamps bigint[], p_stamp_of bigint[], p_groups text[], p_names text[], p_delays bigint[], p_run_ats bigint[],
    p_priorities bigint[], p_expires bigint[], p_headers text[], p_keys text[], p_unique_fors bigint[], p_on_conflict text[],
    OUT o_replaced boolean, OUT o_ids bigint[]
) LANGUAGE plpgsql AS $$
BEGIN
    o_replaced := false;
    o_ids := ARRAY[]::bigint[];
    IF p_version IS NOT NULL THEN
        IF p_wait THEN
            PERFORM FROM {schema}.schedules WHERE name = p_name AND version = p_version FOR UPDATE;
        ELSE
            PERFORM FROM {schema}.schedules WHERE name = p_name AND version = p_version FOR UPDATE SKIP LOCKED;
        END IF;
        IF NOT FOUND THEN
            RETURN;
        END IF;
    END IF;
    IF p_payloads IS NOT NULL THEN
        SELECT e.o_ids INTO o_ids FROM {schema}.enqueue_with_keys(p_now, p_row.queue, p_payloads, p_stamps, p_stamp_of,
            p_groups, p_names, p_delays, p_run_ats, p_priorities, p_expires, p_headers, p_keys, p_unique_fors,
            p_on_conflict) e;
        IF o_ids IS NULL THEN
            o_replaced := true;
            RETURN;
        END IF;
        p_row.last_job := abs(o_ids[cardinality(o_ids)]);
    END IF;
    DELETE FROM {schema}.schedules WHERE name = p_name AND version = p_version;
    o_replaced := true;
    IF p_row.name IS NOT NULL THEN
        p_row.version := nextval('{schema}.counter');
        INSERT INTO {schema}.schedules SELECT p_row.* ON CONFLICT (name) DO NOTHING;
        o_replaced := FOUND;
    END IF;
END $$;
