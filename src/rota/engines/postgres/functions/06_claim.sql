-- Claim (Q3 to Q5). A claim never waits for a lock, so it may read the clock at its start (C7).

CREATE OR REPLACE FUNCTION {schema}.queue_options(p_queue text) RETURNS {schema}.queues LANGUAGE plpgsql STABLE AS $$
DECLARE
    v_options {schema}.queues;
BEGIN
    SELECT * INTO v_options FROM {schema}.queues WHERE name = p_queue;
    IF NOT FOUND THEN
        v_options := ROW(p_queue, '{}', false, false, false, NULL, NULL, NULL, NULL);
    END IF;
    RETURN v_options;
END $$;

-- Put jobs that are due, locked by the caller, where they belong: lapsed ones without attempts die (if p_bury), expired
-- ones leave the line, and the others become claimable.
CREATE OR REPLACE FUNCTION {schema}.clean(p_now bigint, p_queue text, p_ids bigint[], p_bury boolean) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    v_expired bigint[];
    v_dead bigint[];
    v_back bigint[];
BEGIN
    SELECT array_agg(id) FILTER (WHERE expires_at <= p_now), array_agg(id ORDER BY id) FILTER (WHERE is_spent),
        array_agg(id) FILTER (WHERE NOT is_spent AND coalesce(expires_at > p_now, true))
    INTO v_expired, v_dead, v_back
    FROM (SELECT id, expires_at, coalesce(running AND worker_id IS NOT NULL AND attempts >= max_attempts
            AND coalesce(expires_at > p_now, true), false) AS is_spent
        FROM {schema}.jobs WHERE ctid = ANY ({schema}.rows_of(p_queue, p_ids))) due;
    IF v_dead IS NOT NULL AND p_bury THEN
        BEGIN
            PERFORM {schema}.bury(p_now, p_queue, v_dead, array_fill({MAX_ATTEMPTS}::text, ARRAY[cardinality(v_dead)]));
        EXCEPTION WHEN lock_not_available THEN
            -- An open transaction is pausing one of their groups, so a later claim buries them.
        END;
    END IF;
    IF v_expired IS NOT NULL THEN
        INSERT INTO {schema}.notices SELECT * FROM unnest({schema}.places_of(p_queue, v_expired));
        UPDATE {schema}.jobs SET stage = 3, running = false, due_at = NULL, last_claims = NULL, low = NULL
        WHERE ctid = ANY ({schema}.rows_of(p_queue, v_expired));
    END IF;
    IF v_back IS NOT NULL THEN
        PERFORM {schema}.put_back(p_now, p_queue, v_back, NULL);
    END IF;
END $$;

-- Look at the jobs that are due, and return whether there may be more.
CREATE OR REPLACE FUNCTION {schema}.tidy(p_now bigint, p_queue text, p_from bigint, p_bury boolean) RETURNS boolean
LANGUAGE plpgsql AS $$
DECLARE
    v_ids bigint[] := ARRAY(SELECT id FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = hashtext(p_queue)
        AND due_at >= p_from AND due_at <= p_now AND queue = p_queue
        ORDER BY queue_hash, due_at LIMIT {CLEANUP_LIMIT} FOR UPDATE SKIP LOCKED);
BEGIN
    PERFORM {schema}.clean(p_now, p_queue, v_ids, p_bury);
    PERFORM {schema}.resume(p_now, p_queue, s."group")
    FROM (SELECT "group" FROM {schema}.suspensions WHERE queue = p_queue AND until <= p_now FOR UPDATE SKIP LOCKED) s;
    RETURN cardinality(v_ids) = {CLEANUP_LIMIT};
END $$;

-- Lock the first jobs between two places of the line, at most p_n, or only the early ones among them. Return their
-- ranks, too, and whether some belong to groups.
CREATE OR REPLACE FUNCTION {schema}.lock_range(
    p_queue text, p_early boolean, p_from bigint[], p_to bigint[], p_n bigint,
    OUT o_rows tid[], OUT o_ids bigint[], OUT o_ranks integer[], OUT o_grouped boolean
) LANGUAGE plpgsql AS $$
BEGIN
    IF p_early THEN
        SELECT array_agg(ctid), array_agg(id), array_agg(rank), bool_or("group" IS NOT NULL)
        INTO o_rows, o_ids, o_ranks, o_grouped FROM (SELECT ctid, id, rank, "group" FROM {schema}.jobs
            WHERE stage = 4 AND early AND NOT running AND queue_hash = hashtext(p_queue) AND queue = p_queue
                AND (rank, place, turn) >= (p_from[1], p_from[2], p_from[3])
                AND (rank, place, turn) < (p_to[1], p_to[2], p_to[3])
            ORDER BY queue_hash, rank, place, turn LIMIT p_n FOR UPDATE SKIP LOCKED) locked;
    ELSE
        SELECT array_agg(ctid), array_agg(id), array_agg(rank), bool_or("group" IS NOT NULL)
        INTO o_rows, o_ids, o_ranks, o_grouped FROM (SELECT ctid, id, rank, "group" FROM {schema}.jobs
            WHERE stage = 4 AND NOT running AND queue_hash = hashtext(p_queue) AND queue = p_queue
                AND (rank, place, turn) >= (p_from[1], p_from[2], p_from[3]) AND rank <= p_to[1]
                AND (rank, place, turn) < (p_to[1], p_to[2], p_to[3])
            ORDER BY queue_hash, rank, place, turn LIMIT p_n FOR UPDATE SKIP LOCKED) locked;
    END IF;
END $$;

-- Lock the first jobs of the line, unless the queue is ordered. If there are groups, only up to the next rank, because
-- the next job of a group steps in at once and may have a better one. p_new: there may be a rank before the first one
-- that has a front. p_early: there are early jobs.
CREATE OR REPLACE FUNCTION {schema}.lock_first(
    p_front {schema}.fronts, p_n bigint, p_min_priority bigint, p_new boolean, p_early boolean,
    OUT o_rows tid[], OUT o_ids bigint[], OUT o_ranks integer[], OUT o_grouped boolean
) LANGUAGE plpgsql AS $$
DECLARE
    v_floor bigint := coalesce(-p_min_priority + 1, 2147483648);
    v_from bigint[];
    v_to bigint[];
    v_found record;
BEGIN
    o_rows := '{}';
    o_grouped := false;
    -- Before the first rank that has a front, then from each front to the next one, after the early jobs before it.
    FOR i IN 0 .. cardinality(p_front.ranks) LOOP
        CONTINUE WHEN i = 0 AND NOT p_new;
        EXIT WHEN p_front.ranks[i] >= v_floor;
        v_from := ARRAY[coalesce(p_front.ranks[i], -2147483648), coalesce(p_front.places[i], -9223372036854775808),
            coalesce(p_front.turns[i], 0)];
        v_to := ARRAY[least(p_front.ranks[i + 1], v_floor), -9223372036854775808, 0];
        FOR v_early IN REVERSE (p_early AND i > 0)::integer .. 0 LOOP
            v_found := CASE WHEN v_early = 1 THEN {schema}.lock_range(p_front.queue, true,
                    ARRAY[v_from[1], -9223372036854775808, 0], v_from, p_n - cardinality(o_rows))
                ELSE {schema}.lock_range(p_front.queue, false, v_from, v_to, p_n - cardinality(o_rows)) END;
            IF v_found.o_rows IS NOT NULL THEN
                o_rows := o_rows || v_found.o_rows;
                o_ids := o_ids || v_found.o_ids;
                o_ranks := o_ranks || v_found.o_ranks;
                o_grouped := v_found.o_grouped OR o_grouped;
                IF cardinality(o_rows) = p_n OR o_grouped THEN
                    RETURN;
                END IF;
            END IF;
        END LOOP;
    END LOOP;
END $$;

-- Take jobs of paused groups out of the line, and return whether there were any. resume waits for the lock on the
-- suspension, so it finds these jobs.
CREATE OR REPLACE FUNCTION {schema}.set_aside(p_now bigint, p_queue text, p_rows tid[]) RETURNS boolean
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE {schema}.jobs SET stage = 5 WHERE ctid = ANY (ARRAY(
        SELECT j.ctid FROM {schema}.jobs j JOIN {schema}.suspensions s ON s.queue = p_queue AND s."group" = j."group"
        WHERE j.ctid = ANY (p_rows) AND coalesce(s.until > p_now, true) FOR KEY SHARE OF s SKIP LOCKED));
    RETURN FOUND;
END $$;

-- The next jobs of groups step in behind jobs that were just claimed, unless as many as may are running. Without the
-- lock of fill_places, that is left to the next claim.
CREATE OR REPLACE FUNCTION {schema}.step_in(
    p_now bigint, p_options {schema}.queues, p_front {schema}.fronts, p_ids bigint[], p_locked boolean
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_limit integer := p_options.max_running_per_group;
    v_queue text := p_front.queue;
    v_free {schema}.notices[] := {schema}.places_of(v_queue, p_ids);
BEGIN
    IF p_locked IS NOT TRUE AND NOT pg_try_advisory_xact_lock({schema}.lock_of(v_queue)) THEN
        INSERT INTO {schema}.notices SELECT * FROM unnest(v_free);
        RETURN;
    END IF;
    IF v_limit IS NOT NULL THEN
        v_free := ARRAY(SELECT free FROM unnest(v_free) AS free
            WHERE v_limit > (SELECT count(*) FROM (SELECT FROM {schema}.jobs
                WHERE stage >= 4 AND {schema}.is_in_group(jobs, v_queue, free."group")
                    AND moved >= p_front.ahead_from LIMIT v_limit) running));
    END IF;
    PERFORM {schema}.renew_notices(
        {schema}.give_places(p_now, false, {schema}.horizon(v_queue, false), v_free, true));
END $$;

-- Up to p_n claimed jobs. A row without an id means that the caller has to call again: attempts 1, because there is
-- more to tidy or to fill; attempts 0, because another claim is filling places now.
CREATE OR REPLACE FUNCTION {schema}.claim(
    p_now bigint, p_queue text, p_worker_id text, p_n bigint, p_visibility bigint, p_min_priority bigint
) RETURNS SETOF {schema}.jobs LANGUAGE plpgsql AS $$
DECLARE
    v_now bigint := {schema}.clock(p_now);
    v_options {schema}.queues;
    v_front {schema}.fronts;
    v_is_due boolean;
    v_has_notices boolean;
    v_has_late boolean := false;
    v_held bigint := 0;
    v_is_paused boolean;
    v_has_new_rank boolean;
    v_has_early boolean;
    v_has_one_rank boolean;
    v_is_turned boolean;
    v_has_heads boolean := false;
    v_at integer;
    v_is_locked boolean;
    v_moves boolean;
    v_is_untidy boolean := false;
    v_is_early boolean;
    v_runs_long boolean := false;
    v_has_limits boolean;
    v_has_room boolean := false;
    v_more boolean := false;
    v_row tid;
    v_rows tid[];
    v_entries tid[];
    v_standing bigint;
    v_ids bigint[];
    v_ranks integer[];
    v_grouped boolean := false;
    v_tokens bigint[];
    v_left bigint := p_n;
    v_count bigint;
    v_below bigint;
    v_token bigint;
    v_job {schema}.jobs;
BEGIN
    SELECT * INTO v_options FROM {schema}.queues WHERE name = p_queue;
    IF NOT FOUND THEN
        v_options := {schema}.queue_options(p_queue);
    END IF;
    v_has_limits := v_options.limits IS NOT NULL OR v_options.group_gap IS NOT NULL;
    SELECT * INTO v_front FROM {schema}.fronts WHERE queue = p_queue AND p_now IS NULL;
    IF NOT FOUND THEN
        v_front := {schema}.no_front(p_queue);
    END IF;
    v_is_early := abs(v_now - v_front.moved_at) <= 150000;
    v_moves := p_now IS NULL AND (v_front.horizon_xid IS NULL OR NOT v_is_early);
    IF v_moves AND NOT v_is_early AND pg_try_advisory_xact_lock({schema}.lock_of(p_queue)) THEN
        -- Then jobs whose claims have lapsed are due, and come back to their places before any job is handed out.
        v_runs_long := {schema}.enter_deadlines(v_now, v_front, v_options.transport);
    END IF;
    IF v_options.group_gap IS NOT NULL AND (v_moves OR p_now IS NOT NULL) THEN
        PERFORM {schema}.follow_clock(p_now, v_options);
    END IF;
    SELECT EXISTS (SELECT 1 FROM {schema}.jobs WHERE due_at IS NOT NULL AND queue_hash = hashtext(p_queue)
            AND due_at >= v_front.due_from AND due_at <= v_now AND queue = p_queue),
        EXISTS (SELECT 1 FROM {schema}.notices WHERE queue_hash = hashtext(p_queue) AND id >= v_front.notices_from
            AND queue = p_queue),
        EXISTS (SELECT 1 FROM {schema}.suspensions WHERE queue = p_queue)
    INTO v_is_due, v_has_notices, v_is_paused;
    IF v_is_due OR v_is_paused THEN
        v_is_untidy := {schema}.tidy(v_now, p_queue, v_front.due_from, true);
        v_has_notices := true;
        v_is_paused := EXISTS (SELECT 1 FROM {schema}.suspensions WHERE queue = p_queue);
    END IF;
    IF v_options.transport AND (v_moves OR p_now IS NOT NULL) THEN
        PERFORM {schema}.place_strays(v_front);
    END IF;
    LOOP
        -- As long as jobs are due, expired ones may stand in the line.
        EXIT WHEN v_is_untidy;
        IF v_has_notices OR v_moves THEN
            v_is_locked := pg_try_advisory_xact_lock({schema}.lock_of(p_queue));
            IF v_has_notices THEN
                v_more := CASE WHEN v_is_locked THEN {schema}.fill_places(v_now, v_options, v_front) END OR v_more;
            END IF;
            IF v_is_locked AND v_moves THEN
                PERFORM {schema}.move_fronts_on(v_now, v_front, v_options.transport, v_runs_long);
                v_moves := false;
            END IF;
        END IF;
        IF v_options.ordered AND v_has_notices AND v_more IS NOT TRUE THEN
            -- Another claim is handling these notices, or a settlement has locked a job. A lower id may have come.
            v_has_late := EXISTS (SELECT 1 FROM {schema}.notices WHERE queue_hash = hashtext(p_queue)
                AND id >= v_front.notices_from AND queue = p_queue);
        END IF;
        EXIT WHEN v_left <= 0 OR v_is_paused AND {schema}.is_paused(v_now, p_queue, '');
        IF v_options.limits IS NOT NULL AND NOT v_has_room THEN
            SELECT o_n, o_now INTO v_left, v_now FROM {schema}.count_room(p_now, v_options.limits, v_left);
            v_has_room := true;
            EXIT WHEN v_left = 0;
        END IF;
        IF v_left = 1 AND v_options.ordered THEN
            -- The groups of a transport that were never claimed have a front of their own.
            v_at := 1 + v_options.transport::integer;
            v_has_heads := (SELECT true FROM {schema}.line WHERE queue_hash = hashtext(p_queue)
                    AND rank < coalesce(v_front.ranks[1], 2147483647)
                    ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL
                OR (SELECT true FROM {schema}.line WHERE queue_hash = hashtext(p_queue)
                    AND (rank, place, turn) >= (v_front.ranks[v_at], v_front.places[v_at], v_front.turns[v_at])
                    ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL
                OR v_options.transport AND (SELECT true FROM {schema}.line WHERE queue_hash = hashtext(p_queue)
                    AND rank = v_front.ranks[1] AND place = v_front.places[1] AND turn >= v_front.turns[1]
                    ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL;
        END IF;
        -- Jobs may have come before the fronts. The order makes sure that PostgreSQL uses the index of the line.
        IF v_left = 1 AND NOT v_has_heads OR NOT v_options.ordered THEN
            SELECT v_front.ranks = '{}'
                OR (SELECT true FROM {schema}.jobs WHERE stage = 4 AND queue_hash = hashtext(p_queue)
                    AND queue = p_queue AND rank < v_front.ranks[1]
                    ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL
                OR v_options.transport AND (SELECT true FROM {schema}.jobs WHERE stage = 4
                    AND queue_hash = hashtext(p_queue) AND queue = p_queue
                    AND rank > v_front.ranks[cardinality(v_front.ranks)]
                    ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL,
                (SELECT true FROM {schema}.jobs WHERE stage = 4 AND early AND queue_hash = hashtext(p_queue)
                    AND queue = p_queue ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NOT NULL,
                v_options.transport AND v_front.ranks <> '{}' AND (SELECT true FROM {schema}.jobs WHERE stage = 4
                    AND queue_hash = hashtext(p_queue) AND queue = p_queue AND rank = v_front.ranks[1]
                    AND place = 0 AND turn >= v_front.turns[1] ORDER BY queue_hash, rank, place, turn LIMIT 1) IS NULL
            INTO v_has_new_rank, v_has_early, v_is_turned;
            v_has_one_rank := NOT v_has_new_rank AND v_front.ranks[1] = v_front.ranks[cardinality(v_front.ranks)];
        END IF;
        IF v_left = 1 AND NOT v_is_paused AND NOT v_has_late AND NOT v_has_limits AND NOT v_has_heads
                AND (v_has_one_rank OR NOT v_options.transport) THEN
            -- One job has a shorter way: from each front to the next rank, after the early jobs before it, until there
            -- is a job. The first front of a transport is that of the groups which were never claimed.
            v_token := nextval('{schema}.counter');
            FOR i IN 1 - v_has_new_rank::integer + v_is_turned::integer .. cardinality(v_front.ranks) LOOP
                EXIT WHEN v_front.ranks[i] > -p_min_priority;
                v_below := least(CASE WHEN NOT v_options.transport THEN v_front.ranks[i + 1] END, 1 - p_min_priority,
                    2147483648);
                IF v_has_early THEN
                    SELECT ctid INTO v_row FROM {schema}.jobs
                    WHERE stage = 4 AND early AND NOT running AND queue_hash = hashtext(p_queue) AND queue = p_queue
                        AND rank = v_front.ranks[i] AND place <= v_front.places[i]
                        AND (place, turn) < (v_front.places[i], v_front.turns[i])
                    ORDER BY queue_hash, rank, place, turn LIMIT 1 FOR UPDATE SKIP LOCKED;
                END IF;
                UPDATE {schema}.jobs j SET running = true, token = v_token, worker_id = p_worker_id,
                    attempts = j.attempts + 1, claimed_at = v_now,
                    claim_expires_at = v_now + coalesce(p_visibility, j.visibility), early = false,
                    due_at = CASE WHEN p_now IS NOT NULL OR due_at IS NOT NULL OR early
                            OR coalesce(p_visibility, j.visibility) < 300000
                        THEN v_now + coalesce(p_visibility, j.visibility) + 1 END,
                    key = CASE WHEN key_until IS NOT NULL THEN key END,
                    last_claims = CASE WHEN "group" IS NOT NULL THEN {schema}.add_claim(last_claims,
                        CASE WHEN v_options.transport THEN 0 ELSE rank END, v_now, v_token) END
                WHERE ctid = coalesce(v_row, (SELECT ctid FROM {schema}.jobs WHERE stage = 4 AND NOT running
                        AND queue_hash = hashtext(p_queue) AND queue = p_queue AND (rank, place, turn)
                            >= (coalesce(v_front.ranks[i], -2147483648),
                                coalesce(v_front.places[i], -9223372036854775808), coalesce(v_front.turns[i], 0))
                        AND rank < v_below
                    ORDER BY queue_hash, rank, place, turn LIMIT 1 FOR UPDATE SKIP LOCKED))
                RETURNING j.* INTO v_job;
                IF FOUND THEN
                    RETURN NEXT v_job;
                    IF v_job."group" IS NOT NULL AND NOT v_options.ordered THEN
                        PERFORM {schema}.step_in(v_now, v_options, v_front, ARRAY[v_job.id], v_is_locked);
                    END IF;
                    RETURN;
                END IF;
            END LOOP;
        END IF;
        IF v_options.ordered THEN
            SELECT * INTO v_rows, v_ids, v_entries FROM {schema}.lock_heads(v_front, v_left + v_held,
                p_min_priority, v_options.transport);
        ELSE
            SELECT * INTO v_rows, v_ids, v_ranks, v_grouped FROM {schema}.lock_first(
                v_front, v_left, p_min_priority, v_has_new_rank, v_has_early);
        END IF;
        IF v_has_late THEN
            v_count := cardinality(v_rows);
            SELECT array_agg(first.ctid ORDER BY at), array_agg(first.id ORDER BY at), array_agg(entry ORDER BY at)
            INTO v_rows, v_ids, v_entries
            FROM unnest(v_rows, v_ids, v_entries) WITH ORDINALITY AS first (ctid, id, entry, at)
                JOIN {schema}.jobs j ON j.ctid = first.ctid WHERE "group" IS NULL OR "group" NOT IN (
                    SELECT unnest(coalesce(groups, ARRAY["group"])) FROM {schema}.notices
                    WHERE queue_hash = hashtext(p_queue) AND id >= v_front.notices_from AND queue = p_queue);
            IF v_rows IS NULL AND v_is_locked AND v_count = v_left + v_held THEN
                -- These groups wait for open transactions. Others may stand behind them.
                v_held := v_count * 2;
                v_has_notices := false;
                CONTINUE;
            END IF;
            v_rows := v_rows[: v_left];
            v_ids := v_ids[: v_left];
            v_entries := v_entries[: v_left];
        END IF;
        EXIT WHEN coalesce(v_rows, '{}') = '{}';
        IF v_options.ordered AND (v_is_paused OR v_options.group_gap IS NOT NULL) THEN
            -- The checks of groups need the places in the rows of the jobs.
            CONTINUE WHEN {schema}.write_places(v_now, v_options.transport, p_queue, v_ids, v_entries);
        END IF;
        CONTINUE WHEN v_is_paused AND {schema}.set_aside(v_now, p_queue, v_rows)
            OR v_options.group_gap IS NOT NULL AND {schema}.hold_back(v_now, v_options, v_rows);
        v_has_notices := false;
        IF v_grouped THEN
            -- The next job of a group may have a better rank than the last ones here.
            v_count := (SELECT count(*) FROM unnest(v_ranks) AS r (rank) WHERE rank = v_ranks[1]);
            v_rows := v_rows[: v_count];
            v_ids := v_ids[: v_count];
        END IF;
        v_standing := cardinality(array_remove(v_entries, NULL));
        IF v_standing > 0 THEN
            DELETE FROM {schema}.line WHERE ctid = ANY (v_entries);
            GET DIAGNOSTICS v_count = ROW_COUNT;
            -- If an entry was gone, the job has lost its place meanwhile, and perhaps got another one.
            CONTINUE WHEN v_count < v_standing
                AND {schema}.write_places(v_now, v_options.transport, p_queue, v_ids, v_entries);
            IF p_now IS NULL THEN
                INSERT INTO {schema}.new_claims VALUES (nextval('{schema}.counter'), hashtext(p_queue), v_ids);
            END IF;
        END IF;
        v_tokens := ARRAY(SELECT nextval('{schema}.counter') FROM unnest(v_rows));
        IF v_has_limits THEN
            PERFORM {schema}.note_starts(v_now, v_options, v_rows, v_tokens);
        END IF;
        RETURN QUERY UPDATE {schema}.jobs j SET running = true, token = c.token, worker_id = p_worker_id,
            attempts = j.attempts + 1, claimed_at = v_now,
            claim_expires_at = v_now + coalesce(p_visibility, j.visibility), early = false,
            due_at = CASE WHEN p_now IS NOT NULL OR due_at IS NOT NULL OR early
                    OR coalesce(p_visibility, j.visibility) < 300000
                THEN v_now + coalesce(p_visibility, j.visibility) + 1 END,
            key = CASE WHEN key_until IS NOT NULL THEN key END,
            last_claims = CASE WHEN "group" IS NOT NULL AND stage = 4 THEN {schema}.add_claim(last_claims,
                CASE WHEN v_options.transport THEN 0 ELSE rank END, v_now, c.token) END
        FROM unnest(v_rows, v_tokens) AS c (ctid, token) WHERE j.ctid = c.ctid
        RETURNING j.*;
        GET DIAGNOSTICS v_count = ROW_COUNT;
        v_left := v_left - v_count;
        IF v_grouped THEN
            PERFORM {schema}.step_in(v_now, v_options, v_front, v_ids, v_is_locked);
        END IF;
        EXIT WHEN v_left = 0;
    END LOOP;
    IF v_left > 0 AND (v_is_untidy OR v_more IS NOT FALSE) THEN
        v_job := NULL;
        v_job.attempts := coalesce(v_is_untidy OR v_more, false)::integer;
        RETURN NEXT v_job;
    END IF;
END $$;

-- After many jobs were enqueued into groups, the publisher puts the next job of each group into the line, so that the
-- next claims need not. Return whether there may be more.
CREATE OR REPLACE FUNCTION {schema}.fill_line(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    v_front {schema}.fronts;
BEGIN
    SELECT * INTO v_front FROM {schema}.fronts WHERE queue = p_queue AND p_now IS NULL;
    IF NOT FOUND THEN
        v_front := {schema}.no_front(p_queue);
    END IF;
    RETURN pg_try_advisory_xact_lock({schema}.lock_of(p_queue))
        AND {schema}.fill_places({schema}.clock(p_now), {schema}.queue_options(p_queue), v_front);
END $$;
