-- The place of a group: which of its jobs stands in the line (L2 to L5). In ordered queues, see also 03_heads.sql.
--
-- These files look up the rows of an array in a LATERAL with OFFSET 0. Otherwise PostgreSQL may decide, while the table
-- is small, to walk the table for each element, and keep that plan.
--
-- Invariants of what is committed:
--   One place   At most one job of a group has its place. A free place is given to a job only
--               - by the transaction that has the lock of fill_places, which looks in a snapshot taken after it got the
--                 lock, or
--               - in an ordered queue, by the transaction that ends the running job. It has locked that job, and
--                 fill_places gives the place away only if no job runs.
--   Limit       The running jobs of a group and the one that has its place are never more than max_running_per_group. A
--               lapsed claim counts until a later claim has locked its job and put it back.
--   Notices     If a place is free, fewer than max_running_per_group jobs run, and a job waits behind, there is a
--               notice. The transaction that makes any of these true inserts it. In an ordered queue, a settlement that
--               finds no next job needs none: an enqueue that it does not see yet leaves a notice, and fill_places
--               keeps this notice as long as the running job is locked.

-- The notice for the group of a job that leaves its place. p_ended: the number of the counter at its end. If all jobs
-- of the group came later, it begins anew (L8).
CREATE OR REPLACE FUNCTION {schema}.left_by(p_ended bigint, j {schema}.jobs) RETURNS {schema}.notices
LANGUAGE sql IMMUTABLE AS $$
    SELECT ROW(p_ended, j.queue_hash, j.queue, j."group", j.low, CASE WHEN j.stage >= 4
        THEN j.last_claims WHEN j.running THEN ARRAY[j.token, j.claimed_at, j.priority] END,
        NULL, NULL)::{schema}.notices
$$;

-- The notices for the groups of those jobs that run or have a place. The caller has locked them, and is going to end
-- them or to put them back. Then it calls pass_on.
CREATE OR REPLACE FUNCTION {schema}.places_of(p_queue text, p_ids bigint[]) RETURNS {schema}.notices[]
    LANGUAGE plpgsql AS $$
DECLARE
    v_rows tid[] := {schema}.rows_of(p_queue, p_ids);
    v_free {schema}.notices[];
BEGIN
    IF NOT {schema}.is_ordered(p_queue) THEN
        RETURN ARRAY(SELECT {schema}.left_by((SELECT nextval('{schema}.counter')), j) FROM {schema}.jobs j
            WHERE ctid = ANY (v_rows) AND "group" IS NOT NULL AND stage >= 4);
    END IF;
    WITH found AS (SELECT "group", stage, ARRAY[rank, place, turn] AS key,
            {schema}.left_by((SELECT nextval('{schema}.counter')), j) AS place, stage >= 4 OR EXISTS (
                SELECT FROM {schema}.heads h WHERE h.group_key = j.group_key AND h.id = j.id) AS has_place
        FROM {schema}.jobs j WHERE ctid = ANY (v_rows) AND "group" IS NOT NULL),
    -- Another transaction may be giving the place to a job that waits; see 03_heads.sql.
    noted AS (INSERT INTO {schema}.notices (id, queue_hash, queue, "group", low)
        SELECT nextval('{schema}.counter'), hashtext(p_queue), p_queue, "group", min(key) FROM found
        WHERE stage = 1 AND NOT has_place GROUP BY "group")
    SELECT array_agg(place) INTO v_free FROM found WHERE has_place;
    IF v_free IS NULL THEN
        RETURN '{}';
    END IF;
    RETURN {schema}.take_heads((SELECT transport FROM {schema}.queues WHERE name = p_queue), v_free);
END $$;

-- Give the free places of groups to their next jobs, and return the notices of those whose next job is locked. The
-- caller has the right to do so; see above. p_locked: it has the lock of fill_places. Without it, another transaction
-- may have handled the notice of a job that this one does not see yet. So low may only rise to a job before which no
-- such job can appear.
CREATE OR REPLACE FUNCTION {schema}.give_places(
    p_now bigint, p_transport boolean, p_horizon bigint, p_free {schema}.notices[], p_locked boolean
) RETURNS {schema}.notices[] LANGUAGE plpgsql AS $$
DECLARE
    v_given text[];
    v_oldest_xid xid8 := pg_snapshot_xmin(pg_current_snapshot());
BEGIN
    WITH given AS (
        UPDATE {schema}.jobs j SET stage = next.new_stage, early = coalesce(next.new_stage = 4
                AND next.at[1 + p_transport::integer] < p_horizon, false),
            due_at = {schema}.due_at(next.new_stage, run_at, expires_at), moved = nextval('{schema}.counter'),
            last_claims = next.last_claims, rank = -priority, place = next.at[1], turn = next.at[2],
            low = CASE WHEN p_locked OR settled_xid <= v_oldest_xid THEN ARRAY[rank, place, turn] ELSE next.low END
        FROM (SELECT locked.ctid, free.id, free.low, first.last_claims, first.new_stage,
                {schema}.standing(p_transport, first.last_claims, -first.priority, first.ready_at, first.id) AS at
            FROM unnest(p_free) AS free CROSS JOIN LATERAL (
                -- If all jobs came after the last one had ended, the group begins anew (L8).
                SELECT ctid, jobs.id, priority, greatest(run_at, enqueued_at) AS ready_at,
                    CASE WHEN {schema}.is_delayed(p_now, run_at, enqueued_at) THEN 6 ELSE 4 END AS new_stage,
                    CASE WHEN coalesce(moved, jobs.id) < free.id OR EXISTS (SELECT 1 FROM {schema}.jobs other
                        WHERE stage = 1 AND {schema}.is_in_group(other, free.queue, free."group")
                            AND (rank, place, turn) >= (free.low[1]::integer, free.low[2], free.low[3])
                            AND coalesce(moved, other.id) < free.id) THEN free.last_claims END AS last_claims
                FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, free.queue, free."group")
                    AND (rank, place, turn) >= (free.low[1]::integer, free.low[2], free.low[3])
                ORDER BY group_key, stage, rank, place, turn LIMIT 1) first
            -- Choose first, then lock, because a locked job must not be passed over.
            CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE ctid = first.ctid AND stage = 1
                FOR NO KEY UPDATE SKIP LOCKED) locked OFFSET 0) next
        WHERE j.ctid = next.ctid RETURNING j."group")
    SELECT array_agg("group") INTO v_given FROM given;
    IF cardinality(v_given) = cardinality(p_free) THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(SELECT free FROM unnest(p_free) AS free WHERE "group" <> ALL (coalesce(v_given, '{}'))
        AND (SELECT jobs.id FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, free.queue, free."group")
            AND (rank, place, turn) >= (free.low[1]::integer, free.low[2], free.low[3]) LIMIT 1) IS NOT NULL);
END $$;

-- The same for one group, in a shorter way, without the lock of fill_places. Return whether there was a next job that
-- is not locked.
CREATE OR REPLACE FUNCTION {schema}.give_place(
    p_now bigint, p_transport boolean, p_horizon bigint, p_queue text, p_group text, p_low bigint[],
        p_last_claims bigint[]
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    UPDATE {schema}.jobs SET stage = next.new_stage, early = coalesce(next.new_stage = 4
            AND next.at[1 + p_transport::integer] < p_horizon, false),
        due_at = {schema}.due_at(next.new_stage, run_at, expires_at), moved = nextval('{schema}.counter'),
        last_claims = p_last_claims, rank = -priority, place = next.at[1], turn = next.at[2],
        low = CASE WHEN settled_xid <= pg_snapshot_xmin(pg_current_snapshot()) THEN ARRAY[rank, place, turn]
            ELSE p_low END
    FROM (SELECT locked.ctid, new_stage, {schema}.standing(p_transport, p_last_claims, -priority, ready_at, id) AS at
        FROM (SELECT ctid, id, priority, greatest(run_at, enqueued_at) AS ready_at,
                CASE WHEN {schema}.is_delayed(p_now, run_at, enqueued_at) THEN 6 ELSE 4 END AS new_stage
            FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, p_queue, p_group)
                AND (rank, place, turn) >= (p_low[1]::integer, p_low[2], p_low[3])
            ORDER BY group_key, stage, rank, place, turn LIMIT 1) first
        CROSS JOIN LATERAL (SELECT ctid FROM {schema}.jobs WHERE ctid = first.ctid AND stage = 1
            FOR NO KEY UPDATE SKIP LOCKED) locked OFFSET 0) next
    WHERE jobs.ctid = next.ctid;
    RETURN FOUND;
END $$;

-- This transaction has ended or put back jobs that ran or had a place. In an ordered queue, where one job of a group
-- runs, it gives their places away. Elsewhere the next claim does. Return for how many.
CREATE OR REPLACE FUNCTION {schema}.pass_on(p_now bigint, p_free {schema}.notices[]) RETURNS bigint
LANGUAGE plpgsql AS $$
DECLARE
    v_transport boolean;
    v_horizon bigint;
BEGIN
    IF cardinality(p_free) = 0 THEN
        RETURN 0;
    END IF;
    SELECT transport, CASE WHEN transport THEN horizon_number ELSE horizon_at END INTO v_transport, v_horizon
    FROM {schema}.queues LEFT JOIN {schema}.fronts ON queue = name
    WHERE name = p_free[1].queue AND ordered AND current_setting('transaction_isolation') = 'read committed';
    IF v_transport IS NOT NULL THEN
        p_free := {schema}.pass_places(p_now, v_transport, v_horizon, p_free);
        IF p_free <> '{}' THEN
            p_free := {schema}.give_places(p_now, v_transport, v_horizon, p_free, false);
        END IF;
    END IF;
    IF cardinality(p_free) > 0 THEN
        INSERT INTO {schema}.notices
        SELECT least(id, nextval('{schema}.counter')), queue_hash, queue, "group", low, last_claims FROM unnest(p_free);
    END IF;
    RETURN cardinality(p_free);
END $$;

-- Put jobs, locked by the caller, where they belong according to their ready time: into the line, or behind the other
-- jobs of their group. p_run_ats: new ready times, or null for those that they have.
CREATE OR REPLACE FUNCTION {schema}.put_back(p_now bigint, p_queue text, p_ids bigint[], p_run_ats bigint[])
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_free {schema}.notices[] := {schema}.places_of(p_queue, p_ids);
    v_horizon bigint := coalesce({schema}.horizon(p_queue, false), 0);
    v_ordered boolean := {schema}.is_ordered(p_queue);
BEGIN
    WITH returned AS (
        UPDATE {schema}.jobs j SET run_at = r.run_at, stage = r.stage, running = false,
            due_at = {schema}.due_at(r.stage, r.run_at, j.expires_at), early = r.run_at < v_horizon,
            rank = CASE WHEN r.ordered THEN 0 ELSE -j.priority END, turn = j.id, last_claims = NULL, low = NULL,
            place = CASE WHEN r.ordered THEN 0 ELSE r.run_at END,
            settled_xid = CASE WHEN running OR j.stage <> 1 THEN settled_xid END
        FROM (SELECT *, CASE WHEN {schema}.is_delayed(p_now, run_at, enqueued_at) AND NOT ordered THEN 2
                WHEN "group" IS NULL THEN 4 ELSE 1 END AS stage
            FROM unnest(p_ids, p_run_ats) AS u (id, new_run_at) CROSS JOIN LATERAL (
                SELECT ctid, coalesce(new_run_at, run_at) AS run_at, enqueued_at, "group",
                    v_ordered AND "group" IS NOT NULL AS ordered
                FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = u.id OFFSET 0) i) r
        WHERE j.ctid = r.ctid
        RETURNING j.queue_hash, j.queue, j."group", ARRAY[j.rank, j.place, j.turn] AS key, j.stage)
    INSERT INTO {schema}.notices SELECT nextval('{schema}.counter'), queue_hash, queue, "group", key FROM returned
    WHERE stage = 1;
    PERFORM {schema}.pass_on(p_now, v_free);
END $$;

-- Insert notices again, with new numbers.
CREATE OR REPLACE FUNCTION {schema}.renew_notices(p_notices {schema}.notices[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO {schema}.notices SELECT nextval('{schema}.counter'), queue_hash, queue, "group", low, last_claims
        FROM unnest(p_notices);
END $$;

-- Where a job stood in its group before it got the place. In an ordered queue, low may be before that, because a
-- settlement gives the place away while other transactions may be enqueueing earlier jobs.
CREATE OR REPLACE FUNCTION {schema}.stood(p_ordered boolean, p_id bigint, p_low bigint[]) RETURNS bigint[]
LANGUAGE sql IMMUTABLE AS
$$ SELECT CASE WHEN p_ordered THEN ARRAY[0, 0, p_id] ELSE p_low END $$;

-- Look at a group that has a running job or one in the line. p_notice.id: the last entry of the group in jobs_ahead.
CREATE OR REPLACE FUNCTION {schema}.fill_place(
    p_now bigint, p_options {schema}.queues, p_ahead_from bigint, p_notice {schema}.notices
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_queue text := p_notice.queue;
    v_group text := p_notice."group";
    v_limit integer := p_options.max_running_per_group;
    v_ahead {schema}.jobs;
    v_next {schema}.jobs;
    v_stood bigint[];
    v_gives boolean;
    v_head bigint;
    v_running boolean;
BEGIN
    SELECT id INTO v_head FROM {schema}.heads WHERE group_key = {schema}.group_key(v_queue, v_group) AND queue = v_queue
        AND "group" = v_group;
    IF FOUND THEN
        SELECT running INTO v_running FROM {schema}.jobs WHERE queue_hash = hashtext(v_queue) AND id = v_head
            FOR NO KEY UPDATE SKIP LOCKED;
        -- If the job is gone, it was deleted while it got the place.
        IF NOT EXISTS (SELECT FROM {schema}.heads WHERE group_key = {schema}.group_key(v_queue, v_group)
                AND queue = v_queue AND "group" = v_group AND id = v_head AND (v_running IS NOT NULL OR NOT EXISTS (
                    SELECT FROM {schema}.jobs WHERE queue_hash = hashtext(v_queue) AND id = v_head))) THEN
            -- Another transaction has locked the job or is giving the place away, so a later claim looks again.
            PERFORM {schema}.renew_notices(ARRAY[p_notice]);
        ELSIF v_running THEN
            UPDATE {schema}.heads SET low = least(low, p_notice.low[3])
            WHERE group_key = {schema}.group_key(v_queue, v_group) AND queue = v_queue AND "group" = v_group;
        ELSE
            -- If the job waits, the group does not begin anew.
            p_notice.id := CASE WHEN v_running IS NULL THEN p_notice.id ELSE 9223372036854775807 END;
            PERFORM {schema}.renew_notices({schema}.give_places(p_now, p_options.transport,
                {schema}.horizon(v_queue, p_options.transport),
                {schema}.take_heads(p_options.transport, ARRAY[p_notice]), true));
        END IF;
        RETURN;
    END IF;
    SELECT * INTO v_ahead FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, v_queue, v_group)
        AND moved >= p_ahead_from
    ORDER BY group_key DESC, moved DESC LIMIT 1;
    IF v_ahead.id IS DISTINCT FROM p_notice.id THEN
        -- The job has ended meanwhile. Its own notice says where to look, so handle both together.
        PERFORM {schema}.renew_notices(ARRAY[p_notice]);
        RETURN;
    END IF;
    p_notice.low := least(p_notice.low, v_ahead.low);
    p_notice.last_claims := greatest(p_notice.last_claims, v_ahead.last_claims);
    SELECT * INTO v_next FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, v_queue, v_group)
        AND (rank, place, turn) >= (p_notice.low[1]::integer, p_notice.low[2], p_notice.low[3])
    ORDER BY group_key, stage, rank, place, turn LIMIT 1;
    v_stood := {schema}.stood(p_options.ordered, v_ahead.id, v_ahead.low);
    v_gives := v_next.id IS NOT NULL AND CASE
        WHEN NOT v_ahead.running THEN ARRAY[v_next.rank, v_next.place, v_next.turn] < v_stood
        WHEN p_options.ordered THEN false
        ELSE v_limit IS NULL OR v_limit > (SELECT count(*) FROM (SELECT FROM {schema}.jobs WHERE stage >= 4
            AND {schema}.is_in_group(jobs, v_queue, v_group) AND moved >= p_ahead_from LIMIT v_limit) running) END;
    IF NOT (v_gives AND v_ahead.running) THEN
        PERFORM FROM {schema}.jobs WHERE queue_hash = v_ahead.queue_hash AND id = v_ahead.id AND stage = v_ahead.stage
            AND running = v_ahead.running FOR NO KEY UPDATE SKIP LOCKED;
        IF NOT FOUND THEN
            -- Another transaction has locked the job, so a later claim looks again.
            PERFORM {schema}.renew_notices(ARRAY[p_notice]);
            RETURN;
        END IF;
    END IF;
    IF v_gives THEN
        -- The group does not begin anew.
        p_notice.id := 9223372036854775807;
        IF {schema}.give_places(p_now, p_options.transport, {schema}.horizon(v_queue, p_options.transport),
                ARRAY[p_notice], true) <> '{}' THEN
            PERFORM {schema}.renew_notices(ARRAY[p_notice]);
        ELSIF NOT v_ahead.running THEN
            -- The next job goes before the one that had the place.
            UPDATE {schema}.jobs SET stage = 1, due_at = expires_at, rank = v_stood[1], place = v_stood[2],
                turn = v_stood[3], last_claims = NULL, low = NULL
            WHERE queue_hash = v_ahead.queue_hash AND id = v_ahead.id;
        END IF;
    ELSIF v_ahead.stage = 5 AND NOT {schema}.is_paused(p_now, v_queue, v_group) THEN
        UPDATE {schema}.jobs SET stage = 4, early = true WHERE queue_hash = v_ahead.queue_hash AND id = v_ahead.id;
    ELSIF v_ahead.running
            AND (v_ahead.low, v_ahead.last_claims) IS DISTINCT FROM (p_notice.low, p_notice.last_claims) THEN
        -- The job that gets the place later needs these.
        UPDATE {schema}.jobs SET low = p_notice.low, last_claims = p_notice.last_claims
        WHERE queue_hash = v_ahead.queue_hash AND id = v_ahead.id;
    END IF;
END $$;

-- Handle the notices of a queue without waiting, and return whether there may be more. The caller has taken the
-- advisory lock of the queue without waiting, so only one transaction does this at a time.
CREATE OR REPLACE FUNCTION {schema}.fill_places(p_now bigint, p_options {schema}.queues, p_front {schema}.fronts)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_queue text := p_front.queue;
    v_began bigint := nextval('{schema}.counter');
    -- In an ordered queue, a notice may have a hundred jobs.
    v_limit bigint := CASE WHEN p_options.ordered THEN {CLEANUP_LIMIT} / 5 ELSE {CLEANUP_LIMIT} END;
    v_count bigint;
    v_free {schema}.notices[];
    v_others {schema}.notices[];
    v_unsorted {schema}.notices[];
    v_ids bigint[] := '{}';
BEGIN
    -- A new statement, so it sees what the transaction that had the lock before did. Most notices need nothing, because
    -- the job in the line, or the only one that may run, comes before the new job. But another transaction that has
    -- locked this job in an ordered queue may end it without seeing the new one. Then xmax names that transaction,
    -- first in the row of the job and then in heads.
    WITH handled AS (DELETE FROM {schema}.notices WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM {schema}.notices WHERE queue_hash = hashtext(v_queue) AND id >= p_front.notices_from
                AND queue = v_queue
            ORDER BY queue_hash, id LIMIT v_limit))
        RETURNING *),
    groups AS (SELECT new."group", coalesce(max(handled.id) FILTER (WHERE last_claims IS NOT NULL), max(handled.id))
                AS id,
            coalesce(min(CASE WHEN ids IS NULL THEN low ELSE ARRAY[0, 0, new.id] END), {schema}.lowest()) AS low,
            max(last_claims) AS last_claims, bool_or(head.id IS NOT NULL) AS has_head
        FROM handled CROSS JOIN LATERAL unnest(coalesce(groups, ARRAY["group"]), ids) AS new ("group", id)
            LEFT JOIN LATERAL (SELECT id, xmax = 0 AND (SELECT NOT running OR xmax = 0 OR xmax = xmin
                        FROM {schema}.jobs j WHERE queue_hash = hashtext(v_queue) AND j.id = heads.id) AS is_settled
                FROM {schema}.heads WHERE p_options.ordered
                    AND group_key BETWEEN {schema}.group_key(v_queue, new."group")
                        AND {schema}.group_key(v_queue, new."group") AND queue = v_queue AND "group" = new."group"
                ORDER BY group_key DESC LIMIT 1) head ON true
        WHERE (head.id < new.id AND head.is_settled OR p_options.ordered AND low[2] > 0) IS NOT TRUE
        GROUP BY new."group"),
    looked_at AS (SELECT ahead.id IS NULL AND NOT has_head AS is_free,
            ahead.is_settled AND NOT has_head
                AND coalesce(groups.last_claims <= ahead.last_claims, groups.last_claims IS NULL)
                AND (groups.low >= ahead.stood OR (SELECT id FROM {schema}.jobs
                    WHERE stage = 1 AND {schema}.is_in_group(jobs, v_queue, groups."group")
                        AND (rank, place, turn) >= (groups.low[1]::integer, groups.low[2], groups.low[3])
                        AND (rank, place, turn) < (ahead.stood[1]::integer, ahead.stood[2], ahead.stood[3])
                    LIMIT 1) IS NULL) AS is_done,
            ROW(coalesce(ahead.id, groups.id), hashtext(v_queue), v_queue, "group", groups.low, groups.last_claims,
                NULL, NULL)::{schema}.notices AS notice
        FROM groups LEFT JOIN LATERAL (
            SELECT id, last_claims,
                CASE WHEN running THEN low ELSE {schema}.stood(p_options.ordered, id, low) END AS stood,
                CASE WHEN p_options.ordered THEN stage <> 5 AND (xmax = 0 OR xmax = xmin)
                    ELSE stage = 4 AND NOT running END AS is_settled
            FROM {schema}.jobs WHERE stage >= 4 AND {schema}.is_in_group(jobs, v_queue, groups."group")
                AND moved >= p_front.ahead_from
            ORDER BY group_key DESC, moved DESC LIMIT 1) ahead ON true)
    SELECT (SELECT count(*) FROM handled), array_agg(notice) FILTER (WHERE is_free),
        array_agg(notice) FILTER (WHERE NOT is_free AND is_done IS NOT TRUE),
        (SELECT array_agg(handled::{schema}.notices) FROM handled WHERE p_options.ordered AND low[2] > 0)
    INTO v_count, v_free, v_others, v_unsorted FROM looked_at;
    IF v_unsorted IS NOT NULL THEN
        -- Their transactions enqueued these jobs before the queue became ordered, and have ended since then.
        v_ids := ARRAY(SELECT job.id FROM unnest(v_unsorted) AS u CROSS JOIN LATERAL (
            SELECT id FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, v_queue, u."group")
                AND place > 0 FOR UPDATE SKIP LOCKED) job);
        PERFORM {schema}.put_back(p_now, v_queue, v_ids, NULL);
        PERFORM {schema}.renew_notices(ARRAY(SELECT u FROM unnest(v_unsorted) AS u WHERE EXISTS (
            SELECT FROM {schema}.jobs WHERE stage = 1 AND {schema}.is_in_group(jobs, v_queue, u."group")
                AND place > 0)));
    END IF;
    IF v_free IS NOT NULL THEN
        IF p_options.ordered THEN
            -- Under an old snapshot, a settlement leaves them.
            v_free := {schema}.take_heads(p_options.transport, v_free);
        END IF;
        PERFORM {schema}.renew_notices({schema}.give_places(p_now, p_options.transport,
            {schema}.horizon(v_queue, p_options.transport), v_free, true));
    END IF;
    IF v_others IS NOT NULL THEN
        PERFORM {schema}.fill_place(p_now, p_options, p_front.ahead_from, other) FROM unnest(v_others) AS other;
    END IF;
    IF v_ids <> '{}' THEN
        RETURN {schema}.fill_places(p_now, p_options, p_front);
    END IF;
    RETURN v_count = v_limit AND EXISTS (SELECT 1 FROM {schema}.notices WHERE queue_hash = hashtext(v_queue)
        AND queue = v_queue AND id >= p_front.notices_from AND id < v_began);
END $$;
