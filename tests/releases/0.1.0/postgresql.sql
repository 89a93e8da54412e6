SET check_function_bodies = false;
CREATE SCHEMA rota;
CREATE FUNCTION rota.ack(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_results text[]) RETURNS boolean[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.ack_ids(p_now bigint, p_queue text, p_ids bigint[], p_worker_id text, p_strict boolean) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.ack_one(p_now bigint, p_queue text, p_id bigint, p_token bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.add_claim(p_last_claims bigint[], p_rank integer, p_now bigint, p_token bigint) RETURNS bigint[] LANGUAGE sql IMMUTABLE AS '';
CREATE TABLE rota.jobs (
    id bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    attempts bigint DEFAULT 0 NOT NULL,
    releases bigint DEFAULT 0 NOT NULL,
    queue_hash integer NOT NULL,
    rank integer NOT NULL,
    priority integer NOT NULL,
    stage smallint NOT NULL,
    early boolean DEFAULT false NOT NULL,
    running boolean DEFAULT false NOT NULL,
    group_key bigint,
    moved bigint,
    settled_xid xid8,
    expires_at bigint,
    token bigint,
    claimed_at bigint,
    claim_expires_at bigint,
    due_at bigint,
    keep_dead bigint,
    key_until bigint,
    max_attempts bigint,
    batch bigint,
    is_witness boolean,
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text COLLATE pg_catalog."C",
    worker_id text COLLATE pg_catalog."C",
    name text COLLATE pg_catalog."C",
    key text COLLATE pg_catalog."C",
    last_claims bigint[],
    low bigint[],
    headers text,
    payload text NOT NULL,
    last_error text,
    failures text,
    progress text,
    cause text
)
WITH (fillfactor='50', autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0', autovacuum_analyze_scale_factor='0.2');
CREATE FUNCTION rota.add_failure(j rota.jobs, p_now bigint, p_error text) RETURNS text LANGUAGE plpgsql IMMUTABLE AS '';
CREATE FUNCTION rota.bury(p_now bigint, p_queue text, p_ids bigint[], p_reasons text[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.bury_expired(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.callback_if_ended(p_now bigint, p_batch bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.cancel(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.cancel_batch(p_now bigint, p_batch bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.causes(p_queue text, p_group text) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.claim(p_now bigint, p_queue text, p_worker_id text, p_n bigint, p_visibility bigint, p_min_priority bigint) RETURNS SETOF rota.jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.claimed_jobs(p_queue text) RETURNS SETOF bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.clean(p_now bigint, p_queue text, p_ids bigint[], p_bury boolean) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.clock(p_now bigint) RETURNS bigint LANGUAGE sql AS '';
CREATE FUNCTION rota.count_ready(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.count_room(p_now bigint, p_keys text[], p_n bigint, OUT o_n bigint, OUT o_now bigint) RETURNS record LANGUAGE plpgsql AS '';
CREATE TABLE rota.limits (
    full_at bigint NOT NULL,
    gap bigint,
    burst bigint,
    max_running integer,
    key text NOT NULL COLLATE pg_catalog."C",
    rate text,
    hashes integer[],
    ids bigint[],
    tokens bigint[]
)
WITH (fillfactor='10');
CREATE FUNCTION rota.count_starts(l rota.limits, p_now bigint) RETURNS bigint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.define_limit(p_now bigint, p_key text, p_max_running bigint, p_rate text, p_gap bigint, p_burst bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE TABLE rota.ended_jobs (
    id bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    expires_at bigint,
    finished_at bigint NOT NULL,
    kept_until bigint,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    keep_dead bigint,
    key_until bigint,
    max_attempts bigint,
    attempts bigint NOT NULL,
    releases bigint NOT NULL,
    batch bigint,
    queue_hash integer NOT NULL,
    priority integer NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL COLLATE pg_catalog."C",
    "group" text COLLATE pg_catalog."C",
    name text COLLATE pg_catalog."C",
    key text COLLATE pg_catalog."C",
    headers text,
    payload text NOT NULL,
    last_error text,
    failures text,
    progress text,
    result text,
    reason text,
    cause text COLLATE pg_catalog."C"
)
WITH (autovacuum_vacuum_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');
CREATE FUNCTION rota.died_of(e rota.ended_jobs, p_queue text, p_group text, p_cause text, p_since bigint, p_until bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.due_at(p_stage integer, p_run_at bigint, p_expires_at bigint) RETURNS bigint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.end_jobs(p_now bigint, p_queue text, p_ids bigint[], p_state text, p_reasons text[], p_results text[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.enqueue(p_now bigint, p_queue text, p_payload text, p_visibility bigint, p_max_attempts bigint, p_backoff bigint, p_keep_done bigint, p_keep_dead bigint, p_group text, p_name text, p_delay bigint, p_run_at bigint, p_priority bigint, p_expires bigint, p_key text, p_unique_for bigint, p_headers text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.enqueue_batch(p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[], p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[], p_keys text[], p_unique_fors bigint[], p_on_conflict text[], p_name text, p_waits_for text, p_callback_queue text, p_callback text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE TABLE rota.batches (
    id bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    finished_at bigint,
    total bigint NOT NULL,
    callback_id bigint,
    queue text NOT NULL COLLATE pg_catalog."C",
    name text COLLATE pg_catalog."C",
    waits_for text NOT NULL COLLATE pg_catalog."C",
    callback_queue text NOT NULL COLLATE pg_catalog."C",
    callback text
);
CREATE FUNCTION rota.enqueue_callback(p_now bigint, p_batch rota.batches) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.enqueue_many(p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[], p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[], p_short boolean, p_batch bigint DEFAULT NULL::bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.enqueue_with_keys(p_now bigint, p_queue text, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[], p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[], p_keys text[], p_unique_fors bigint[], p_on_conflict text[], OUT o_ids bigint[], OUT o_holder bigint, OUT o_key text) RETURNS record LANGUAGE plpgsql AS '';
CREATE TABLE rota.fronts (
    queue text NOT NULL COLLATE pg_catalog."C",
    moved_at bigint NOT NULL,
    moved_number bigint NOT NULL,
    read_all_after bigint NOT NULL,
    due_from bigint NOT NULL,
    notices_from bigint NOT NULL,
    ahead_from bigint NOT NULL,
    ranks integer[] NOT NULL,
    places bigint[] NOT NULL,
    turns bigint[] NOT NULL,
    horizon_at bigint NOT NULL,
    horizon_number bigint NOT NULL,
    horizon_xid xid8
)
WITH (fillfactor='50');
CREATE FUNCTION rota.enter_deadlines(p_now bigint, p_front rota.fronts, p_transport boolean) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.explain_input(p_now bigint, p_queue text, p_id bigint, p_group text, OUT read_at bigint, OUT options text, OUT queue_since bigint, OUT queue_until bigint, OUT queue_reason text, OUT group_since bigint, OUT group_until bigint, OUT group_reason text, OUT next_id bigint, OUT running_ids bigint[], OUT group_starts_at bigint) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.failures(p_queue text, p_group text, p_name text, p_reason text, p_cause text, p_since bigint, p_until bigint, p_error text, p_first_minute bigint, p_limit bigint) RETURNS TABLE(cause text, jobs bigint, capped boolean, first_at bigint, last_at bigint, example bigint, last_error text, minutes bigint[]) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.fill_line(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE TABLE rota.notices (
    id bigint NOT NULL,
    queue_hash integer NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text COLLATE pg_catalog."C",
    low bigint[],
    last_claims bigint[],
    groups text[] COLLATE pg_catalog."C",
    ids bigint[]
)
WITH (toast_tuple_target='8160', autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE ONLY rota.notices REPLICA IDENTITY FULL;
CREATE TABLE rota.queues (
    name text NOT NULL COLLATE pg_catalog."C",
    options text NOT NULL,
    ordered boolean NOT NULL,
    transport boolean NOT NULL,
    pause_dead boolean NOT NULL,
    max_running_per_group integer,
    limits text[] COLLATE pg_catalog."C",
    group_gap bigint,
    group_burst bigint
);
CREATE FUNCTION rota.fill_place(p_now bigint, p_options rota.queues, p_ahead_from bigint, p_notice rota.notices) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.fill_places(p_now bigint, p_options rota.queues, p_front rota.fronts) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.find_key(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.first_ahead(p_front rota.fronts, p_number bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.first_of_group(p_queue text, p_group text, p_limit bigint) RETURNS SETOF rota.jobs LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.first_stage(p_now bigint, p_sorted_at bigint, p_ordered boolean, p_group text, p_run_at bigint, p_expires_at bigint) RETURNS smallint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.follow_clock(p_now bigint, p_options rota.queues) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.follow_limits(p_now bigint, p_queue text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.foresee(p_now bigint, p_queue text, p_ids bigint[]) RETURNS TABLE(id bigint, old_id bigint, "group" text, group_paused boolean, key text, key_taken boolean) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.forget(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_ended(p_now bigint, p_queue text, p_limit bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_keys(p_now bigint, p_queue text, p_until bigint, p_key text, p_limit bigint, OUT o_until bigint, OUT o_key text) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.free_claims(p_now bigint, l rota.limits) RETURNS rota.limits LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.free_groups(p_queue text, p_ordered boolean, p_groups text[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.full_at(p_full_at bigint, p_gap bigint, p_burst bigint, p_now bigint) RETURNS bigint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.give_place(p_now bigint, p_transport boolean, p_horizon bigint, p_queue text, p_group text, p_low bigint[], p_last_claims bigint[]) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.give_places(p_now bigint, p_transport boolean, p_horizon bigint, p_free rota.notices[], p_locked boolean) RETURNS rota.notices[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.group_key(p_queue text, p_group text) RETURNS bigint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.group_names(p_queue text, p_from bigint, p_limit bigint) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.group_priority(p_queue text, p_group text) RETURNS integer LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.group_start(p_now bigint, p_options rota.queues, p_group text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.has_many_groups(p_queue text, p_count bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.has_priorities(p_queue text, p_new boolean) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.heartbeat(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_extends bigint[], p_progress text[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.hold_back(p_now bigint, p_options rota.queues, p_rows tid[]) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.horizon(p_queue text, p_transport boolean) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.is_delayed(p_now bigint, p_run_at bigint, p_enqueued_at bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.is_in_group(j rota.jobs, p_queue text, p_group text) RETURNS boolean LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.is_ordered(p_queue text) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.is_paused(p_now bigint, p_queue text, p_group text) RETURNS boolean LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.is_spent(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.is_valid(j rota.jobs, p_now bigint, p_transport boolean) RETURNS boolean LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.jobs_of_group(p_queue text, p_group text, p_limit bigint) RETURNS SETOF bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.jobs_to_move(p_hash bigint, p_after bigint, p_above bigint, p_last bigint, p_limit bigint) RETURNS TABLE(queue_hash integer, id bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.keeps_dead(p_batch bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.last_claim(p_last_claims bigint[], p_rank integer) RETURNS bigint[] LANGUAGE plpgsql IMMUTABLE AS '';
CREATE FUNCTION rota.last_number(OUT o_number bigint, OUT o_xid text) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.left_by(p_ended bigint, j rota.jobs) RETURNS rota.notices LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.limit_rows(p_now bigint, p_keys text[]) RETURNS TABLE(key text, max_running integer, rate text, running bigint, next_start_at bigint) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.list_groups(p_now bigint, p_queue text, p_limit bigint, p_after text, p_count bigint, p_paused boolean) RETURNS TABLE(name text, jobs bigint, running bigint, priority bigint, oldest_at bigint, last_claimed_at bigint, since bigint, until bigint, reason text, max_running_per_group integer, rate_per_group text, starts_at bigint) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lock_first(p_front rota.fronts, p_n bigint, p_min_priority bigint, p_new boolean, p_early boolean, OUT o_rows tid[], OUT o_ids bigint[], OUT o_ranks integer[], OUT o_grouped boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lock_heads(p_front rota.fronts, p_n bigint, p_min_priority bigint, p_transport boolean, OUT o_rows tid[], OUT o_ids bigint[], OUT o_entries tid[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lock_jobs(p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lock_key(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lock_of(p_queue text) RETURNS bigint LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.lock_range(p_queue text, p_early boolean, p_from bigint[], p_to bigint[], p_n bigint, OUT o_rows tid[], OUT o_ids bigint[], OUT o_ranks integer[], OUT o_grouped boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.log_action(p_now bigint, p_who text, p_command text, p_queue text, p_outcome text, p_ids text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.look_at_batches(p_now bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lower_start(p_queue text, p_group text, p_id bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.lowest() RETURNS bigint[] LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.matches(e rota.ended_jobs, p_name text, p_reason text, p_error text) RETURNS boolean LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.move_fronts_on(p_now bigint, p_front rota.fronts, p_transport boolean, p_more boolean) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.move_in(p_now bigint, p_kind text, p_records json, p_ended json, p_before text, p_note text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.move_in_batches(p_now bigint, p_batches json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.move_in_jobs(p_now bigint, p_jobs json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.newest_claim(p_queue text, p_group text) RETURNS bigint LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.next_due(p_now bigint, p_queue text, p_elapsed bigint, OUT o_now bigint, OUT o_due_at bigint, OUT o_has_ready boolean, OUT o_group_starts_at bigint, OUT o_starts_at bigint, OUT o_ends_count boolean) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.next_group(p_queue text, p_key bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.no_front(p_queue text) RETURNS rota.fronts LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.note_caller() RETURNS void LANGUAGE sql AS '';
CREATE FUNCTION rota.note_move(p_note text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.note_starts(p_now bigint, p_options rota.queues, p_rows tid[], p_tokens bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.oldest_ready(p_now bigint, p_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.overview(p_now bigint, p_limit bigint) RETURNS TABLE(name text, ready bigint, running bigint, oldest_ready_at bigint, has_dead boolean, has_paused_groups boolean, since bigint, until bigint, reason text) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.pass_on(p_now bigint, p_free rota.notices[]) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.pass_places(p_now bigint, p_transport boolean, p_horizon bigint, p_free rota.notices[]) RETURNS rota.notices[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.pause(p_now bigint, p_queue text, p_group text, p_reason text, p_until bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.with_claim(p_transport boolean, p_before bigint[], p_last bigint[]) RETURNS bigint[] LANGUAGE sql IMMUTABLE AS '';
CREATE TABLE rota.heads (
    group_key bigint NOT NULL,
    id bigint NOT NULL,
    low bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    rank integer NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text NOT NULL COLLATE pg_catalog."C",
    last_claims bigint[]
)
WITH (fillfactor='50', autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE ONLY rota.heads REPLICA IDENTITY FULL;
CREATE VIEW rota.kept_jobs AS
 SELECT ended_jobs.queue_hash,
    ended_jobs.queue,
    ended_jobs.id,
    ended_jobs.state,
    ended_jobs."group",
    ended_jobs.name,
    ended_jobs.payload,
    ended_jobs.headers,
    ended_jobs.priority,
    ended_jobs.attempts,
    ended_jobs.max_attempts,
    ended_jobs.releases,
    ended_jobs.run_at,
    ended_jobs.enqueued_at,
    ended_jobs.expires_at,
    (NULL::text COLLATE "C") AS worker_id,
    NULL::bigint AS claimed_at,
    NULL::bigint AS claim_expires_at,
    ended_jobs.visibility,
    ended_jobs.backoff,
    ended_jobs.keep_done,
    ended_jobs.keep_dead,
    ended_jobs.key,
    ended_jobs.batch,
    ended_jobs.last_error,
    ended_jobs.failures,
    ended_jobs.progress,
    ended_jobs.result,
    ended_jobs.reason,
    ended_jobs.cause,
    ended_jobs.finished_at,
    ended_jobs.key_until,
    NULL::bigint AS parked_until,
    NULL::bigint[] AS last_claims
   FROM rota.ended_jobs;
CREATE VIEW rota.live_jobs AS
 SELECT jobs.queue_hash,
    jobs.queue,
    jobs.id,
    (
        CASE
            WHEN (jobs.worker_id IS NULL) THEN 'pending'::text
            ELSE 'processing'::text
        END COLLATE "C") AS state,
    jobs."group",
    jobs.name,
    jobs.payload,
    jobs.headers,
    jobs.priority,
    jobs.attempts,
    jobs.max_attempts,
    jobs.releases,
    jobs.run_at,
    jobs.enqueued_at,
    jobs.expires_at,
    jobs.worker_id,
        CASE
            WHEN (jobs.worker_id IS NOT NULL) THEN jobs.claimed_at
            ELSE NULL::bigint
        END AS claimed_at,
        CASE
            WHEN (jobs.worker_id IS NOT NULL) THEN jobs.claim_expires_at
            ELSE NULL::bigint
        END AS claim_expires_at,
    jobs.visibility,
    jobs.backoff,
    jobs.keep_done,
    jobs.keep_dead,
    jobs.key,
    jobs.batch,
    jobs.last_error,
    jobs.failures,
    jobs.progress,
    NULL::text AS result,
    NULL::text AS reason,
    (NULL::text COLLATE "C") AS cause,
    NULL::bigint AS finished_at,
    jobs.key_until,
        CASE
            WHEN (jobs.running AND (jobs.worker_id IS NULL)) THEN jobs.claim_expires_at
            ELSE NULL::bigint
        END AS parked_until,
        CASE
            WHEN (jobs.stage >= 4) THEN jobs.last_claims
            ELSE ( SELECT rota.with_claim(q.transport, h.last_claims,
                    CASE
                        WHEN jobs.running THEN ARRAY[jobs.token, jobs.claimed_at, (jobs.priority)::bigint]
                        ELSE NULL::bigint[]
                    END) AS with_claim
               FROM (rota.heads h
                 JOIN rota.queues q ON ((q.name = h.queue)))
              WHERE ((h.group_key = jobs.group_key) AND (h.id = jobs.id)))
        END AS last_claims
   FROM rota.jobs;
CREATE VIEW rota.all_jobs AS
 SELECT live_jobs.queue_hash,
    live_jobs.queue,
    live_jobs.id,
    live_jobs.state,
    live_jobs."group",
    live_jobs.name,
    live_jobs.payload,
    live_jobs.headers,
    live_jobs.priority,
    live_jobs.attempts,
    live_jobs.max_attempts,
    live_jobs.releases,
    live_jobs.run_at,
    live_jobs.enqueued_at,
    live_jobs.expires_at,
    live_jobs.worker_id,
    live_jobs.claimed_at,
    live_jobs.claim_expires_at,
    live_jobs.visibility,
    live_jobs.backoff,
    live_jobs.keep_done,
    live_jobs.keep_dead,
    live_jobs.key,
    live_jobs.batch,
    live_jobs.last_error,
    live_jobs.failures,
    live_jobs.progress,
    live_jobs.result,
    live_jobs.reason,
    live_jobs.cause,
    live_jobs.finished_at,
    live_jobs.key_until,
    live_jobs.parked_until,
    live_jobs.last_claims
   FROM rota.live_jobs
UNION ALL
 SELECT kept_jobs.queue_hash,
    kept_jobs.queue,
    kept_jobs.id,
    kept_jobs.state,
    kept_jobs."group",
    kept_jobs.name,
    kept_jobs.payload,
    kept_jobs.headers,
    kept_jobs.priority,
    kept_jobs.attempts,
    kept_jobs.max_attempts,
    kept_jobs.releases,
    kept_jobs.run_at,
    kept_jobs.enqueued_at,
    kept_jobs.expires_at,
    kept_jobs.worker_id,
    kept_jobs.claimed_at,
    kept_jobs.claim_expires_at,
    kept_jobs.visibility,
    kept_jobs.backoff,
    kept_jobs.keep_done,
    kept_jobs.keep_dead,
    kept_jobs.key,
    kept_jobs.batch,
    kept_jobs.last_error,
    kept_jobs.failures,
    kept_jobs.progress,
    kept_jobs.result,
    kept_jobs.reason,
    kept_jobs.cause,
    kept_jobs.finished_at,
    kept_jobs.key_until,
    kept_jobs.parked_until,
    kept_jobs.last_claims
   FROM rota.kept_jobs;
CREATE FUNCTION rota.peek(p_now bigint, p_queue text, p_n bigint) RETURNS SETOF rota.all_jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.place_of_limit(p_key text) RETURNS tid LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.place_strays(p_front rota.fronts) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.places_of(p_queue text, p_ids bigint[]) RETURNS rota.notices[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.protect_counter() RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS '';
CREATE FUNCTION rota.put_back(p_now bigint, p_queue text, p_ids bigint[], p_run_ats bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.queue_names() RETURNS SETOF text LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.queue_options(p_queue text) RETURNS rota.queues LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.ranks(p_front rota.fronts) RETURNS integer[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.redrive(p_now bigint, p_queue text, p_ids bigint[], p_tail boolean, p_times bigint[]) RETURNS TABLE(id bigint, old_id bigint, "group" text, group_paused boolean, key text, key_taken boolean) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.remove_jobs(p_now bigint, p_queue text, p_ids bigint[]) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.renew_notices(p_notices rota.notices[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.replace_job(p_now bigint, p_queue text, p_id bigint, p_payload text, p_delay bigint, p_run_at bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE TABLE rota.schedules (
    name text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    definition text NOT NULL,
    declared boolean NOT NULL,
    created_at bigint NOT NULL,
    next_at bigint NOT NULL,
    paused_at bigint,
    reason text,
    last_fire_time bigint,
    last_job bigint
);
CREATE FUNCTION rota.replace_schedule(p_now bigint, p_wait boolean, p_name text, p_version bigint, p_row rota.schedules, p_payloads text[], p_stamps bigint[], p_stamp_of bigint[], p_groups text[], p_names text[], p_delays bigint[], p_run_ats bigint[], p_priorities bigint[], p_expires bigint[], p_headers text[], p_keys text[], p_unique_fors bigint[], p_on_conflict text[], OUT o_replaced boolean, OUT o_ids bigint[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE TABLE rota.backlogs (
    at bigint NOT NULL,
    ready bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C"
);
CREATE FUNCTION rota.report(p_now bigint, p_worker text, p_about text, p_queues text[], p_tally_queues text[], p_names text[], p_done bigint[], p_failed bigint[], p_retried bigint[], p_durations bigint[]) RETURNS SETOF rota.backlogs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.resume(p_now bigint, p_queue text, p_group text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.rows_of(p_queue text, p_ids bigint[]) RETURNS tid[] LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.run_now(p_now bigint, p_queue text, p_id bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.running_claims(l rota.limits) RETURNS rota.limits LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.search(p_now bigint, p_text text, p_id bigint) RETURNS TABLE(name text, job bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.set_aside(p_now bigint, p_queue text, p_rows tid[]) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.settle(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_outcomes text[], p_delays bigint[], p_errors text[], p_causes text[], p_results text[], p_strict boolean) RETURNS boolean[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.settle_and_pause(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_outcomes text[], p_delays bigint[], p_errors text[], p_causes text[], p_results text[], p_strict boolean, p_pauses text[]) RETURNS boolean[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.settled_xid(p_ordered boolean) RETURNS xid8 LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.sorted_at(p_now bigint) RETURNS bigint LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.standing(p_transport boolean, p_last_claims bigint[], p_rank integer, p_ready bigint, p_id bigint) RETURNS bigint[] LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.standing_in_line(p_front rota.fronts, p_transport boolean, p_rank integer, p_region integer) RETURNS TABLE(entry tid, id bigint, place bigint, turn bigint) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota.stats(p_now bigint, p_queue text, p_limit bigint, OUT pending bigint, OUT processing bigint, OUT done bigint, OUT dead bigint, OUT ready bigint, OUT oldest_ready_at bigint, OUT since bigint, OUT until bigint, OUT reason text, OUT read_at bigint) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.step_in(p_now bigint, p_options rota.queues, p_front rota.fronts, p_ids bigint[], p_locked boolean) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.stood(p_ordered boolean, p_id bigint, p_low bigint[]) RETURNS bigint[] LANGUAGE sql IMMUTABLE AS '';
CREATE FUNCTION rota.store_options(p_now bigint, p_queue text, p_before text, p_options text, p_ordered boolean, p_transport boolean, p_pause_dead boolean, p_max_running_per_group bigint, p_limits text[], p_group_gap bigint, p_group_burst bigint, p_own_limit text, p_max_running bigint, p_rate text, p_gap bigint, p_burst bigint, p_only_empty boolean, OUT o_stored boolean, OUT o_live boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.take_heads(p_transport boolean, p_free rota.notices[]) RETURNS rota.notices[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.take_place_back(p_queue text, p_id bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.tidy(p_now bigint, p_queue text, p_from bigint, p_bury boolean) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.wake_callers(p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.without_rank(p_last_claims bigint[], p_rank integer) RETURNS bigint[] LANGUAGE plpgsql IMMUTABLE AS '';
CREATE FUNCTION rota.write_places(p_now bigint, p_transport boolean, p_queue text, p_ids bigint[], p_entries tid[]) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE TABLE rota.actions (
    id bigint NOT NULL,
    at bigint NOT NULL,
    who text NOT NULL,
    command text NOT NULL,
    queue text COLLATE pg_catalog."C",
    outcome text,
    ids text NOT NULL
);
ALTER TABLE rota.actions ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME rota.actions_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE UNLOGGED TABLE rota.awaited (
    job_id bigint NOT NULL,
    queue_hash integer NOT NULL,
    channel text NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE TABLE rota.batch_checks (
    batch bigint NOT NULL
);
ALTER TABLE ONLY rota.batch_checks REPLICA IDENTITY FULL;
CREATE VIEW rota.batch_rows AS
 SELECT b.id,
    b.name,
    b.queue,
    b.waits_for AS "when",
    b.enqueued_at,
    b.total,
    ( SELECT count(*) AS count
           FROM rota.jobs
          WHERE (jobs.batch = b.id)) AS open,
    ( SELECT count(*) AS count
           FROM rota.ended_jobs
          WHERE ((ended_jobs.batch = b.id) AND (ended_jobs.state = 'dead'::text))) AS dead,
    b.callback_queue,
    b.callback_id,
    b.finished_at
   FROM rota.batches b;
CREATE SEQUENCE rota.counter
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE rota.group_starts (
    full_at bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text NOT NULL COLLATE pg_catalog."C"
)
WITH (fillfactor='70', autovacuum_vacuum_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');
CREATE TABLE rota.keys (
    job_id bigint NOT NULL,
    until bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE rota.line (
    id bigint NOT NULL,
    place bigint NOT NULL,
    turn bigint NOT NULL,
    queue_hash integer NOT NULL,
    rank integer NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE ONLY rota.line REPLICA IDENTITY FULL;
CREATE TABLE rota.meta (
    one smallint NOT NULL,
    schema_version integer NOT NULL,
    functions text NOT NULL,
    compatible_from integer NOT NULL,
    migrated_at timestamp with time zone DEFAULT clock_timestamp() NOT NULL,
    server_started timestamp with time zone DEFAULT pg_postmaster_start_time() NOT NULL,
    table_file oid NOT NULL,
    CONSTRAINT meta_one_check CHECK ((one = 1))
);
CREATE TABLE rota.move (
    note text NOT NULL
);
ALTER TABLE ONLY rota.move REPLICA IDENTITY FULL;
CREATE TABLE rota.new_claims (
    id bigint NOT NULL,
    queue_hash integer NOT NULL,
    ids bigint[] NOT NULL
)
WITH (toast_tuple_target='8160', autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE ONLY rota.new_claims REPLICA IDENTITY FULL;
CREATE TABLE rota.prioritized (
    queue text NOT NULL COLLATE pg_catalog."C"
);
ALTER TABLE ONLY rota.prioritized REPLICA IDENTITY FULL;
CREATE TABLE rota.suspensions (
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text NOT NULL COLLATE pg_catalog."C",
    since bigint NOT NULL,
    until bigint,
    reason text
);
CREATE TABLE rota.tallies (
    at bigint NOT NULL,
    done bigint NOT NULL,
    failed bigint NOT NULL,
    retried bigint NOT NULL,
    duration bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C"
)
WITH (fillfactor='50');
CREATE TABLE rota.workers (
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    id text NOT NULL COLLATE pg_catalog."C",
    about text NOT NULL
)
WITH (fillfactor='50');
INSERT INTO rota.actions OVERRIDING SYSTEM VALUE VALUES (1, 1800000033000000, 'ada@laptop', 'rota redrive mails 17', 'mails', '1 job', '[17]');
INSERT INTO rota.backlogs VALUES (1800000000000000, 3, 'mails');
INSERT INTO rota.backlogs VALUES (1800000000000000, 9, 'steps');
INSERT INTO rota.batches VALUES (84, 1800000033000000, 1800000033000000, 2, 89, 'parts', 'ended', 'settled', 'parts', NULL);
INSERT INTO rota.batches VALUES (90, 1800000033000000, NULL, 2, NULL, 'parts', 'open', 'settled', 'parts', '{"payload": "\"sum\"", "stamp": {"visibility": 300000000, "max_attempts": 1, "backoff": 5000000, "keep_done": 2592000000000, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "key": null, "unique_for": null, "on_conflict": "return", "headers": null}');
INSERT INTO rota.batches VALUES (93, 1800000033000000, NULL, 2, NULL, 'parts', 'held up', 'done', 'parts', '{"payload": "\"sum\"", "stamp": {"visibility": 300000000, "max_attempts": 1, "backoff": 5000000, "keep_done": 2592000000000, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "key": null, "unique_for": null, "on_conflict": "return", "headers": null}');
INSERT INTO rota.ended_jobs VALUES (1, 1800000000000000, 1800000000000000, NULL, 1800000000000000, 1802592000000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 1, 0, NULL, -320926421, 0, 'mails', 'done', NULL, 'send_receipt', NULL, '{"trace":"1"}', '{"to":"ada","text":"Žluťoučký kůň '' \" \\ \n"}', NULL, NULL, NULL, '{"sent":true}', NULL, NULL);
INSERT INTO rota.ended_jobs VALUES (3, 1800000000000000, 1800000000000000, NULL, 1800000000000000, 1807776000000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 1, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, 'send_receipt', NULL, NULL, '0', 'Traceback
OSError: mailbox 0 is full', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 0 is full", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed', 'Traceback');
INSERT INTO rota.ended_jobs VALUES (5, 1800000000000000, 1800000000000000, NULL, 1800000000000000, 1807776000000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 1, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, 'send_receipt', NULL, NULL, '1', 'Traceback
OSError: mailbox 1 is full', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 1 is full", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed', 'Traceback');
INSERT INTO rota.ended_jobs VALUES (7, 1800000000000000, 1800000000000000, NULL, 1800000000000000, 1807776000000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 1, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, 'send_receipt', NULL, NULL, '2', 'Traceback
OSError: mailbox 2 is full', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 2 is full", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed', 'Traceback');
INSERT INTO rota.ended_jobs VALUES (9, 1800000000000000, 1800000000000000, NULL, 1800000031000000, 1807776031000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 1, 1, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, NULL, NULL, NULL, '"lapsed for good"', 'max attempts exceeded', NULL, NULL, NULL, 'max attempts exceeded', 'max attempts exceeded');
INSERT INTO rota.ended_jobs VALUES (13, 1800000000000000, 1800000000000000, NULL, 1800000031000000, 1807776031000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 2, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, NULL, NULL, NULL, '"retried"', 'Traceback
TimeoutError: no answer', '[{"at": 1800000031000000, "error": "Traceback\nTimeoutError: no answer", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'max attempts exceeded', 'Traceback');
INSERT INTO rota.ended_jobs VALUES (25, 1800000031000000, 1800000031000000, 1800000032000000, 1800000033000000, 1807776033000000, 300000000, 60000000, 2592000000000, 7776000000000, NULL, 2, 0, 0, NULL, -320926421, 0, 'mails', 'dead', NULL, NULL, NULL, NULL, '"expired"', 'expired', NULL, NULL, NULL, 'expired', 'expired');
INSERT INTO rota.ended_jobs VALUES (31, 1800000033000000, 1800000033000000, NULL, 1800000033000000, 1807776033000000, 300000000, 5000000, 0, 7776000000000, NULL, 3, 1, 0, NULL, -415709432, 0, 'steps', 'dead', 'b', NULL, NULL, NULL, '["b",0]', 'the step is wrong', '[{"at": 1800000033000000, "error": "the step is wrong", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed', 'the step is wrong');
INSERT INTO rota.ended_jobs VALUES (86, 1800000033000000, 1800000033000000, NULL, 1800000033000000, 1802592033000000, 300000000, 5000000, 2592000000000, NULL, NULL, 1, 1, 0, 84, 2050582119, 0, 'parts', 'done', NULL, NULL, NULL, NULL, '2', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO rota.ended_jobs VALUES (85, 1800000033000000, 1800000033000000, NULL, 1800000033000000, 1802592033000000, 300000000, 5000000, 2592000000000, NULL, NULL, 1, 1, 0, 84, 2050582119, 0, 'parts', 'done', NULL, NULL, NULL, NULL, '1', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO rota.ended_jobs VALUES (95, 1800000033000000, 1800000033000000, NULL, 1800000033000000, NULL, 300000000, 5000000, 2592000000000, NULL, NULL, 1, 1, 0, 93, 2050582119, 0, 'parts', 'dead', NULL, NULL, NULL, NULL, '6', 'no such part', '[{"at": 1800000033000000, "error": "no such part", "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed', 'no such part');
INSERT INTO rota.group_starts VALUES (1800000033900000, 'calls', 'x');
INSERT INTO rota.heads VALUES (-1785458413000073312, 35, 36, 1800000033000000, 45, 0, 'steps', 'b', '{45,1800000033000000,0}');
INSERT INTO rota.jobs VALUES (11, 1800000331000000, 11, 1800000331000000, 1800000000000000, 300000000, 60000000, 2592000000000, 1, 1, -320926421, 0, 0, 2, false, false, NULL, NULL, NULL, NULL, 18, 1800000031000000, 1800000331000000, 1800000331000000, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '"lapsed once"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (65, 1800000033000000, 65, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -1705567014, 0, 0, 4, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'paused', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '"later"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (16, 1800000631000000, 16, 1800000631000000, 1800000031000000, 300000000, 60000000, 2592000000000, 1, 0, -320926421, 0, 0, 2, false, false, NULL, NULL, NULL, NULL, 20, 1800000031000000, 1800000331000000, 1800000631000000, 7776000000000, 1800086431000000, 2, NULL, NULL, 'mails', NULL, NULL, NULL, 'retried', NULL, NULL, NULL, '"retried"', 'Traceback
TimeoutError: no answer', '[{"at": 1800000031000000, "error": "Traceback\nTimeoutError: no answer", "duration": 0, "worker_id": "worker"}]', NULL, 'Traceback');
INSERT INTO rota.jobs VALUES (21, 1800000031000000, 21, 1800000031000000, 1800000031000000, 300000000, 60000000, 2592000000000, 1, 0, -320926421, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 22, 1800000031000000, 1800000631000000, 1800000631000001, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '"running"', NULL, NULL, '[0.5, "half"]', NULL);
INSERT INTO rota.jobs VALUES (23, 1800000031000000, 23, 1800000031000000, 1800000031000000, 300000000, 60000000, 2592000000000, 1, 0, -320926421, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 24, 1800000031000000, 1800000032000000, 1800000032000001, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '"abandoned"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (26, 1800000033000000, 26, 1800000033000000, 1800000033000000, 300000000, 60000000, 2592000000000, 0, 0, -320926421, 0, 0, 4, false, false, NULL, NULL, NULL, 1800000093000000, NULL, NULL, NULL, 1800000093000000, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '"expires"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (27, 1800000153000000, 27, 1800000153000000, 1800000033000000, 300000000, 60000000, 2592000000000, 0, 0, -320926421, 3, -3, 2, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1800000153000000, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '"delayed"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (28, 1800000033000000, 28, 1800000033000000, 1800000033000000, 300000000, 60000000, 2592000000000, 0, 0, -320926421, -7, 7, 4, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, NULL, NULL, 'once', NULL, NULL, NULL, '"urgent"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (29, 1800043200000000, 29, 1800043200000000, 1800000033000000, 300000000, 60000000, 2592000000000, 0, 0, -320926421, 0, 0, 2, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1800043200000000, 7776000000000, NULL, 2, NULL, NULL, 'mails', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '"plain"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (70, 0, 70, 1800000033000000, 1800000033000000, 30000000, 5000000, 0, 0, 0, 1939976117, 0, 0, 1, false, false, 8332133981149529781, NULL, '778', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, 'events', 'ada', NULL, NULL, NULL, NULL, NULL, NULL, '{"event":1}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (72, 0, 72, 1800000033000000, 1800000033000000, 30000000, 5000000, 0, 0, 0, 1939976117, 0, 2, 1, false, false, 8332133977606426765, NULL, '779', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, 'events', 'bob', NULL, NULL, NULL, NULL, NULL, NULL, '{"event":1}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (74, 0, 74, 1800000033000000, 1800000033000000, 30000000, 5000000, 0, 0, 0, 1939976117, 0, 0, 1, false, false, 8332133981149529781, NULL, '780', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, 'events', 'ada', NULL, NULL, NULL, NULL, NULL, NULL, '{"event":2}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (76, 0, 76, 1800000033000000, 1800000033000000, 30000000, 5000000, 0, 0, 0, 1939976117, 0, 2, 1, false, false, 8332133977606426765, NULL, '781', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, 'events', 'bob', NULL, NULL, NULL, NULL, NULL, NULL, '{"event":2}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (66, 0, 66, 1800000093000000, 1800000033000000, 30000000, 5000000, 0, 1, 0, 1939976117, 0, 0, 4, false, true, 8332133981149529781, 82, '776', NULL, 81, 1800000033000000, 1800000093000000, 1800000093000001, NULL, NULL, 2, NULL, NULL, 'events', 'ada', NULL, NULL, NULL, '{81,1800000033000000,0}', '{0,0,66}', NULL, '{"event":0}', NULL, '[{"at": 1800000033000000, "error": "failed", "duration": 0, "worker_id": "worker"}]', NULL, NULL);
INSERT INTO rota.jobs VALUES (68, 0, 68, 1800000033000000, 1800000033000000, 30000000, 5000000, 0, 1, 0, 1939976117, -2, 2, 4, false, true, 8332133977606426765, 80, '777', NULL, 83, 1800000033000000, 1800000063000000, 1800000063000001, NULL, NULL, 2, NULL, NULL, 'events', 'bob', 'worker', NULL, NULL, '{83,1800000033000000,0}', '{0,0,68}', NULL, '{"event":0}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (33, 1800000033000000, 33, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 4, false, false, -1785458412232645126, 33, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'd', NULL, NULL, NULL, NULL, '{0,0,33}', NULL, '["d",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (35, 0, 35, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458413000073312, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'b', NULL, NULL, NULL, NULL, NULL, NULL, '["b",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (36, 0, 36, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458411027607238, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'c', NULL, NULL, NULL, NULL, NULL, NULL, '["c",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (37, 0, 37, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458412232645126, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'd', NULL, NULL, NULL, NULL, NULL, NULL, '["d",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (38, 0, 38, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458411856236367, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'a', NULL, NULL, NULL, NULL, NULL, NULL, '["a",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (39, 0, 39, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458413000073312, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'b', NULL, NULL, NULL, NULL, NULL, NULL, '["b",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (40, 0, 40, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458411027607238, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'c', NULL, NULL, NULL, NULL, NULL, NULL, '["c",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (41, 0, 41, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 1, false, false, -1785458412232645126, NULL, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'd', NULL, NULL, NULL, NULL, NULL, NULL, '["d",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (32, 1800000033000000, 32, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 1, 0, -415709432, 0, 0, 4, false, true, -1785458411027607238, 32, '765', NULL, 46, 1800000033000000, 1800000333000000, 1800000333000001, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'c', 'worker', NULL, NULL, '{46,1800000033000000,0}', '{0,0,32}', NULL, '["c",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (34, 1800000033000000, 44, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -415709432, 0, 0, 4, false, false, -1785458411856236367, 47, '765', NULL, NULL, NULL, NULL, NULL, 7776000000000, NULL, 3, NULL, NULL, 'steps', 'a', NULL, NULL, NULL, '{44,1800000033000000,0}', '{0,0,34}', NULL, '["a",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (49, 1800000033000000, 49, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, 0, 0, 1, false, false, 1480548042734196873, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'x', NULL, NULL, NULL, NULL, NULL, NULL, '["x",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (50, 1800000033000000, 50, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, -1, 1, 1, false, false, 1480548042734196873, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'x', NULL, NULL, NULL, NULL, NULL, NULL, '["x",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (53, 1800000033000000, 53, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, 0, 0, 1, false, false, 1480548041691878920, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'y', NULL, NULL, NULL, NULL, NULL, NULL, '["y",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (54, 1800000033000000, 54, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, -1, 1, 1, false, false, 1480548041691878920, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'y', NULL, NULL, NULL, NULL, NULL, NULL, '["y",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (55, 1800000033000000, 55, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, -2, 2, 1, false, false, 1480548041691878920, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'y', NULL, NULL, NULL, NULL, NULL, NULL, '["y",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (56, 1800000033000000, 56, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, -3, 3, 4, false, false, 1480548041691878920, 61, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'y', NULL, NULL, NULL, NULL, '{-3,1800000033000000,56}', NULL, '["y",3]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (52, 1800000033000000, 52, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 1, 0, 344716953, -3, 3, 4, false, true, 1480548042734196873, 60, NULL, NULL, 62, 1800000033000000, 1800000333000000, 1800000333000001, NULL, NULL, 3, NULL, NULL, 'calls', 'x', 'worker', NULL, NULL, '{62,1800000033000000,-3}', '{-3,1800000033000000,52}', NULL, '["x",3]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (51, 1800000033000000, 51, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, 344716953, -2, 2, 4, false, false, 1480548042734196873, 64, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'calls', 'x', NULL, NULL, NULL, '{62,1800000033000000,-3}', '{-2,1800000033000000,51}', NULL, '["x",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (89, 1800000033000000, 89, 1800000033000000, 1800000033000000, 300000000, 5000000, 2592000000000, 1, 0, 2050582119, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 96, 1800000033000000, 1800000333000000, 1800000333000001, NULL, NULL, 1, NULL, NULL, 'parts', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '"sum"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (91, 1800000033000000, 91, 1800000033000000, 1800000033000000, 300000000, 5000000, 2592000000000, 1, 0, 2050582119, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 97, 1800000033000000, 1800000333000000, 1800000333000001, NULL, NULL, 1, 90, false, 'parts', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '3', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (92, 1800000033000000, 92, 1800000033000000, 1800000033000000, 300000000, 5000000, 2592000000000, 1, 0, 2050582119, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 98, 1800000033000000, 1800000333000000, 1800000333000001, NULL, NULL, 1, 90, true, 'parts', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '4', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (94, 1800000033000000, 94, 1800000033000000, 1800000033000000, 300000000, 5000000, 2592000000000, 1, 0, 2050582119, 0, 0, 4, false, true, NULL, NULL, NULL, NULL, 99, 1800000033000000, 1800000333000000, 1800000333000001, NULL, NULL, 1, 93, true, 'parts', NULL, 'worker', NULL, NULL, NULL, NULL, NULL, '5', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (105, 1800000033000000, 105, 1800000033000000, 1800000033000000, 300000000, 5000000, 0, 0, 0, -320926421, 0, 0, 4, false, false, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'mails', NULL, NULL, NULL, NULL, NULL, NULL, '{"rota-slot":"2027-01-15T08:00:33Z"}', '"digest"', NULL, NULL, NULL, NULL);
INSERT INTO rota.keys VALUES (16, 1800086431000000, 'mails', 'retried');
INSERT INTO rota.keys VALUES (28, 0, 'mails', 'once');
INSERT INTO rota.limits VALUES (0, NULL, NULL, 5, 'own:calls', NULL, '{344716953}', '{52}', '{62}');
INSERT INTO rota.limits VALUES (1800000033500000, 600000, 1, 2, 'shared:api', '100/m', '{344716953}', '{52}', '{62}');
INSERT INTO rota.line VALUES (35, 1800000033000000, 45, -415709432, 0);
INSERT INTO rota.meta VALUES (1, 1, '', 1, now(), pg_postmaster_start_time(), pg_relation_filenode('rota.meta'));
INSERT INTO rota.prioritized VALUES ('events');
INSERT INTO rota.queues VALUES ('steps', '{"on_dead": "pause", "ordered": true}', true, false, true, 1, NULL, NULL, NULL);
INSERT INTO rota.queues VALUES ('calls', '{"limits": ["api"], "max_running": 5, "max_running_per_group": 2, "rate_per_group": "1/s"}', false, false, false, 2, '{own:calls,shared:api}', 1000000, 1);
INSERT INTO rota.queues VALUES ('events', '{"on_dead": "pause", "transport": true}', true, true, true, 1, NULL, NULL, NULL);
INSERT INTO rota.schedules VALUES ('poll', 103, 'mails', '{"when": 3600000000, "job": {"payload": "\"poll\"", "stamp": {"visibility": 300000000, "max_attempts": 3, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "key": "poll", "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": 86400000000, "overlap": "skip", "jitter": 0}', false, 1800000033000000, 1800003633000000, NULL, NULL, NULL, NULL);
INSERT INTO rota.schedules VALUES ('digest', 106, 'mails', '{"when": "0 7 * * mon-fri", "job": {"payload": "\"digest\"", "stamp": {"visibility": 300000000, "max_attempts": 3, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "Europe/Prague", "missed": "all", "within": null, "overlap": "allow", "jitter": 0}', false, 1800000033000000, 1800252000000000, NULL, NULL, NULL, 105);
INSERT INTO rota.schedules VALUES ('report', 107, 'mails', '{"when": "@monthly", "job": {"payload": "\"report\"", "stamp": {"visibility": 300000000, "max_attempts": 3, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": null, "overlap": "allow", "jitter": 60000000}', false, 1800000033000000, 1801440000000000, 1800000033000000, 'the printer is out of paper', NULL, NULL);
INSERT INTO rota.suspensions VALUES ('steps', 'b', 1800000033000000, NULL, 'job 31 died: failed');
INSERT INTO rota.suspensions VALUES ('steps', 'd', 1800000033000000, 1800007200000000, 'asked by a customer');
INSERT INTO rota.suspensions VALUES ('paused', '', 1800000033000000, 1800003600000000, 'until the release');
INSERT INTO rota.tallies VALUES (1800000000000000, 3, 2, 1, 1500000, 'mails', 'send_receipt');
SELECT pg_catalog.setval('rota.actions_id_seq', 1, true);
SELECT pg_catalog.setval('rota.counter', 107, true);
ALTER TABLE ONLY rota.actions
    ADD CONSTRAINT actions_pkey PRIMARY KEY (id);
ALTER TABLE ONLY rota.backlogs
    ADD CONSTRAINT backlogs_pkey PRIMARY KEY (at, queue);
ALTER TABLE ONLY rota.batches
    ADD CONSTRAINT batches_pkey PRIMARY KEY (id);
ALTER TABLE ONLY rota.ended_jobs
    ADD CONSTRAINT ended_jobs_pkey PRIMARY KEY (queue_hash, id);
ALTER TABLE ONLY rota.fronts
    ADD CONSTRAINT fronts_pkey PRIMARY KEY (queue);
ALTER TABLE ONLY rota.group_starts
    ADD CONSTRAINT group_starts_pkey PRIMARY KEY (queue, "group");
ALTER TABLE ONLY rota.jobs
    ADD CONSTRAINT jobs_pkey PRIMARY KEY (queue_hash, id);
ALTER TABLE ONLY rota.keys
    ADD CONSTRAINT keys_pkey PRIMARY KEY (queue, key);
ALTER TABLE ONLY rota.limits
    ADD CONSTRAINT limits_pkey PRIMARY KEY (key);
ALTER TABLE ONLY rota.meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (one);
ALTER TABLE ONLY rota.queues
    ADD CONSTRAINT queues_pkey PRIMARY KEY (name);
ALTER TABLE ONLY rota.schedules
    ADD CONSTRAINT schedules_pkey PRIMARY KEY (name);
ALTER TABLE ONLY rota.suspensions
    ADD CONSTRAINT suspensions_pkey PRIMARY KEY (queue, "group");
ALTER TABLE ONLY rota.tallies
    ADD CONSTRAINT tallies_pkey PRIMARY KEY (at, queue, name);
ALTER TABLE ONLY rota.workers
    ADD CONSTRAINT workers_pkey PRIMARY KEY (id);
CREATE INDEX awaited_job ON rota.awaited USING btree (job_id);
CREATE INDEX batches_ended ON rota.batches USING btree (finished_at) WHERE (finished_at IS NOT NULL);
CREATE INDEX batches_named ON rota.batches USING btree (name, id) WHERE (name IS NOT NULL);
CREATE INDEX batches_open ON rota.batches USING btree (id) WHERE (finished_at IS NULL);
CREATE INDEX ended_jobs_batch ON rota.ended_jobs USING btree (batch, state) WHERE (batch IS NOT NULL);
CREATE INDEX ended_jobs_cause ON rota.ended_jobs USING btree (queue_hash, cause, id) WHERE (cause IS NOT NULL);
CREATE INDEX ended_jobs_died ON rota.ended_jobs USING btree (queue_hash, cause, finished_at) INCLUDE (queue, name) WHERE (cause IS NOT NULL);
CREATE INDEX ended_jobs_group ON rota.ended_jobs USING btree (queue_hash, "group", cause, finished_at) INCLUDE (queue) WHERE ((cause IS NOT NULL) AND ("group" IS NOT NULL));
CREATE INDEX ended_jobs_kept ON rota.ended_jobs USING btree (queue_hash, kept_until) WHERE (kept_until IS NOT NULL);
CREATE INDEX ended_jobs_state ON rota.ended_jobs USING btree (queue_hash, state, id);
CREATE INDEX group_starts_passed ON rota.group_starts USING btree (queue, full_at);
CREATE INDEX heads_group ON rota.heads USING btree (group_key) WITH (deduplicate_items=off);
CREATE INDEX jobs_ahead ON rota.jobs USING btree (group_key, moved) WITH (deduplicate_items=off) WHERE ((stage >= 4) AND (group_key IS NOT NULL));
CREATE INDEX jobs_batch ON rota.jobs USING btree (batch, id) WHERE (batch IS NOT NULL);
CREATE INDEX jobs_due ON rota.jobs USING btree (queue_hash, due_at) WITH (deduplicate_items=off) WHERE (due_at IS NOT NULL);
CREATE INDEX jobs_early ON rota.jobs USING btree (queue_hash, rank, place, turn) WITH (deduplicate_items=off) WHERE ((stage = 4) AND early);
CREATE INDEX jobs_expiring ON rota.jobs USING btree (queue_hash, expires_at) WHERE (expires_at IS NOT NULL);
CREATE INDEX jobs_line ON rota.jobs USING btree (queue_hash, rank, place, turn) WITH (deduplicate_items=off) WHERE (stage = 4);
CREATE INDEX jobs_waiting ON rota.jobs USING btree (group_key, stage, rank, place, turn) WITH (deduplicate_items=off) WHERE ((stage <= 3) AND (group_key IS NOT NULL));
CREATE INDEX keys_until ON rota.keys USING btree (queue, until, key);
CREATE INDEX line_order ON rota.line USING btree (queue_hash, rank, place, turn) WITH (deduplicate_items=off);
CREATE INDEX new_claims_queue ON rota.new_claims USING btree (queue_hash, id) WITH (deduplicate_items=off);
CREATE INDEX notices_queue ON rota.notices USING btree (queue_hash, id) WITH (deduplicate_items=off);
CREATE INDEX prioritized_queue ON rota.prioritized USING btree (queue);
CREATE INDEX schedules_due ON rota.schedules USING btree (next_at) WHERE (paused_at IS NULL);
