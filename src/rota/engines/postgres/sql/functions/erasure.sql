-- Deleting the state that outlives a group's jobs. This is rare, so it scans instead of costing every enqueue an index.

-- The names of queue_names, and of the drained queues that still have such state.
CREATE OR REPLACE FUNCTION known_queues(p_now bigint) RETURNS SETOF text LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN QUERY
    SELECT name COLLATE "C" FROM queue_names(p_now) AS name
    UNION SELECT DISTINCT queue FROM unique_keys
    UNION SELECT DISTINCT queue FROM groups
    UNION SELECT DISTINCT queue FROM dirty_groups
    UNION SELECT DISTINCT queue FROM pauses
    UNION SELECT DISTINCT queue FROM orphans
    UNION SELECT DISTINCT callback_queue FROM batches
    ORDER BY 1;
END $$;

-- Cancels a chunk of the callbacks that would join a group, and returns whether there may be more.
CREATE OR REPLACE FUNCTION forget_callbacks(p_now bigint, p_queue text, p_group text) RETURNS boolean
LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    v_batches bigint[] := ARRAY(
        SELECT id FROM batches WHERE callback_queue = p_queue AND callback::json ->> 'group' = p_group
        ORDER BY id LIMIT {CHUNK_SIZE});
BEGIN
    PERFORM _cancel_callback(clock(p_now), id) FROM unnest(v_batches) AS id;
    RETURN cardinality(v_batches) = {CHUNK_SIZE};
END $$;

-- Deletes a chunk of the keys of a group's jobs that are finished or gone. Returns the next chunk's p_after, or NULL at
-- the end.
CREATE OR REPLACE FUNCTION forget_keys(p_queue text, p_group text, INOUT p_after text) LANGUAGE plpgsql AS $$
DECLARE
    v_rows pg_catalog.tid[];
BEGIN
    SELECT array_agg(ctid), (array_agg(unique_key))[{CHUNK_SIZE}] INTO v_rows, p_after FROM (
        SELECT ctid, unique_key FROM unique_keys WHERE queue = p_queue AND unique_key > p_after AND "group" = p_group
        ORDER BY unique_key LIMIT {CHUNK_SIZE} FOR UPDATE SKIP LOCKED) chunk;
    DELETE FROM unique_keys k WHERE ctid = ANY (v_rows) AND NOT EXISTS (SELECT FROM _job(p_queue, k.job_id));
END $$;

-- Deletes the scheduling state of a group that has no jobs.
CREATE OR REPLACE FUNCTION forget_group(p_queue text, p_group text) RETURNS void
LANGUAGE plpgsql SET lock_timeout = '1s' AS $$
DECLARE
    v_key pg_catalog.text := _group_key(p_queue, p_group);
BEGIN
    PERFORM pg_advisory_xact_lock(_advisory_key('groups', p_queue));
    -- One statement has one snapshot. If that shows no job, the sizes in the rows that it shows add up to zero, and a
    -- concurrent enqueue keeps its own row in dirty_groups.
    WITH changes AS (
        DELETE FROM dirty_groups WHERE group_key = v_key AND NOT EXISTS (SELECT FROM jobs WHERE group_key = v_key)
    )
    DELETE FROM groups WHERE group_key = v_key AND NOT EXISTS (SELECT FROM jobs WHERE group_key = v_key);
END $$;
