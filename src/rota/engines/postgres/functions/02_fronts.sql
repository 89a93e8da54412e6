-- Fronts: where claims begin to read.
--
-- A claim reads the first entries of three indexes: jobs_line, jobs_due and notices_queue. Until PostgreSQL has
-- vacuumed them, the entries of rows that are gone stand before those: hundreds of thousands, if another session keeps
-- an old snapshot. So a front says that no job stands before it that can be claimed. In the line, each rank has one; in
-- a transport, the groups that were never claimed have one of their own. In the same way, no live entry of jobs_ahead
-- is before ahead_from.
--
-- This stays true, because
--   - a transaction that puts a job into the line before the horizon marks the job as early, and claims find early jobs
--     in an index of their own;
--   - due jobs and notices come after the horizon, because times and numbers grow;
--   - claims that last longer than the pause between two moves get a due time before the front passes them;
--   - no front is ahead of a horizon that all running transactions know. So a new horizon counts when all transactions
--     have ended that began before it was visible (horizon_xid).
-- A horizon is the time of the move before the last one, so that most groups whose job has just ended are not early.
-- Once a second, a claim reads everything, because the clock may have gone back (C9). While an old snapshot keeps many
-- entries, this takes long, so it happens less often then. With an injected clock, all claims read everything.

CREATE OR REPLACE FUNCTION {schema}.no_front(p_queue text) RETURNS {schema}.fronts LANGUAGE sql IMMUTABLE AS
$$ SELECT ROW(p_queue, 0, 0, 0, -9223372036854775808, 0, 0, '{}', '{}', '{}', 0, 0, NULL)::{schema}.fronts $$;

-- The horizon of a queue: of places, or of turns in a transport. Read it after the first write, so that the transaction
-- has a number. Stricter isolation levels may not see the present one, so there each place is before it.
CREATE OR REPLACE FUNCTION {schema}.horizon(p_queue text, p_transport boolean) RETURNS bigint
    LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN 9223372036854775807;
    END IF;
    RETURN (SELECT CASE WHEN p_transport THEN horizon_number ELSE horizon_at END FROM {schema}.fronts
        WHERE queue = p_queue);
END $$;

-- The ranks in use, best first: those with a front, and new ones between them.
CREATE OR REPLACE FUNCTION {schema}.ranks(p_front {schema}.fronts) RETURNS integer[] LANGUAGE plpgsql AS $$
DECLARE
    v_ranks integer[] := '{}';
    v_above bigint := -2147483649;
    v_known bigint;
    v_rank integer;
BEGIN
    FOREACH v_known IN ARRAY p_front.ranks::bigint[] || 2147483648 LOOP
        LOOP
            v_rank := least((SELECT rank FROM {schema}.jobs WHERE stage = 4 AND queue_hash = hashtext(p_front.queue)
                    AND queue = p_front.queue AND rank > v_above AND rank < v_known
                ORDER BY queue_hash, rank, place, turn LIMIT 1),
                (SELECT rank FROM {schema}.line WHERE queue_hash = hashtext(p_front.queue) AND rank > v_above
                    AND rank < v_known ORDER BY queue_hash, rank, place, turn LIMIT 1));
            EXIT WHEN v_rank IS NULL;
            v_ranks := v_ranks || v_rank;
            v_above := v_rank;
        END LOOP;
        IF v_known <= 2147483647 AND v_known > v_above THEN
            v_ranks := v_ranks || v_known::integer;
            v_above := v_known;
        END IF;
    END LOOP;
    RETURN v_ranks;
END $$;

-- Give the first running jobs behind the fronts a due time. Claims do not write it, because most jobs end before the
-- next call of this function. Only those that may lapse before that do. Return whether more jobs may run for long.
CREATE OR REPLACE FUNCTION {schema}.enter_deadlines(
    p_now bigint, p_front {schema}.fronts, p_transport boolean
) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_more boolean := false;
    v_count bigint;
    v_ids bigint[];
    v_rank integer;
BEGIN
    WITH looked_at AS (DELETE FROM {schema}.new_claims WHERE queue_hash = hashtext(p_front.queue)
            AND id >= p_front.notices_from RETURNING ids)
    SELECT array_agg(j.id) INTO v_ids FROM looked_at CROSS JOIN LATERAL unnest(ids) AS i (id) CROSS JOIN LATERAL (
        SELECT id FROM {schema}.jobs WHERE queue_hash = hashtext(p_front.queue) AND id = i.id AND running
            AND due_at IS NULL OFFSET 0) j;
    IF v_ids IS NOT NULL THEN
        WITH noted AS (UPDATE {schema}.jobs SET due_at = claim_expires_at + 1 WHERE ctid = ANY (ARRAY(
                SELECT j.ctid FROM unnest(v_ids) AS i (id) CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs
                    WHERE queue_hash = hashtext(p_front.queue) AND id = i.id AND running AND due_at IS NULL
                    FOR NO KEY UPDATE SKIP LOCKED) j)) RETURNING id)
        SELECT ARRAY(SELECT unnest(v_ids) EXCEPT SELECT id FROM noted) INTO v_ids;
        IF v_ids <> '{}' THEN
            INSERT INTO {schema}.new_claims VALUES (nextval('{schema}.counter'), hashtext(p_front.queue), v_ids);
        END IF;
    END IF;
    FOREACH v_rank IN ARRAY {schema}.ranks(p_front) LOOP
        CONTINUE WHEN v_rank = ANY (p_front.ranks);
        -- This priority has no front yet, so read it from the beginning.
        FOR v_region IN 0 .. p_transport::integer LOOP
            p_front.ranks := p_front.ranks || v_rank;
            p_front.places := p_front.places
                || CASE WHEN p_transport THEN v_region ELSE -9223372036854775808 END::bigint;
            p_front.turns := p_front.turns || 0::bigint;
        END LOOP;
    END LOOP;
    FOR i IN 1 .. cardinality(p_front.ranks) LOOP
        WITH first AS MATERIALIZED (SELECT ctid, running AND due_at IS NULL AS is_new,
                running AND claimed_at < p_now - 500000 AS is_long FROM {schema}.jobs
            WHERE stage = 4 AND queue_hash = hashtext(p_front.queue) AND queue = p_front.queue
                AND rank = p_front.ranks[i] AND (place, turn) >= (p_front.places[i], p_front.turns[i])
                AND place <= CASE WHEN p_transport THEN p_front.places[i] ELSE 9223372036854775807 END
            ORDER BY queue_hash, rank, place, turn LIMIT {CLEANUP_LIMIT}),
        noted AS (UPDATE {schema}.jobs SET due_at = claim_expires_at + 1 WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM {schema}.jobs WHERE running AND due_at IS NULL
                    AND ctid = ANY (ARRAY(SELECT ctid FROM first WHERE is_new)) FOR NO KEY UPDATE SKIP LOCKED)))
        SELECT count(*) FILTER (WHERE is_long) INTO v_count FROM first;
        v_more := v_more OR v_count = {CLEANUP_LIMIT};
    END LOOP;
    RETURN v_more;
END $$;

-- The lowest number in jobs_ahead, or null if it would take long to find. All its jobs are due some time or stand in
-- the line, except those of groups that are paused, or were until now and still have a notice.
CREATE OR REPLACE FUNCTION {schema}.first_ahead(p_front {schema}.fronts, p_number bigint) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_hash integer := hashtext(p_front.queue);
BEGIN
    RETURN (SELECT CASE WHEN count(*) < 100 THEN least(p_number, min(moved)) END FROM (
            (SELECT moved FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = v_hash
                AND due_at >= p_front.due_from AND queue = p_front.queue ORDER BY queue_hash, due_at LIMIT 100)
            UNION ALL (SELECT moved FROM {schema}.jobs WHERE stage = 4 AND early AND queue_hash = v_hash
                AND queue = p_front.queue ORDER BY queue_hash, rank, place, turn LIMIT 100)
            UNION ALL (SELECT line.moved
                FROM unnest(p_front.ranks, p_front.places, p_front.turns) AS f (rank, place, turn) CROSS JOIN LATERAL (
                    SELECT moved FROM {schema}.jobs WHERE stage = 4 AND queue_hash = v_hash
                        AND queue = p_front.queue AND rank = f.rank AND (place, turn) >= (f.place, f.turn)
                    ORDER BY queue_hash, rank, place, turn LIMIT 100) line LIMIT 100)) ahead
        HAVING NOT EXISTS (SELECT 1 FROM {schema}.suspensions WHERE queue = p_front.queue)
            AND NOT EXISTS (SELECT 1 FROM {schema}.notices WHERE queue_hash = v_hash AND id >= p_front.notices_from
                AND queue = p_front.queue AND ids IS NULL AND coalesce(low <= {schema}.lowest(), true)));
END $$;

-- Move the fronts on. The caller has the lock of fill_places. p_more: what enter_deadlines has returned.
CREATE OR REPLACE FUNCTION {schema}.move_fronts_on(
    p_now bigint, p_front {schema}.fronts, p_transport boolean, p_more boolean
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_reads_all boolean := p_now > p_front.read_all_after OR p_now < p_front.moved_at;
    v_hash integer := hashtext(p_front.queue);
    v_old {schema}.fronts := p_front;
    v_new {schema}.fronts := p_front;
    v_rank integer;
    v_at integer;
    v_from bigint[];
    v_place bigint;
    v_turn bigint;
BEGIN
    IF p_front.moved_at = 0 THEN
        INSERT INTO {schema}.fronts VALUES (p_front.queue, p_now, nextval('{schema}.counter'), p_now,
            p_front.due_from, 0, 0, '{}', '{}', '{}', 0, 0, NULL)
        ON CONFLICT DO NOTHING;
        RETURN;
    ELSIF p_front.horizon_xid IS NULL THEN
        -- All transactions that begin from now on see this horizon.
        UPDATE {schema}.fronts SET horizon_xid = greatest(pg_snapshot_xmax(pg_current_snapshot()), pg_current_xact_id())
        WHERE queue = p_front.queue;
        RETURN;
    END IF;
    IF p_front.horizon_xid > pg_snapshot_xmin(pg_current_snapshot()) THEN
        UPDATE {schema}.fronts SET moved_at = p_now,
            read_all_after = CASE WHEN v_reads_all THEN 0 ELSE read_all_after END
        WHERE queue = p_front.queue;
        RETURN;
    ELSIF v_reads_all THEN
        v_old := {schema}.no_front(p_front.queue);
    END IF;
    v_new.ranks := '{}';
    v_new.places := '{}';
    v_new.turns := '{}';
    FOREACH v_rank IN ARRAY {schema}.ranks(v_old) LOOP
        FOR v_region IN 0 .. CASE WHEN p_transport THEN 1 ELSE 0 END LOOP
            v_at := array_position(v_old.ranks, v_rank) + v_region;
            v_from := CASE WHEN v_at IS NOT NULL THEN ARRAY[v_old.places[v_at], v_old.turns[v_at]]
                WHEN p_transport THEN ARRAY[v_region, 0] ELSE ARRAY[-9223372036854775808, 0] END;
            SELECT place, turn INTO v_place, v_turn FROM (
                (SELECT place, turn FROM {schema}.jobs WHERE stage = 4 AND queue_hash = v_hash AND queue = p_front.queue
                    AND rank = v_rank AND (place, turn) >= (v_from[1], v_from[2])
                    AND NOT early AND NOT (running AND due_at IS NOT NULL)
                    AND place <= CASE WHEN p_transport THEN v_region ELSE 9223372036854775807 END
                ORDER BY queue_hash, rank, place, turn LIMIT 1)
                UNION ALL
                (SELECT place, turn FROM {schema}.line WHERE queue_hash = v_hash AND rank = v_rank
                    AND (place, turn) >= (v_from[1], v_from[2])
                    AND place <= CASE WHEN p_transport THEN v_region ELSE 9223372036854775807 END
                ORDER BY queue_hash, rank, place, turn LIMIT 1)) first
            ORDER BY place, turn LIMIT 1;
            v_new.ranks := v_new.ranks || v_rank;
            IF p_transport THEN
                v_new.places := v_new.places || v_region::bigint;
                v_new.turns := v_new.turns || least(v_turn, p_front.horizon_number);
            ELSE
                v_new.places := v_new.places || least(v_place, p_front.horizon_at);
                v_new.turns := v_new.turns || CASE WHEN v_place < p_front.horizon_at THEN v_turn ELSE 0 END;
            END IF;
        END LOOP;
    END LOOP;
    UPDATE {schema}.fronts SET moved_at = p_now - CASE WHEN p_more THEN 150000 ELSE 0 END,
        moved_number = nextval('{schema}.counter'), ranks = v_new.ranks, places = v_new.places, turns = v_new.turns,
        read_all_after = CASE WHEN v_reads_all THEN p_now + greatest(1000000, 20 * ({schema}.clock(NULL) - p_now))
            ELSE p_front.read_all_after END,
        due_from = least(p_front.horizon_at, (SELECT due_at FROM {schema}.jobs WHERE due_at IS NOT NULL
            AND queue_hash = v_hash AND due_at >= v_old.due_from AND queue = p_front.queue
            ORDER BY queue_hash, due_at LIMIT 1)),
        ahead_from = greatest(p_front.ahead_from, {schema}.first_ahead(v_new, p_front.horizon_number)),
        notices_from = least(p_front.horizon_number, (SELECT id FROM {schema}.notices WHERE queue_hash = v_hash
            AND id >= v_old.notices_from AND queue = p_front.queue ORDER BY queue_hash, id LIMIT 1),
            (SELECT id FROM {schema}.new_claims WHERE queue_hash = v_hash AND id >= v_old.notices_from
                ORDER BY queue_hash, id LIMIT 1)),
        horizon_at = p_front.moved_at, horizon_number = p_front.moved_number, horizon_xid = NULL
    WHERE queue = p_front.queue;
END $$;
