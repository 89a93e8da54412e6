SET check_function_bodies = false;
CREATE SCHEMA rota;
CREATE TYPE rota.candidate AS (
	row_id tid,
	priority integer,
	group_key text,
	group_order numeric,
	is_last_attempt boolean,
	is_suspect boolean
);
CREATE TYPE rota.enqueue_result AS (
	ids bigint[],
	is_duplicate boolean[],
	taken_key text,
	holder_id bigint
);
CREATE TABLE rota.groups (
    group_key text NOT NULL COLLATE pg_catalog."C",
    version bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    size bigint DEFAULT 0 NOT NULL,
    head_id bigint,
    blocked_from numeric,
    last_claims jsonb,
    rate_full_at bigint,
    sort_key numeric
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE TYPE rota.group_plan AS (
	state rota.groups,
	state_row tid,
	demote_row tid,
	promote_row tid,
	promote_id bigint,
	promote_stage text,
	promote_key numeric
);
CREATE TYPE rota.job_filter AS (
	state text,
	"group" text,
	name text,
	reason text,
	cause text,
	since bigint,
	until bigint,
	error text,
	ids bigint[],
	batch bigint,
	waiting text
);
CREATE TYPE rota.key_range AS (
	queue text,
	kind text,
	low numeric,
	high numeric
);
CREATE TYPE rota.lease_renewal AS (
	id bigint,
	token bigint,
	extend bigint,
	progress text
);
CREATE TYPE rota.new_job AS (
	payload text,
	visibility bigint,
	max_attempts bigint,
	backoff bigint,
	keep_done bigint,
	keep_dead bigint,
	"group" text,
	name text,
	delay bigint,
	run_at bigint,
	priority integer,
	expires bigint,
	unique_key text,
	unique_for bigint,
	on_conflict text,
	headers text,
	payload_at integer,
	payload_size integer,
	holder_names text[],
	reserved_id bigint
);
CREATE TYPE rota.settlement AS (
	id bigint,
	token bigint,
	outcome text,
	delay bigint,
	error text,
	cause text,
	result text,
	pause_group text,
	wake_on text,
	pause_for bigint
);
CREATE FUNCTION rota._abandon_batches(p_now bigint, p_batches bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE TABLE rota.pauses (
    queue text NOT NULL COLLATE pg_catalog."C",
    "group" text NOT NULL COLLATE pg_catalog."C",
    since bigint NOT NULL,
    until bigint,
    reason text
);
CREATE FUNCTION rota._active_pause(p_now bigint, p_queue text, p_group text) RETURNS SETOF rota.pauses LANGUAGE sql STABLE AS '';
CREATE TABLE rota.jobs (
    id bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    attempts bigint DEFAULT 0 NOT NULL,
    releases bigint DEFAULT 0 NOT NULL,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    priority integer NOT NULL,
    is_sentinel boolean DEFAULT false NOT NULL,
    is_lease_revoked boolean DEFAULT false NOT NULL,
    has_checkpoints boolean DEFAULT false NOT NULL,
    has_lost_lease boolean DEFAULT false NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    stage text NOT NULL COLLATE pg_catalog."C",
    sort_key numeric NOT NULL,
    group_key text COLLATE pg_catalog."C",
    "group" text COLLATE pg_catalog."C",
    worker_id text COLLATE pg_catalog."C",
    token bigint,
    claimed_at bigint,
    claim_expires_at bigint,
    expires_at bigint,
    max_attempts bigint,
    keep_dead bigint,
    batch bigint,
    unique_key text COLLATE pg_catalog."C",
    key_until bigint,
    name text COLLATE pg_catalog."C",
    headers text,
    payload text NOT NULL,
    last_error text,
    cause text COLLATE pg_catalog."C",
    failures text,
    progress text
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE FUNCTION rota._add_failure(j rota.jobs, p_now bigint, p_error text) RETURNS text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._advisory_key(p_purpose text, p_queue text) RETURNS bigint LANGUAGE sql STABLE AS '';
CREATE SEQUENCE rota.version_sequence
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE TABLE rota.dirty_groups (
    queue text NOT NULL COLLATE pg_catalog."C",
    group_key text NOT NULL COLLATE pg_catalog."C",
    sort_key numeric DEFAULT nextval('rota.version_sequence'::regclass) NOT NULL,
    blocked_from numeric,
    invalidates_head boolean DEFAULT false NOT NULL,
    size_change bigint DEFAULT 0 NOT NULL,
    last_claims jsonb,
    claimed_at bigint
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE TABLE rota.queues (
    name text NOT NULL COLLATE pg_catalog."C",
    options text NOT NULL,
    ordered boolean NOT NULL,
    transport boolean NOT NULL,
    pause_on_dead boolean NOT NULL,
    default_attempts integer,
    max_running_per_group integer,
    group_rate_interval bigint,
    group_rate_burst bigint,
    limit_keys text[] COLLATE pg_catalog."C"
);
CREATE FUNCTION rota._apply_changes(p_options rota.queues, p_state rota.groups, p_changes rota.dirty_groups[]) RETURNS rota.groups LANGUAGE plpgsql IMMUTABLE
    AS $$
DECLARE
    v_change "rota".dirty_groups;
BEGIN
    FOREACH v_change IN ARRAY p_changes LOOP
        p_state.blocked_from := least(p_state.blocked_from, v_change.blocked_from);
        p_state.size := coalesce(p_state.size, 0) + v_change.size_change;
        IF p_state.size = 0 THEN
            p_state.last_claims := NULL;
        ELSIF v_change.last_claims IS NOT NULL THEN
            p_state.last_claims := coalesce(p_state.last_claims, '{}') || v_change.last_claims;
        END IF;
        IF v_change.claimed_at IS NOT NULL THEN
            p_state.rate_full_at := p_options.group_rate_interval + _rate_full_at(v_change.claimed_at,
                coalesce(p_state.rate_full_at, 0), p_options.group_rate_interval, p_options.group_rate_burst);
        END IF;
    END LOOP;
    RETURN p_state;
END $$;
CREATE FUNCTION rota._apply_override(p_options rota.queues, p_group_key text) RETURNS rota.queues LANGUAGE plpgsql STABLE AS '';
CREATE TABLE rota.limits (
    key text NOT NULL COLLATE pg_catalog."C",
    max_running integer,
    rate text,
    rate_interval bigint,
    rate_burst bigint,
    rate_unit double precision,
    rate_full_at bigint DEFAULT 0 NOT NULL,
    rate_debt bigint DEFAULT 0 NOT NULL,
    queues text[] DEFAULT '{}'::text[] NOT NULL
)
WITH (fillfactor='10');
CREATE FUNCTION rota._available_starts(p_now bigint, l rota.limits) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (p_now + l.rate_burst * l.rate_interval
        - _rate_full_at(p_now, l.rate_full_at, l.rate_interval, l.rate_burst, l.rate_debt))
        / l.rate_interval
$$;
CREATE FUNCTION rota._await_group_lock(p_queue text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._await_limit(p_key text) RETURNS rota.limits LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._blocking_pauses(p_now bigint, p_queue text) RETURNS SETOF rota.pauses LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._can_settle(j rota.jobs, p_now bigint, p_options rota.queues) RETURNS boolean LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._cancel_callback(p_now bigint, p_batch bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._cap_group_waits(p_now bigint, p_options rota.queues) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._causes(p_queue text, f rota.job_filter) RETURNS SETOF text LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._check_batch(p_now bigint, p_batch bigint, p_in_transaction boolean) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._checked_headers(p_headers jsonb) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._checked_name(p_value text, p_name text) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._checked_time(p_seconds numeric, p_name text, p_may_be_negative boolean) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._choose_jobs(p_now bigint, p_options rota.queues, p_ready nummultirange, p_n bigint, p_required bigint, p_min_priority bigint, p_suspects text, OUT o_jobs rota.candidate[], OUT o_tokens bigint[], OUT o_has_groups boolean, OUT o_has_successors boolean, OUT o_ends_claim boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._close_gaps(p_keys nummultirange) RETURNS SETOF numrange LANGUAGE sql IMMUTABLE
    AS $$
    SELECT unnest(multirange(range_merge(p_keys)) - coalesce(range_agg(gap), '{}'))
    FROM (SELECT gap FROM unnest(multirange(range_merge(p_keys)) - p_keys) AS gap
        ORDER BY upper(gap) - lower(gap) DESC LIMIT 3) widest
$$;
CREATE FUNCTION rota._compact_ranges(p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._compact_ranges_if_needed(p_queue text) RETURNS boolean LANGUAGE sql AS '';
CREATE FUNCTION rota._consume_rates(p_now bigint, p_keys text[], p_count bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._count_leases(p_now bigint, l rota.limits) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._count_ready(p_now bigint, p_queue text, p_limit bigint DEFAULT 10000, OUT o_ready bigint, OUT o_oldest_at bigint) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._count_retrying(p_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._count_unblocked_in_group(p_now bigint, p_options rota.queues, p_key text, p_most bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._current_group_state(p_options rota.queues, p_group_key text) RETURNS rota.groups LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._delete_acked(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], OUT o_tokens bigint[], OUT o_groups text[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._delete_expired_pauses(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._delete_idle_groups(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._describe_group(p_now bigint, p_options rota.queues, p_group text, OUT jobs bigint, OUT running bigint, OUT top_priority integer, OUT oldest_at bigint, OUT last_claimed_at bigint, OUT pause text, OUT starts_at bigint) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE TABLE rota.finished_jobs (
    id bigint NOT NULL,
    run_at bigint NOT NULL,
    enqueued_at bigint NOT NULL,
    finished_at bigint NOT NULL,
    attempts bigint NOT NULL,
    releases bigint NOT NULL,
    visibility bigint NOT NULL,
    backoff bigint NOT NULL,
    keep_done bigint NOT NULL,
    priority integer NOT NULL,
    has_checkpoints boolean DEFAULT false NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    state text NOT NULL COLLATE pg_catalog."C",
    sort_key numeric,
    "group" text COLLATE pg_catalog."C",
    expires_at bigint,
    max_attempts bigint,
    keep_dead bigint,
    batch bigint,
    unique_key text COLLATE pg_catalog."C",
    key_until bigint,
    name text COLLATE pg_catalog."C",
    headers text,
    payload text NOT NULL,
    last_error text,
    cause text COLLATE pg_catalog."C",
    failures text,
    progress text,
    result text,
    reason text
)
WITH (autovacuum_vacuum_scale_factor='0.05', autovacuum_vacuum_cost_delay='0');
CREATE FUNCTION rota._died_of(j rota.finished_jobs, p_queue text, p_cause text, f rota.job_filter) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT j.queue = p_queue AND j.cause = p_cause AND (f."group" IS NULL OR j."group" = f."group")
        AND (f.since IS NULL OR j.finished_at >= f.since) AND (f.until IS NULL OR j.finished_at < f.until)
$$;
CREATE FUNCTION rota._dirty_chunk(p_queue text) RETURNS TABLE(row_id tid, group_key text) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._due_key(p_now bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT sort_key(0, p_now + 1, 0)
$$;
CREATE TABLE rota.batches (
    id bigint NOT NULL,
    name text COLLATE pg_catalog."C",
    queue text NOT NULL COLLATE pg_catalog."C",
    "when" text NOT NULL,
    enqueued_at bigint NOT NULL,
    finished_at bigint,
    total bigint NOT NULL,
    callback_queue text NOT NULL COLLATE pg_catalog."C",
    callback_id bigint,
    callback text
);
CREATE FUNCTION rota._enqueue_callback(p_now bigint, p_batch rota.batches) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._execute_plans(p_options rota.queues, p_plans rota.group_plan[]) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._fail_jobs(p_now bigint, p_queue text, p_ids bigint[], p_reasons text[], p_in_transaction boolean DEFAULT false) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._finish_jobs(p_now bigint, p_queue text, p_ids bigint[], p_state text, p_details text[], p_in_transaction boolean DEFAULT false) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._first_key(r rota.key_range) RETURNS numeric LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._get_checkpoint(p_queue text, p_id bigint, p_name text) RETURNS text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._group_can_start(p_now bigint, p_options rota.queues, p_key text) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._group_jobs(p_group_key text, p_stage text, p_from numeric DEFAULT '-Infinity'::numeric) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._group_key(p_queue text, p_group text) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_queue || chr(31) || p_group
$$;
CREATE FUNCTION rota._group_keys_end(p_queue text) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_queue || chr(32)
$$;
CREATE FUNCTION rota._group_members(p_group_key text, p_limit_per_stage bigint) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._group_name(p_group_key text) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT split_part(p_group_key, chr(31), 2)
$$;
CREATE FUNCTION rota._group_options(p_options rota.queues, p_group_key text) RETURNS rota.queues LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._group_order(j rota.jobs, p_ordered boolean) RETURNS numeric LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._group_priority(p_group_key text, p_from numeric DEFAULT NULL::numeric) RETURNS integer LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._group_starts_at(p_now bigint, p_options rota.queues, p_state rota.groups) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$
    SELECT nullif(greatest(p_now, _next_start(
        p_now, coalesce(p_state.rate_full_at, 0), p_options.group_rate_interval, p_options.group_rate_burst)), p_now)
$$;
CREATE FUNCTION rota._group_state(p_group_key text) RETURNS SETOF rota.groups LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._has_checkpoint(p_queue text, p_id bigint, p_name text) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._has_overrides(p_options rota.queues) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT starts_with(p_options.options, ' ')
$$;
CREATE FUNCTION rota._head_order(j rota.jobs, p_transport boolean, p_last_claims jsonb) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE
        WHEN p_transport AND p_last_claims -> '0' IS NULL THEN sort_key(j.priority, 0, j.id)
        WHEN p_transport THEN sort_key(j.priority, 60000000, (p_last_claims -> '0' -> 1)::bigint)
        ELSE greatest(
            sort_key(j.priority, greatest(j.run_at, j.enqueued_at), j.id),
            sort_key(j.priority, (p_last_claims -> j.priority::text -> 0)::bigint,
                (p_last_claims -> j.priority::text -> 1)::bigint))
    END
$$;
CREATE FUNCTION rota._head_position(p_now bigint, p_options rota.queues, p_state rota.groups, p_row tid) RETURNS TABLE(job_id bigint, new_stage text, new_key numeric, old_stage text, old_key numeric) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._holder_of(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql STABLE STRICT AS '';
CREATE FUNCTION rota._holds_group(p_queue text, p_id bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._in_expiring_range(j rota.jobs, r rota.key_range) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT j.queue = r.queue AND j.expires_at IS NOT NULL AND j.stage NOT IN ('running', 'parked', 'expired')
        AND sort_key(0, j.expires_at, j.id) BETWEEN r.low AND r.high
$$;
CREATE FUNCTION rota._in_range(j rota.jobs, r rota.key_range) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT j.queue = r.queue AND j.stage = r.kind AND j.sort_key BETWEEN r.low AND r.high
$$;
CREATE FUNCTION rota._insert_jobs(p_now bigint, p_options rota.queues, p_jobs rota.new_job[], p_payloads bytea, p_batch bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._insert_redriven(p_now bigint, p_options rota.queues, f rota.finished_jobs) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._insert_unique_job(p_now bigint, p_options rota.queues, p_job rota.new_job, p_batch bigint, OUT o_id bigint, OUT o_is_duplicate boolean, OUT o_is_refused boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._insert_unique_jobs(p_now bigint, p_options rota.queues, p_jobs rota.new_job[], p_payloads bytea, p_batch bigint) RETURNS rota.enqueue_result LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._inspect_group(p_options rota.queues, p_group_key text, p_state rota.groups, p_ranges rota.key_range[]) RETURNS TABLE(head_row tid, next_row tid, next_order numeric, running bigint) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._invalidate_head(p_queue text, p_group text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._is_delayed(p_now bigint, p_run_at bigint, p_enqueued_at bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_run_at > greatest(p_now, p_enqueued_at)
$$;
CREATE FUNCTION rota._is_exhausted(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (j.worker_id IS NOT NULL AND j.attempts >= j.max_attempts AND j.claim_expires_at < p_now) IS TRUE
$$;
CREATE FUNCTION rota._is_expired(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (j.expires_at <= p_now) IS TRUE
$$;
CREATE FUNCTION rota._is_followed(p_now bigint, p_job rota.jobs) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._is_foreign_key(p_options rota.queues, p_job rota.new_job) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._is_large_delete(p_count bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_count >= 200
$$;
CREATE FUNCTION rota._is_last_attempt(j rota.jobs) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (j.attempts + 1 >= j.max_attempts) IS TRUE
$$;
CREATE FUNCTION rota._is_leased(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT j.stage = 'running' AND j.claim_expires_at >= p_now AND NOT j.is_lease_revoked
$$;
CREATE FUNCTION rota._is_read_committed() RETURNS boolean LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._is_suspect(j rota.jobs) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT _is_last_attempt(j) AND (j.has_lost_lease OR j.worker_id IS NOT NULL)
$$;
CREATE FUNCTION rota._job(p_queue text, p_id bigint) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._job_row(p_queue text, p_id bigint) RETURNS TABLE(row_id tid) LANGUAGE sql STABLE AS '';
CREATE TABLE rota.unique_keys (
    queue text NOT NULL COLLATE pg_catalog."C",
    unique_key text NOT NULL COLLATE pg_catalog."C",
    job_id bigint,
    until bigint DEFAULT 0 NOT NULL,
    sweep_at bigint,
    name text,
    "group" text
);
CREATE FUNCTION rota._key_holder(p_now bigint, k rota.unique_keys) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._key_time(p_key numeric) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$
    SELECT div(p_key, 1e20)::bigint
$$;
CREATE FUNCTION rota._lease(p_now bigint, p_rows tid[], p_tokens bigint[], p_worker_id text, p_visibility bigint, p_keep_dead bigint) RETURNS SETOF rota.jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lease_key(p_deadline bigint, p_id bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT sort_key(0, p_deadline + 1, p_id)
$$;
CREATE FUNCTION rota._limits(p_keys text[]) RETURNS SETOF rota.limits LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._listing_query(p_view text, p_queue text, p_ids bigint[], p_condition text, p_after bigint, p_descending boolean) RETURNS text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._lock_expiring(p_now bigint, p_ranges rota.key_range[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_idle_jobs(p_queue text, p_ids bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_jobs(p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_key(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_ready(p_now bigint, p_options rota.queues, p_ready nummultirange, p_n bigint, p_min_priority bigint, p_skip_suspects boolean, OUT o_jobs rota.candidate[], OUT o_head_priority integer) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_resumable_job(p_queue text, p_id bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._lock_successors(p_now bigint, p_heads rota.candidate[], p_n bigint) RETURNS SETOF rota.candidate LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._longest_group_interval(p_options rota.queues) RETURNS bigint LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._longest_override_interval(p_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._mark_checkpointed(p_queue text, p_id bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._mark_overrides(p_json text, p_has_overrides boolean) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE WHEN p_has_overrides THEN ' ' ELSE '' END || ltrim(p_json)
$$;
CREATE VIEW rota.finished_job_rows AS
 SELECT finished_jobs.queue,
    finished_jobs.id,
    finished_jobs.state,
    finished_jobs."group",
    finished_jobs.name,
    finished_jobs.payload,
    finished_jobs.headers,
    finished_jobs.priority,
    finished_jobs.attempts,
    finished_jobs.max_attempts,
    finished_jobs.releases,
    finished_jobs.run_at,
    finished_jobs.enqueued_at,
    finished_jobs.expires_at,
    finished_jobs.visibility,
    finished_jobs.backoff,
    finished_jobs.keep_done,
    finished_jobs.keep_dead,
    finished_jobs.unique_key,
    finished_jobs.key_until,
    finished_jobs.batch,
    finished_jobs.last_error,
    finished_jobs.failures,
    finished_jobs.progress,
    (NULL::text COLLATE "C") AS worker_id,
    NULL::bigint AS token,
    NULL::bigint AS claimed_at,
    NULL::bigint AS claim_expires_at,
    finished_jobs.result,
    finished_jobs.reason,
    finished_jobs.cause,
    finished_jobs.finished_at
   FROM rota.finished_jobs;
CREATE VIEW rota.live_job_rows AS
 SELECT jobs.queue,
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
    jobs.visibility,
    jobs.backoff,
    jobs.keep_done,
    jobs.keep_dead,
    jobs.unique_key,
    jobs.key_until,
    jobs.batch,
    jobs.last_error,
    jobs.failures,
    jobs.progress,
    jobs.worker_id,
        CASE
            WHEN (jobs.worker_id IS NOT NULL) THEN jobs.token
            ELSE NULL::bigint
        END AS token,
        CASE
            WHEN (jobs.worker_id IS NOT NULL) THEN jobs.claimed_at
            ELSE NULL::bigint
        END AS claimed_at,
        CASE
            WHEN (jobs.worker_id IS NOT NULL) THEN jobs.claim_expires_at
            ELSE NULL::bigint
        END AS claim_expires_at,
    NULL::text AS result,
    NULL::text AS reason,
    (NULL::text COLLATE "C") AS cause,
    NULL::bigint AS finished_at
   FROM rota.jobs;
CREATE VIEW rota.all_jobs AS
 SELECT live_job_rows.queue,
    live_job_rows.id,
    live_job_rows.state,
    live_job_rows."group",
    live_job_rows.name,
    live_job_rows.payload,
    live_job_rows.headers,
    live_job_rows.priority,
    live_job_rows.attempts,
    live_job_rows.max_attempts,
    live_job_rows.releases,
    live_job_rows.run_at,
    live_job_rows.enqueued_at,
    live_job_rows.expires_at,
    live_job_rows.visibility,
    live_job_rows.backoff,
    live_job_rows.keep_done,
    live_job_rows.keep_dead,
    live_job_rows.unique_key,
    live_job_rows.key_until,
    live_job_rows.batch,
    live_job_rows.last_error,
    live_job_rows.failures,
    live_job_rows.progress,
    live_job_rows.worker_id,
    live_job_rows.token,
    live_job_rows.claimed_at,
    live_job_rows.claim_expires_at,
    live_job_rows.result,
    live_job_rows.reason,
    live_job_rows.cause,
    live_job_rows.finished_at
   FROM rota.live_job_rows
UNION ALL
 SELECT finished_job_rows.queue,
    finished_job_rows.id,
    finished_job_rows.state,
    finished_job_rows."group",
    finished_job_rows.name,
    finished_job_rows.payload,
    finished_job_rows.headers,
    finished_job_rows.priority,
    finished_job_rows.attempts,
    finished_job_rows.max_attempts,
    finished_job_rows.releases,
    finished_job_rows.run_at,
    finished_job_rows.enqueued_at,
    finished_job_rows.expires_at,
    finished_job_rows.visibility,
    finished_job_rows.backoff,
    finished_job_rows.keep_done,
    finished_job_rows.keep_dead,
    finished_job_rows.unique_key,
    finished_job_rows.key_until,
    finished_job_rows.batch,
    finished_job_rows.last_error,
    finished_job_rows.failures,
    finished_job_rows.progress,
    finished_job_rows.worker_id,
    finished_job_rows.token,
    finished_job_rows.claimed_at,
    finished_job_rows.claim_expires_at,
    finished_job_rows.result,
    finished_job_rows.reason,
    finished_job_rows.cause,
    finished_job_rows.finished_at
   FROM rota.finished_job_rows;
CREATE FUNCTION rota._matches(j rota.all_jobs, f rota.job_filter, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (f.state IS NULL OR j.state = f.state)
        AND (f."group" IS NULL OR j."group" = f."group")
        AND (f.name IS NULL OR j.name = f.name)
        AND (f.batch IS NULL OR j.batch = f.batch)
        AND (f.reason IS NULL OR j.reason = f.reason)
        AND (f.cause IS NULL OR j.cause = f.cause)
        AND (f.since IS NULL OR j.finished_at >= f.since)
        AND (f.until IS NULL OR j.finished_at < f.until)
        AND (f.error IS NULL OR strpos(j.last_error, f.error) > 0 OR strpos(j.cause, f.error) > 0)
        AND CASE f.waiting WHEN 'scheduled' THEN j.attempts = 0 AND j.run_at > p_now
            WHEN 'retrying' THEN j.attempts > 0 ELSE true END
$$;
CREATE FUNCTION rota._matches_details(j rota.finished_jobs, f rota.job_filter) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (f.name IS NULL OR j.name = f.name) AND (f.reason IS NULL OR j.reason = f.reason)
        AND (f.error IS NULL OR strpos(j.last_error, f.error) > 0 OR strpos(j.cause, f.error) > 0)
$$;
CREATE FUNCTION rota._merge_histograms(p_left jsonb, p_right jsonb) RETURNS jsonb LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._metric_intervals(p_now bigint) RETURNS TABLE(resolution text, at bigint, keep_from bigint) LANGUAGE sql IMMUTABLE
    AS $$
    VALUES ('minute', p_now - p_now % 60000000, p_now - 7200000000),
        ('hour', p_now - p_now % 3600000000, p_now - 604800000000),
        ('day', p_now - p_now % 86400000000, p_now - 604800000000)
$$;
CREATE FUNCTION rota._movable_jobs(p_now bigint, p_queue text, p_target text, p_ids bigint[]) RETURNS bigint[] LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._move_jobs(p_now bigint, p_queue text, p_target text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._next_dirty_group_start(p_now bigint, p_options rota.queues) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._next_key_sweep(p_now bigint, k rota.unique_keys) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._next_start(p_now bigint, p_full_at bigint, p_interval bigint, p_burst bigint, p_debt bigint DEFAULT 0) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$
    SELECT least(p_full_at, p_now + p_burst * p_interval + p_debt) - (p_burst - 1) * p_interval
$$;
CREATE FUNCTION rota._next_timer(p_queue text, p_since bigint) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._notify_waiters(p_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._override_key(p_group_key text) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT 'group:' || p_group_key
$$;
CREATE FUNCTION rota._overrides(p_queue text) RETURNS SETOF rota.limits LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._overtaken_row(p_head_priority integer, p_head_key numeric) RETURNS tid LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._park(p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._pause(p_now bigint, p_queue text, p_group text, p_reason text, p_until bigint, p_only_extend boolean DEFAULT false) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._pause_json(p_now bigint, p_queue text, p_group text) RETURNS text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._payload(p_own text, p_payloads bytea, p_at integer, p_size integer) RETURNS text LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._plan_groups(p_now bigint, p_options rota.queues, p_changes rota.dirty_groups[]) RETURNS rota.group_plan[] LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._plan_hand_over(p_now bigint, p_queue text, p_groups json, p_may_take_last boolean, p_min_priority bigint, p_is_refreshed boolean, OUT o_status text, OUT o_rows tid[], OUT o_priorities integer[], OUT o_orders numeric[], OUT o_states tid[], OUT o_emptied text[]) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._prepare_claim(p_now bigint, p_options rota.queues, OUT o_status text, OUT o_dead_ids bigint[], OUT o_ready nummultirange) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._priority_end(p_priority bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (0.5 - p_priority) * 1e40
$$;
CREATE FUNCTION rota._private__checked_headers(p_headers jsonb) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__checked_name(p_value text, p_name text) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__checked_time(p_seconds numeric, p_name text, p_may_be_negative boolean) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__get_checkpoint(p_queue text, p_id bigint, p_name text) RETURNS text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__group_jobs(p_group_key text, p_stage text, p_from numeric DEFAULT '-Infinity'::numeric) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__group_key(p_queue text, p_group text) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_queue || chr(31) || p_group
$$;
CREATE FUNCTION rota._private__group_order(j rota.jobs, p_ordered boolean) RETURNS numeric LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__group_priority(p_group_key text, p_from numeric DEFAULT NULL::numeric) RETURNS integer LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__group_state(p_group_key text) RETURNS SETOF rota.groups LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__has_checkpoint(p_queue text, p_id bigint, p_name text) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__holds_group(p_queue text, p_id bigint) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__insert_jobs(p_now bigint, p_options rota.queues, p_jobs rota.new_job[], p_payloads bytea, p_batch bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__insert_unique_job(p_now bigint, p_options rota.queues, p_job rota.new_job, p_batch bigint, OUT o_id bigint, OUT o_is_duplicate boolean, OUT o_is_refused boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__is_delayed(p_now bigint, p_run_at bigint, p_enqueued_at bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT p_run_at > greatest(p_now, p_enqueued_at)
$$;
CREATE FUNCTION rota._private__is_exhausted(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (j.worker_id IS NOT NULL AND j.attempts >= j.max_attempts AND j.claim_expires_at < p_now) IS TRUE
$$;
CREATE FUNCTION rota._private__is_expired(j rota.jobs, p_now bigint) RETURNS boolean LANGUAGE sql IMMUTABLE
    AS $$
    SELECT (j.expires_at <= p_now) IS TRUE
$$;
CREATE FUNCTION rota._private__is_followed(p_now bigint, p_job rota.jobs) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__is_foreign_key(p_options rota.queues, p_job rota.new_job) RETURNS boolean LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__is_read_committed() RETURNS boolean LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__job(p_queue text, p_id bigint) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__job_row(p_queue text, p_id bigint) RETURNS TABLE(row_id tid) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__key_holder(p_now bigint, k rota.unique_keys) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__lock_jobs(p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__lock_key(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__payload(p_own text, p_payloads bytea, p_at integer, p_size integer) RETURNS text LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._private__queue_options(p_queue text) RETURNS rota.queues LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._private__replace_holder(p_now bigint, p_options rota.queues, p_id bigint, p_job rota.new_job) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__requeue(p_now bigint, p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._private__require(p_is_valid boolean, p_name text, p_rule text, p_value text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private__waiting_key(p_stage text, p_ordered boolean, p_priority integer, p_run_at bigint, p_id bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE
        WHEN p_stage = 'expired' OR p_stage = 'blocked' AND p_ordered THEN p_id
        WHEN p_stage = 'scheduled' THEN _private_sort_key(0, p_run_at, p_id)
        ELSE _private_sort_key(p_priority, p_run_at, p_id)
    END
$$;
CREATE FUNCTION rota._private__waiting_stage(p_now bigint, p_ordered boolean, p_group text, p_run_at bigint, p_enqueued_at bigint, p_expires_at bigint) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE
        WHEN p_expires_at <= p_now THEN 'expired'
        WHEN p_ordered AND p_group IS NOT NULL THEN 'blocked'
        WHEN _private__is_delayed(p_now, p_run_at, p_enqueued_at) THEN 'scheduled'
        WHEN p_group IS NOT NULL THEN 'blocked'
        ELSE 'ready'
    END
$$;
CREATE FUNCTION rota._private_clock(p_now bigint) RETURNS bigint LANGUAGE sql AS '';
CREATE FUNCTION rota._private_protect_id_sequence() RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._private_sort_key(p_priority integer, p_time bigint, p_sequence bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    RETURN ((((p_priority)::numeric * '-10000000000000000000000000000000000000000'::numeric) + ((p_time)::numeric * '100000000000000000000'::numeric)) + (p_sequence)::numeric);
CREATE FUNCTION rota._processing_ids(p_queue text) RETURNS TABLE(id bigint) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._put_checkpoint(p_now bigint, p_queue text, p_id bigint, p_name text, p_value text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._queue_options(p_queue text) RETURNS rota.queues LANGUAGE plpgsql STABLE AS '';
CREATE TABLE rota.scan_cursors (
    queue text NOT NULL COLLATE pg_catalog."C",
    version bigint DEFAULT nextval('rota.version_sequence'::regclass) NOT NULL,
    next_xid xid8 NOT NULL,
    open_xids xid8[] NOT NULL,
    range_count bigint NOT NULL
)
WITH (autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE FUNCTION rota._range_rows(p_cursor rota.scan_cursors) RETURNS TABLE(row_id tid, kind text, low numeric, high numeric, new_entries bigint) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._ranges(p_queue text, VARIADIC p_kinds text[]) RETURNS SETOF rota.key_range LANGUAGE plpgsql STABLE ROWS 4 AS '';
CREATE FUNCTION rota._rate_full_at(p_now bigint, p_full_at bigint, p_interval bigint, p_burst bigint, p_debt bigint DEFAULT 0) RETURNS bigint LANGUAGE sql IMMUTABLE
    AS $$
    SELECT greatest(
        least(p_full_at, p_now + p_burst * p_interval + p_debt), p_now - least(p_interval / 2, 100000))
$$;
CREATE FUNCTION rota._read_failures(p_failures text) RETURNS jsonb LANGUAGE plpgsql IMMUTABLE
    AS $$
BEGIN
    RETURN '[]'::jsonb || coalesce(p_failures, '[]')::jsonb;
EXCEPTION WHEN data_exception OR program_limit_exceeded THEN
    RETURN '[]';
END $$;
CREATE FUNCTION rota._record_save(p_now bigint, p_job rota.jobs, p_visibility bigint, p_attempts bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._redrive_to_stop(p_now bigint, p_queue text, p_id bigint, p_in_transaction boolean) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._refresh_after_insert(p_now bigint, p_queue text, p_count integer) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._refresh_groups(p_now bigint, p_queue text) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._release_dead_members(p_batch bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._release_group(p_queue text, p_id bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._renumber_callback(p_job rota.finished_jobs, p_new_id bigint) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._replace_holder(p_now bigint, p_options rota.queues, p_id bigint, p_job rota.new_job) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._requeue(p_now bigint, p_queue text, p_ids bigint[]) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._requeue_dead(p_now bigint, p_queue text, p_ids bigint[], p_new_ids boolean, p_times bigint[], p_in_transaction boolean) RETURNS TABLE(o_id bigint, o_old_id bigint, o_group text, o_group_paused boolean, o_key text, o_key_taken boolean) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._require(p_is_valid boolean, p_name text, p_rule text, p_value text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._reserve_capacity(p_now bigint, p_keys text[], p_n bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._retains_dead_members(p_batch bigint) RETURNS boolean LANGUAGE plpgsql STABLE STRICT AS '';
CREATE FUNCTION rota._run_timers(p_now bigint, p_queue text, p_ranges rota.key_range[], OUT o_dead_ids bigint[], OUT o_has_more boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._scan_cursor(p_queue text) RETURNS rota.scan_cursors LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._scan_jobs(p_queue text, p_stages text[], p_max_key numeric DEFAULT 'Infinity'::numeric) RETURNS SETOF rota.jobs LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._settle(p_now bigint, p_queue text, p_settlements rota.settlement[], p_skip_locked boolean, p_strict boolean, p_in_transaction boolean, OUT o_lost bigint[], OUT o_skipped bigint[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._settle_unsuccessful(p_now bigint, p_options rota.queues, p_settlements rota.settlement[], p_in_transaction boolean) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._shrink_groups(p_queue text, p_groups text[]) RETURNS void LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._signal_parent(p_now bigint, p_batch rota.batches) RETURNS boolean LANGUAGE plpgsql
    AS $_$
DECLARE
    v_parent pg_catalog.text[] := regexp_match(
        (p_batch.callback::jsonb ->> 'headers')::jsonb ->> 'rota-wakes', '^([0-9]{1,18}) (.+)$');
BEGIN
    PERFORM FROM jobs WHERE queue = p_batch.callback_queue AND id = v_parent[1]::bigint FOR UPDATE SKIP LOCKED;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM signal(p_now, p_batch.callback_queue, v_parent[1]::bigint, v_parent[2], '');
    UPDATE batches SET finished_at = p_now, callback_id = nextval('id_sequence'), callback = NULL WHERE id = p_batch.id;
    RETURN true;
END $_$;
CREATE FUNCTION rota._start_wait(p_now bigint, p_queue text, s rota.settlement) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._stop_job(p_now bigint, j rota.jobs, p_in_transaction boolean) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._survey(p_queue text, OUT o_ready nummultirange, OUT o_first_timer numeric, OUT o_is_dirty boolean, OUT o_needs_compaction boolean) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._timed_stages() RETURNS text[] LANGUAGE sql IMMUTABLE
    AS $$
    SELECT ARRAY['running', 'scheduled', 'held', 'throttled', 'parked']
$$;
CREATE FUNCTION rota._try_fail_exhausted(p_now bigint, p_queue text, p_ids bigint[]) RETURNS boolean LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._try_group_lock(p_queue text) RETURNS boolean LANGUAGE sql AS '';
CREATE FUNCTION rota._try_lock_jobs(p_queue text, p_ids bigint[], p_skip_locked boolean) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota._try_lock_row(p_row tid) RETURNS boolean LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._try_touch_row(p_row tid) RETURNS boolean LANGUAGE plpgsql STRICT AS '';
CREATE FUNCTION rota._unchanged_jobs(p_queue text, p_updates json) RETURNS TABLE(id bigint, state text, "group" text, unique_key text, new_payload text, new_priority integer, new_run_at bigint, new_max_attempts bigint, changes_position boolean) LANGUAGE sql STABLE AS '';
CREATE FUNCTION rota._unsorted_ids(p_now bigint, p_queue text, f rota.job_filter, p_most bigint) RETURNS bigint[] LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota._waiting_key(p_stage text, p_ordered boolean, p_priority integer, p_run_at bigint, p_id bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE
        WHEN p_stage = 'expired' OR p_stage = 'blocked' AND p_ordered THEN p_id
        WHEN p_stage = 'scheduled' THEN sort_key(0, p_run_at, p_id)
        ELSE sort_key(p_priority, p_run_at, p_id)
    END
$$;
CREATE FUNCTION rota._waiting_stage(p_now bigint, p_ordered boolean, p_group text, p_run_at bigint, p_enqueued_at bigint, p_expires_at bigint) RETURNS text LANGUAGE sql IMMUTABLE
    AS $$
    SELECT CASE
        WHEN p_expires_at <= p_now THEN 'expired'
        WHEN p_ordered AND p_group IS NOT NULL THEN 'blocked'
        WHEN _is_delayed(p_now, p_run_at, p_enqueued_at) THEN 'scheduled'
        WHEN p_group IS NOT NULL THEN 'blocked'
        ELSE 'ready'
    END
$$;
CREATE FUNCTION rota.ack(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_skip_locked boolean, OUT o_lost bigint[], OUT o_skipped bigint[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.cancel(p_now bigint, p_queue text, p_ids bigint[], p_in_transaction boolean DEFAULT false) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.cancel_batch(p_now bigint, p_batch bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.cancel_children(p_now bigint, p_queue text, p_batch bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.charge_limit(p_now bigint, p_queue text, p_key text, p_amount bigint, p_listed boolean, p_if_free boolean) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.check_batches(p_now bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.checkpoint_values(p_queue text, p_id bigint, p_names json) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.claim(p_now bigint, p_queue text, p_worker_id text, p_n bigint, p_prefetch bigint, p_visibility bigint, p_min_priority bigint, p_suspects text, p_wait boolean, p_keep_dead bigint) RETURNS SETOF rota.jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.claimed_checkpoints(p_queue text, p_id bigint) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.clock(p_now bigint) RETURNS bigint LANGUAGE sql AS '';
CREATE FUNCTION rota.configure_group(p_now bigint, p_queue text, p_group text, p_changes json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.count_unblocked(p_now bigint, p_queue text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.define_limit(p_now bigint, p_limit json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.delete_limit(p_key text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.delete_orphans(p_queue text, p_ids bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.dump_group_rates(p_now bigint, p_after text, p_limit bigint) RETURNS TABLE(o_group_key text, o_queue text, o_group text, o_full_at bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.dump_jobs(p_queue text, p_id bigint, p_limit bigint) RETURNS TABLE(job rota.all_jobs, parked_until bigint, last_claims text) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.enqueue(task text, arguments jsonb DEFAULT '{}'::jsonb, queue text DEFAULT 'default'::text, "group" text DEFAULT NULL::text, delay interval DEFAULT NULL::interval, run_at timestamp with time zone DEFAULT NULL::timestamp with time zone, priority integer DEFAULT 0, expires interval DEFAULT NULL::interval, unique_key text DEFAULT NULL::text, unique_for interval DEFAULT NULL::interval, unique_until text DEFAULT NULL::text, on_conflict text DEFAULT 'return'::text, headers jsonb DEFAULT NULL::jsonb, max_attempts integer DEFAULT '-2147483647'::integer, backoff interval DEFAULT '00:00:05'::interval, keep_done interval DEFAULT '00:00:00'::interval, keep_dead interval DEFAULT NULL::interval) RETURNS bigint LANGUAGE plpgsql SECURITY DEFINER
    AS $_$
DECLARE
    v_options "rota".queues := _private__queue_options(_private__checked_name(coalesce(queue, 'default'), 'queue'));
    v_job "rota".new_job;
    v_result pg_catalog.record;
    v_wait bigint;
BEGIN
   
    IF current_setting('server_encoding') = 'SQL_ASCII' THEN
        PERFORM convert_from(
            convert_to(concat_ws(' ', task, arguments, queue, "group", unique_key, headers), 'SQL_ASCII'), 'UTF8');
    END IF;
    v_job.name := _private__checked_name(task, 'task');
    v_job.payload := coalesce(arguments, '{}');
    v_job."group" := _private__checked_name("group", 'group');
    v_job.delay := _private__checked_time(extract(epoch FROM delay), 'delay', true);
    v_job.run_at := _private__checked_time(extract(epoch FROM run_at), 'run_at', true);
    v_job.priority := coalesce(priority, 0);
    v_job.expires := _private__checked_time(extract(epoch FROM expires), 'expires', true);
    v_job.unique_key := _private__checked_name(unique_key, 'unique_key');
    v_job.unique_for := _private__checked_time(extract(epoch FROM unique_for), 'unique_for', false);
    v_job.on_conflict := coalesce(on_conflict, 'return');
    v_job.headers := _private__checked_headers(headers);
   
    IF max_attempts = -2147483647 THEN
        v_job.headers := coalesce(headers, '{}')
            || jsonb_build_object('rota-default-attempts', coalesce(v_options.default_attempts::text, 'inf') || ' ' || task);
    END IF;
    v_job.visibility := 300000000;
    v_job.max_attempts := max_attempts;
    v_job.backoff := _private__checked_time(coalesce(extract(epoch FROM backoff), 5), 'backoff', false);
    v_job.keep_done := _private__checked_time(coalesce(extract(epoch FROM keep_done), 0), 'keep_done', false);
    v_job.keep_dead := _private__checked_time(extract(epoch FROM keep_dead), 'keep_dead', false);
    PERFORM _private__require(task IS NOT NULL, 'task', 'the name of a task', task),
        _private__require(NOT starts_with(task, 'rota.'), 'task', 'free of the reserved prefix "rota."', task),
        _private__require(NOT starts_with(queue, 'rota.'), 'queue', 'free of the reserved prefix "rota."', queue),
        _private__require(jsonb_typeof(arguments) = 'object', 'arguments', 'a JSON object', jsonb_typeof(arguments)),
        _private__require(octet_length(v_job.payload) <= 1048576, 'arguments', 'at most 1048576 bytes',
            octet_length(v_job.payload) || ' bytes'),
        _private__require(NOT jsonb_path_exists(arguments,
                'strict $.**{200} ? (@.type() == "object" || @.type() == "array")'),
            'arguments', 'nested at most 200 levels deep', 'more'),
        _private__require(priority >= -2147483647, 'priority', '-2147483647 or more', priority::text),
        _private__require(max_attempts >= 1 OR max_attempts = -2147483647,
            'max_attempts', '1 or more, or NULL for no limit', max_attempts::text),
        _private__require(v_job.backoff <= 3600000000, 'backoff', 'at most an hour', backoff::text),
        _private__require(on_conflict IN ('return', 'replace', 'raise'), 'on_conflict', 'return, replace or raise', on_conflict),
        _private__require("group" IS NOT NULL OR NOT v_options.transport, 'group', 'given for a transport', "group"),
        _private__require(unique_until IN ('finish', 'start'), 'unique_until', 'finish or start', unique_until),
        _private__require(unique_key IS NOT NULL
                OR (v_job.on_conflict = 'return' AND num_nonnulls(unique_for, unique_until) = 0),
            'unique_key', 'given with on_conflict, unique_for or unique_until', unique_key),
        _private__require(unique_until <> 'start' OR unique_for IS NULL, 'unique_for', 'NULL if unique_until is start',
            unique_for::text);
    v_wait := greatest(coalesce(v_job.delay, v_job.run_at - _private_clock(NULL)), 0);
    PERFORM _private__require(v_job.expires > v_wait, 'expires',
        format('longer than the %s s until the job is due (delay or run_at)', v_wait / 1e6::float8), expires::text);
   
    IF unique_key IS NOT NULL AND coalesce(unique_until = 'finish', v_job.on_conflict <> 'replace') THEN
        v_job.unique_for := coalesce(v_job.unique_for, 0);
    END IF;
    IF unique_key ~ '^(-?[0-9]+([.][0-9]+)?|[0-9a-fA-F]{8}(-?[0-9a-fA-F]{4}){4}[0-9a-fA-F]{8})$' THEN
        v_job.holder_names := ARRAY[task];
    END IF;
    PERFORM _private_protect_id_sequence();
   
    SELECT * INTO v_result FROM _private__insert_unique_job(NULL, v_options, v_job, NULL);
    IF v_result.o_is_refused THEN
        RAISE unique_violation USING MESSAGE = format(
            'job %s in queue %L already holds the unique key %L', v_result.o_id, v_options.name, unique_key)
            || CASE WHEN v_result.o_is_duplicate THEN ''
                ELSE ', but belongs to another task or group: start each key with its purpose or its group' END;
    END IF;
    RETURN v_result.o_id;
END $_$;
CREATE FUNCTION rota.enqueue_jobs(p_now bigint, p_queue text, p_jobs json, p_payloads bytea, p_in_transaction boolean, p_batch bigint DEFAULT NULL::bigint) RETURNS rota.enqueue_result LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.exchange(p_now bigint, p_queue text, p_ids bigint[], p_tokens bigint[], p_groups json, p_worker_id text, p_n bigint, p_prefetch bigint, p_visibility bigint, p_min_priority bigint, p_suspects text, p_keep_dead bigint) RETURNS SETOF rota.jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.explain_input(p_now bigint, p_queue text, p_id bigint, p_group text, OUT o_now bigint, OUT o_options text, OUT o_queue_pause text, OUT o_group_pause text, OUT o_next_id bigint, OUT o_running_ids bigint[], OUT o_group_starts_at bigint) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.failures(p_now bigint, p_queue text, p_filter json, p_limit bigint) RETURNS TABLE(o_cause text, o_jobs bigint, o_capped boolean, o_first_at bigint, o_last_at bigint, o_example bigint, o_last_error text, o_minutes bigint[]) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.find_key(p_now bigint, p_queue text, p_key text) RETURNS bigint LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.finish_load(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_callbacks(p_now bigint, p_queue text, p_group text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_group(p_queue text, p_group text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_keys(p_queue text, p_group text, INOUT p_after text) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.forget_scan_cursor() RETURNS trigger LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.get_job(p_queue text, p_id bigint) RETURNS SETOF rota.all_jobs LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.heartbeat(p_now bigint, p_queue text, p_leases json, p_in_transaction boolean) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.known_queues(p_now bigint) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.largest_groups(p_now bigint, p_queue text, p_limit bigint) RETURNS TABLE(o_name text, o_jobs bigint, o_running bigint, o_priority integer, o_oldest_at bigint, o_last_claimed_at bigint, o_pause text, o_starts_at bigint, o_due bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.limit_idle_time(p_milliseconds bigint) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.limit_usage(p_now bigint, p_keys text[]) RETURNS TABLE(key text, max_running integer, rate text, running bigint, next_start_at bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.list_checkpointed(p_limit bigint, p_before bigint) RETURNS TABLE(o_queue text, o_id bigint) LANGUAGE plpgsql STABLE AS '';
CREATE TABLE rota.checkpoints (
    job_id bigint NOT NULL,
    at bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    value text NOT NULL
);
CREATE FUNCTION rota.list_checkpoints(p_queue text, p_ids bigint[], p_prefix text) RETURNS SETOF rota.checkpoints LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.list_groups(p_now bigint, p_queue text, p_limit bigint, p_after text, p_only_paused boolean) RETURNS TABLE(o_name text, o_jobs bigint, o_running bigint, o_priority integer, o_oldest_at bigint, o_last_claimed_at bigint, o_pause text, o_starts_at bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.list_jobs(p_now bigint, p_queue text, p_filter json, p_limit bigint, p_after bigint, p_descending boolean) RETURNS SETOF rota.all_jobs LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.list_overrides(p_queue text, p_groups json) RETURNS TABLE(o_group text, o_max_running integer, o_rate text) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.load_batches(p_now bigint, p_batches json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.load_checkpoints(p_checkpoints json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.load_jobs(p_now bigint, p_jobs json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.load_rates(p_now bigint, p_rates json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.log_action(p_now bigint, p_who text, p_command text, p_queue text, p_outcome text, p_ids text) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.maintain_batches(p_now bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.next_due(p_now bigint, p_queue text, p_elapsed bigint, OUT o_now bigint, OUT o_due_at bigint, OUT o_has_running_limit boolean) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.other_pauses(p_now bigint, p_queue text, OUT o_store_pause text, OUT o_paused_groups bigint) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.overview(p_now bigint, p_ready_limit bigint) RETURNS TABLE(o_name text, o_ready bigint, o_running bigint, o_oldest_at bigint, o_has_dead boolean, o_has_paused_groups boolean, o_pause text, o_retrying bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.pause(p_now bigint, p_queue text, p_group text, p_reason text, p_until bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.peek(p_now bigint, p_queue text, p_n bigint) RETURNS SETOF rota.all_jobs LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.peek_ids(p_now bigint, p_queue text, p_n bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.poll(p_now bigint, p_queues json) RETURNS TABLE(o_queue text, o_now bigint, o_due_at bigint, o_has_running_limit boolean) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.probe_write() RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.protect_and_enqueue_jobs(p_now bigint, p_queue text, p_jobs json, p_payloads bytea, p_in_transaction boolean) RETURNS rota.enqueue_result LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.protect_id_sequence() RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER AS '';
CREATE FUNCTION rota.prune(p_now bigint, p_queue text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.prune_notifications() RETURNS void LANGUAGE plpgsql SECURITY DEFINER AS '';
CREATE FUNCTION rota.purge(p_now bigint, p_queue text, p_ids bigint[], p_state text) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.purge_children(p_queue text, p_batches bigint[]) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.queue_names(p_now bigint) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.read_notifications(p_channel text, p_snapshot pg_snapshot) RETURNS SETOF text LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.record_job_ranges() RETURNS trigger LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.record_table_range() RETURNS trigger LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.redrive(p_now bigint, p_queue text, p_ids bigint[], p_new_ids boolean, p_times bigint[], p_in_transaction boolean DEFAULT false) RETURNS TABLE(o_id bigint, o_old_id bigint, o_group text, o_group_paused boolean, o_key text, o_key_taken boolean) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.reopen_batch(p_now bigint, p_batch json) RETURNS void LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.repair(p_now bigint, p_queue text, p_id bigint, p_read json, p_values json) RETURNS TABLE(o_id bigint, o_old_id bigint, o_group text, o_group_paused boolean, o_key text, o_key_taken boolean) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.replace_schedule(p_now bigint, p_name text, p_version bigint, p_schedule json, p_jobs json, p_payloads bytea, p_wait boolean) RETURNS SETOF rota.enqueue_result LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.replace_signal(p_now bigint, p_queue text, p_id bigint, p_name text, p_value text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE TABLE rota.ready_samples (
    resolution text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    ready bigint NOT NULL
);
CREATE FUNCTION rota.report(p_now bigint, p_worker text, p_about text, p_queues json, p_metrics json) RETURNS SETOF rota.ready_samples LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.request_cancel(p_now bigint, p_queue text, p_id bigint, p_force boolean, p_is_child boolean, p_in_transaction boolean) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.reserve_ids(p_count bigint) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.resume(p_now bigint, p_queue text, p_group text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.run_now(p_now bigint, p_queue text, p_id bigint) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.save_checkpoints(p_now bigint, p_queue text, p_rows json, p_skip_locked boolean) RETURNS text[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.save_output(p_now bigint, p_queue text, p_rows json, p_skip_locked boolean) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.search_queues(p_now bigint, p_id bigint, p_name text) RETURNS TABLE(o_queue text, o_id bigint) LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.settle_jobs(p_now bigint, p_queue text, p_settlements json, p_skip_locked boolean, p_strict boolean, p_in_transaction boolean, OUT o_lost bigint[], OUT o_skipped bigint[], OUT o_exhausted bigint[]) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.signal(p_now bigint, p_queue text, p_id bigint, p_name text, p_value text) RETURNS boolean LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.sort_key(p_priority integer, p_time bigint, p_sequence bigint) RETURNS numeric LANGUAGE sql IMMUTABLE
    RETURN ((((p_priority)::numeric * '-10000000000000000000000000000000000000000'::numeric) + ((p_time)::numeric * '100000000000000000000'::numeric)) + (p_sequence)::numeric);
CREATE FUNCTION rota.spend(p_now bigint, p_queue text, p_key text, p_amount bigint, p_max_wait bigint) RETURNS TABLE(o_wait bigint, o_is_charged boolean) LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.start_batch(p_now bigint, p_queue text, p_jobs json, p_payloads bytea, p_batch json, p_in_transaction boolean) RETURNS rota.enqueue_result LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.stats(p_now bigint, p_queue text, OUT o_now bigint, OUT o_counts bigint[], OUT o_ready bigint, OUT o_oldest_at bigint, OUT o_retrying bigint, OUT o_due_at bigint, OUT o_pause text) RETURNS record LANGUAGE plpgsql STABLE AS '';
CREATE FUNCTION rota.store_options(p_now bigint, p_expected text, p_options json, p_own_limit json, p_requires_empty boolean) RETURNS text LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.sweep(p_now bigint, p_queue text, OUT o_expired bigint, OUT o_has_more boolean) RETURNS record LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.sweep_keys(p_now bigint, p_queue text, INOUT p_from bigint) RETURNS bigint LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.update_jobs(p_now bigint, p_queue text, p_ids bigint[], p_updates json, p_target text, p_keys json) RETURNS bigint[] LANGUAGE plpgsql AS '';
CREATE FUNCTION rota.watch_job(p_queue text, p_id bigint, p_channel text) RETURNS SETOF rota.all_jobs LANGUAGE plpgsql AS '';
CREATE TABLE rota.audit_log (
    id bigint NOT NULL,
    at bigint NOT NULL,
    who text NOT NULL,
    command text NOT NULL,
    queue text COLLATE pg_catalog."C",
    outcome text,
    ids text NOT NULL
);
ALTER TABLE rota.audit_log ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (
    SEQUENCE NAME rota.audit_log_id_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE rota.batch_checks (
    batch bigint NOT NULL
);
ALTER TABLE ONLY rota.batch_checks REPLICA IDENTITY FULL;
CREATE SEQUENCE rota.id_sequence
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1;
CREATE UNLOGGED TABLE rota.job_waiters (
    job_id bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    channel text NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE TABLE rota.meta (
    id boolean DEFAULT true NOT NULL,
    schema_version integer DEFAULT 0 NOT NULL,
    compatible_from integer DEFAULT 0 NOT NULL,
    functions_hash text DEFAULT ''::text NOT NULL,
    migrated_at timestamp with time zone,
    is_incomplete boolean DEFAULT false NOT NULL,
    server_started timestamp with time zone NOT NULL,
    table_file oid NOT NULL,
    CONSTRAINT meta_id_check CHECK (id)
);
CREATE UNLOGGED TABLE rota.notifications (
    id bigint DEFAULT nextval('rota.version_sequence'::regclass) NOT NULL,
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    sent_at timestamp with time zone DEFAULT statement_timestamp() NOT NULL,
    channel text NOT NULL COLLATE pg_catalog."C",
    payload text
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
CREATE TABLE rota.orphans (
    queue text NOT NULL COLLATE pg_catalog."C",
    job_id bigint NOT NULL
);
CREATE TABLE rota.scan_ranges (
    xid xid8 DEFAULT pg_current_xact_id() NOT NULL,
    new_entries bigint NOT NULL,
    priority integer NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    kind text NOT NULL COLLATE pg_catalog."C",
    low numeric NOT NULL,
    high numeric NOT NULL
)
WITH (autovacuum_vacuum_scale_factor='0.01', autovacuum_vacuum_threshold='2000', autovacuum_vacuum_cost_delay='0');
ALTER TABLE ONLY rota.scan_ranges REPLICA IDENTITY FULL;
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
CREATE TABLE rota.task_metrics (
    resolution text NOT NULL COLLATE pg_catalog."C",
    at bigint NOT NULL,
    queue text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    done bigint NOT NULL,
    failed bigint NOT NULL,
    retried bigint NOT NULL,
    duration bigint NOT NULL,
    histogram jsonb NOT NULL
)
WITH (fillfactor='70');
CREATE TABLE rota.workers (
    id text NOT NULL COLLATE pg_catalog."C",
    started_at bigint NOT NULL,
    seen_at bigint NOT NULL,
    about text NOT NULL
)
WITH (fillfactor='50');
INSERT INTO rota.audit_log OVERRIDING SYSTEM VALUE VALUES (1, 1800000033000000, 'ada@laptop', 'rota redrive mails 17', 'mails', '1 job', '[17]');
INSERT INTO rota.batches VALUES (111, 'ended', 'parts', 'done', 1800000033000000, 1800000033000000, 2, 'parts', 116, NULL);
INSERT INTO rota.batches VALUES (117, 'open', 'parts', 'done', 1800000033000000, NULL, 2, 'parts', NULL, '{"payload":"\"sum\"","options":{"visibility":300000000,"max_attempts":1,"backoff":5000000,"keep_done":2592000000000,"keep_dead":null},"group":null,"name":null,"delay":null,"run_at":null,"priority":0,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":null}');
INSERT INTO rota.batches VALUES (120, 'held up', 'parts', 'done', 1800000033000000, NULL, 2, 'parts', NULL, '{"payload":"\"sum\"","options":{"visibility":300000000,"max_attempts":1,"backoff":5000000,"keep_done":2592000000000,"keep_dead":null},"group":null,"name":null,"delay":null,"run_at":null,"priority":0,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":null}');
INSERT INTO rota.batches VALUES (149, 'etl/fast', 'studio', 'settled', 1800000033000000, 1800000033000000, 1, 'studio', 155, NULL);
INSERT INTO rota.batches VALUES (151, 'etl/slow', 'studio-slow', 'settled', 1800000033000000, NULL, 1, 'studio', NULL, '{"payload":"{\"id\":140,\"gather\":\"etl/slow\",\"index\":0,\"dag_wait\":0}","options":{"visibility":300000000,"max_attempts":null,"backoff":5000000,"keep_done":0,"keep_dead":null},"group":null,"name":"rota.wake","delay":null,"run_at":null,"priority":2147483647,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":"{\"rota-wakes\":\"140 dag:0\"}"}');
INSERT INTO rota.batches VALUES (20, 'finished', 'tasks', 'settled', 1800000000000000, 1800000000000000, 1, 'tasks', 33, NULL);
INSERT INTO rota.batches VALUES (28, 'parts', 'tasks', 'settled', 1800000000000000, 1800000000000000, 2, 'tasks', 40, NULL);
INSERT INTO rota.batches VALUES (35, 'waiting', 'tasks', 'settled', 1800000000000000, NULL, 2, 'tasks', NULL, '{"payload":"{\"id\":6,\"gather\":\"waiting\",\"index\":0}","options":{"visibility":300000000,"max_attempts":null,"backoff":5000000,"keep_done":0,"keep_dead":null},"group":null,"name":"rota.wake","delay":null,"run_at":null,"priority":2147483647,"expires":null,"unique_key":null,"unique_for":null,"on_conflict":"return","headers":"{\"rota-wakes\":\"6 settled:waiting:0\"}"}');
INSERT INTO rota.checkpoints VALUES (1, 1800000000000000, 'tasks', 'deadline:sleep:trial', '1801209600000000');
INSERT INTO rota.checkpoints VALUES (1, 1800000000000000, 'tasks', 'step:welcome', '#arguments 98f03d7d3d32:call=
null');
INSERT INTO rota.checkpoints VALUES (1, 1800000000000000, 'tasks', 'waiting', 'sleep:trial');
INSERT INTO rota.checkpoints VALUES (1, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'cancel', '');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'deadline:sleep:hold', '1802592000000000');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'deadline:sleep:notice', '1800777600000000');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'failed:cancel', 'sleep:hold');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'handler:step:look up', '');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'shielded:sleep:notice', '');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'sleep:hold', '#cancelled');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'step:book', '#arguments 3fee5ca6baf9:call=
null');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'step:look up', '#arguments 5a4f96fd9c47:call=
null');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'until:sleep:hold', 'signal:paid');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'waiting', 'sleep:notice');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'work', '["step:look up", "step:book"]');
INSERT INTO rota.checkpoints VALUES (11, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'cancel', '');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'cancelled:gather:parts', '[["8", null], [null, "item 1 of gather ''parts'' was cancelled or purged"]]');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'children:parts', '[[["tasks", 28, 2]], ["number"], "5075758145c0cf3b", ["double", "double"]]');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'deadline:sleep:notice', '1800950400000000');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'failed:cancel', 'gather:parts');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'settled:parts:0', '');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'shielded:sleep:notice', '');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'waiting', 'sleep:notice');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'work', '["gather:parts"]');
INSERT INTO rota.checkpoints VALUES (12, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'cancel', '');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'deadline:sleep:hold', '1802592000000000');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'handler:step:look up', '');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'signal:paid', '#late
"2.50"');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'step:book', '#arguments d201129a11ac:call=
null');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'step:look up', '#arguments 01cccd98ae13:call=
null');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'until:sleep:hold', 'signal:paid');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'waiting', 'sleep:hold');
INSERT INTO rota.checkpoints VALUES (13, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'attempts:step:turn 0', '["first", 1, 1]');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'deadline:signal:chat/0', '1800000033000000');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'deadline:signal:chat/1', '1802592033000000');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'deadline:sleep:idle', '1802592033000000');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'inbox', 'chat');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'signal:chat/0', '#arguments cea3878a334b240469d159ff840b6434
"classified read"');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'signal:chat/1', '#arguments 4129e2a8044a57ce7635fd6023661cd6
"classified unread"');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'sleep:idle', 'signal:chat/0');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'step:greet', '#arguments 7ba6d6476463:call=
"classified"');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'step:turn 0', '#arguments 3c2cf196c279:call=
"classified read"');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'until:sleep:idle', 'signal:chat/0');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'version', '2');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'waiting', 'signal:chat/1');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', '~output', '000000002 000000002 000000061 000000000');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', '~output:0', '[1,["classified"],[]]');
INSERT INTO rota.checkpoints VALUES (137, 1800000033000000, 'studio', '~output:1', '[2,["classified read"],[]]');
INSERT INTO rota.checkpoints VALUES (138, 1800000033000000, 'studio', 'step:first', '#arguments 6d733c7c684b:call=
"classified 1"');
INSERT INTO rota.checkpoints VALUES (138, 1800000033000000, 'studio', 'waiting', 'quota:1:tokens:acme');
INSERT INTO rota.checkpoints VALUES (138, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (138, 1800000033000000, 'studio', '~output', '000000001 000000001 000000030 000000000');
INSERT INTO rota.checkpoints VALUES (138, 1800000033000000, 'studio', '~output:0', '[1,["classified 1"],[]]');
INSERT INTO rota.checkpoints VALUES (139, 1800000033000000, 'studio', 'attempts:step:large', '["first", 1, 2]');
INSERT INTO rota.checkpoints VALUES (139, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (139, 1800000033000000, 'studio', '~output', '000000001 000000001 000000028 000000000');
INSERT INTO rota.checkpoints VALUES (139, 1800000033000000, 'studio', '~output:0', '[1,["classified"],[]]');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'children:etl/fast', '[[["studio", 149, 1]], [], "a0149c20ffa75c5c", ["join"]]');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'children:etl/slow', '[[["studio-slow", 151, 1]], [], "a0149c20ffa75c5c", ["join"]]');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'graph:etl', '{"fast": [], "slow": [], "both": ["fast", "slow"]}');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'settled:etl/fast:0', '');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'waiting', 'dag:0');
INSERT INTO rota.checkpoints VALUES (140, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', 'step:draft', '#arguments c6ac6b27fd51:call=
"classified draft"');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', 'step:outline', '#arguments 823e495e3e8d:call=
"classified outline"');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', 'step:research', '#arguments 06fcab0a6054:call=
"classified research"');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', '~output', '000000003 000000001 000000107 000000000');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', '~output:0', '[1,["classified research"],[]]');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', '~output:1', '[1,["classified outline"],[]]');
INSERT INTO rota.checkpoints VALUES (143, 1800000033000000, 'studio', '~output:2', '[1,["classified draft"],[]]');
INSERT INTO rota.checkpoints VALUES (144, 1800000033000000, 'studio', 'step:begin', '#arguments 7ba6d6476463:call=
"classified"');
INSERT INTO rota.checkpoints VALUES (144, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (144, 1800000033000000, 'studio', '~output', '000000002 000000001 016777216 000000000');
INSERT INTO rota.checkpoints VALUES (144, 1800000033000000, 'studio', '~output:0', '[1,["classified"],[]]');
INSERT INTO rota.checkpoints VALUES (144, 1800000033000000, 'studio', '~output:1', '[1,[],[],"cut"]');
INSERT INTO rota.checkpoints VALUES (150, 1800000033000000, 'studio', '~output', '000000001 000000001 000000028 000000000');
INSERT INTO rota.checkpoints VALUES (150, 1800000033000000, 'studio', '~output:0', '[1,["classified"],[]]');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'inherited', '["step:research", "step:outline"]');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'step:draft', '#arguments c6ac6b27fd51:call=
"classified draft"');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'step:outline', '#arguments 823e495e3e8d:call=
"classified outline"');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'step:research', '#arguments 06fcab0a6054:call=
"classified research"');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'version', '1');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', 'workflow', 'holds group');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', '~output', '000000001 000000001 000000034 000000000');
INSERT INTO rota.checkpoints VALUES (158, 1800000033000000, 'studio', '~output:0', '[1,["classified draft"],[]]');
INSERT INTO rota.checkpoints VALUES (2, 1800000000000000, 'tasks', 'deadline:signal:paid', '1800864000000000');
INSERT INTO rota.checkpoints VALUES (2, 1800000000000000, 'tasks', 'deadline:sleep:first', '1800000000000000');
INSERT INTO rota.checkpoints VALUES (2, 1800000000000000, 'tasks', 'sleep:first', '');
INSERT INTO rota.checkpoints VALUES (2, 1800000000000000, 'tasks', 'waiting', 'signal:paid');
INSERT INTO rota.checkpoints VALUES (2, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (3, 1800000000000000, 'tasks', 'deadline:signal:paid', '1800864000000000');
INSERT INTO rota.checkpoints VALUES (3, 1800000000000000, 'tasks', 'deadline:sleep:first', '1800000000000000');
INSERT INTO rota.checkpoints VALUES (3, 1800000000000000, 'tasks', 'sleep:first', '');
INSERT INTO rota.checkpoints VALUES (3, 1800000000000000, 'tasks', 'waiting', 'signal:paid');
INSERT INTO rota.checkpoints VALUES (3, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (4, 1800000000000000, 'tasks', 'deadline:sleep:first', '1800518400000000');
INSERT INTO rota.checkpoints VALUES (4, 1800000000000000, 'tasks', 'signal:paid', '"1.50"');
INSERT INTO rota.checkpoints VALUES (4, 1800000000000000, 'tasks', 'waiting', 'sleep:first');
INSERT INTO rota.checkpoints VALUES (4, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (5, 1800000000000000, 'tasks', 'deadline:sleep:grace', '1800864000000000');
INSERT INTO rota.checkpoints VALUES (5, 1800000000000000, 'tasks', 'until:sleep:grace', 'signal:paid');
INSERT INTO rota.checkpoints VALUES (5, 1800000000000000, 'tasks', 'waiting', 'sleep:grace');
INSERT INTO rota.checkpoints VALUES (5, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'children:finished', '[[["tasks", 20, 1]], [], "a0149c20ffa75c5c", ["double"]]');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'children:waiting', '[[["tasks", 35, 2]], ["number"], "df6f65f86fda12f1", ["double", "double"]]');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'gather:finished', '[["2", null]]');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'settled:finished:0', '');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'waiting', 'settled:waiting:0');
INSERT INTO rota.checkpoints VALUES (6, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (7, 1800000000000000, 'tasks', 'loop:pages', '["2", 1800432000000000]');
INSERT INTO rota.checkpoints VALUES (7, 1800000000000000, 'tasks', 'waiting', 'interval:pages');
INSERT INTO rota.checkpoints VALUES (7, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'deadline:sleep:wait', '1800691200000000');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'error:2:step:charge', '["Fail", "declined", ""]');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'failed:step:charge', '#arguments 62aad6739480:call=
["Fail", "declined", "  File shop.py\n"]');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'started:step:charge', '["", false, false]');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'waiting', 'sleep:wait');
INSERT INTO rota.checkpoints VALUES (8, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', 'deadline:sleep:think', '1800432000000000');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', 'step:first', '#arguments 153d83b826e1:call=
null');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', 'step:log', '#arguments 6865dd899799:call=
null');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', 'waiting', 'sleep:think');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', 'workflow', '');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', '~output', '000000002 000000001 000000023 000000024');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', '~output:0', '[1,["Forty"],[]]');
INSERT INTO rota.checkpoints VALUES (9, 1800000000000000, 'tasks', '~output:1', '[1,[],["thinking"]]');
INSERT INTO rota.dirty_groups VALUES ('celery', 'celerydelayed', 9, NULL, false, 1, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('events', 'eventsbob', 43, NULL, true, 0, '{"0": [1800000033000000, 110]}', 1800000033000000);
INSERT INTO rota.dirty_groups VALUES ('rota.bindings', 'rota.bindings12ae32cb1ec02d01eda3581b127c1fee', 7, NULL, false, 1, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('rota.bindings', 'rota.bindings207e03147c42bbcfede1f98159ba1335', 8, NULL, false, 1, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsa', 20, NULL, true, 0, '{"0": [1800000033000000, 90]}', 1800000033000000);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsa', 23, NULL, false, -1, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsb', 21, NULL, true, 0, '{"0": [1800000033000000, 91]}', 1800000033000000);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsb', 24, NULL, true, 0, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsb', 25, NULL, false, -1, NULL, NULL);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsc', 22, NULL, true, 0, '{"0": [1800000033000000, 92]}', 1800000033000000);
INSERT INTO rota.dirty_groups VALUES ('steps', 'stepsd', 26, NULL, true, 0, NULL, NULL);
INSERT INTO rota.finished_jobs VALUES (10, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'tasks', 'done', 180259200000000000000000000000000010, NULL, NULL, 3, NULL, NULL, NULL, NULL, 'invoice', '{"rota-task":"invoice"}', '{"order":{"id":1,"total":"0.10","due":"2027-01-01"},"extra":null}', NULL, NULL, NULL, NULL, '{"id":1,"total":"0.10","due":"2027-01-01"}', NULL);
INSERT INTO rota.finished_jobs VALUES (112, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'parts', 'done', 180259203300000000000000000000000112, NULL, NULL, 1, NULL, 111, NULL, NULL, NULL, NULL, '1', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO rota.finished_jobs VALUES (113, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'parts', 'done', 180259203300000000000000000000000113, NULL, NULL, 1, NULL, 111, NULL, NULL, NULL, NULL, '2', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO rota.finished_jobs VALUES (122, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'parts', 'dead', NULL, NULL, NULL, 1, NULL, 120, NULL, NULL, NULL, NULL, '6', 'no such part', 'no such part', '[{"at": 1800000033000000, "error": "no such part", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed');
INSERT INTO rota.finished_jobs VALUES (142, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'studio', 'done', 180259203300000000000000000000000142, 'acme', NULL, 3, NULL, NULL, 'backfill:d39c970c7b32c9ad3404df16:1577836800000000', 1802592033000000, 'report', '{"rota-task":"report","rota-fire-time":"2020-01-01T00:00:00Z"}', '{"text":"classified"}', NULL, NULL, NULL, NULL, '"classified 2020 09:00"', NULL);
INSERT INTO rota.finished_jobs VALUES (143, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, true, 'studio', 'done', 180259203300000000000000000000000143, 'acme', NULL, 3, NULL, NULL, NULL, NULL, 'article', '{"rota-task":"article"}', '{"text":"classified"}', NULL, NULL, NULL, NULL, '["classified research","classified outline","classified draft"]', NULL);
INSERT INTO rota.finished_jobs VALUES (144, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, true, 'studio', 'done', 180259203300000000000000000000000144, 'acme', NULL, 3, NULL, NULL, NULL, NULL, 'ramble', '{"rota-task":"ramble"}', '{"text":"classified"}', NULL, NULL, NULL, NULL, NULL, NULL);
INSERT INTO rota.finished_jobs VALUES (150, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 1576800000000000, 0, true, 'studio', 'done', 337680003300000000000000000000000150, NULL, NULL, 3, NULL, 149, NULL, NULL, 'join', '{"rota-parent":"0 140 studio","rota-task":"join"}', '{"parts":["classified"]}', NULL, NULL, NULL, NULL, '"classified"', NULL);
INSERT INTO rota.finished_jobs VALUES (158, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, true, 'studio', 'done', 180259203300000000000000000000000158, 'acme', NULL, 3, NULL, NULL, NULL, NULL, 'article', '{"rota-task":"article"}', '{"text":"classified"}', NULL, NULL, NULL, NULL, '["classified research","classified outline","classified draft"]', NULL);
INSERT INTO rota.finished_jobs VALUES (21, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 5000000, 1576800000000000, 0, false, 'tasks', 'done', 337680000000000000000000000000000021, NULL, NULL, 3, NULL, 20, NULL, NULL, 'double', '{"rota-parent":"0 6 tasks","rota-task":"double"}', '{"number":1}', NULL, NULL, NULL, NULL, '2', NULL);
INSERT INTO rota.finished_jobs VALUES (29, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 5000000, 1576800000000000, 0, false, 'tasks', 'done', 337680000000000000000000000000000029, NULL, NULL, 3, NULL, 28, NULL, NULL, 'double', '{"rota-parent":"0 12 tasks","rota-task":"double"}', '{"number":4}', NULL, NULL, NULL, NULL, '8', NULL);
INSERT INTO rota.finished_jobs VALUES (36, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 5000000, 1576800000000000, 0, false, 'tasks', 'done', 337680000000000000000000000000000036, NULL, NULL, 3, NULL, 35, NULL, NULL, 'double', '{"rota-parent":"0 6 tasks","rota-task":"double"}', '{"number":2}', NULL, NULL, NULL, NULL, '4', NULL);
INSERT INTO rota.finished_jobs VALUES (44, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, 'default', 'done', 180259200000000000000000000000000044, NULL, NULL, 1, NULL, NULL, NULL, NULL, 'releases.applications.add', '{"django-task":"tttttttttttttttttttttttt","rota-task":"releases.applications.add"}', '{"args":[1],"kwargs":{"b":2},"enqueued_at":1800000000.0}', NULL, NULL, NULL, NULL, '{"return_value":3,"started_at":1800000000.0,"worker_id":"worker"}', NULL);
INSERT INTO rota.finished_jobs VALUES (51, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'done', 180259200000000000000000000000000051, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, 'send_receipt', '{"trace":"1"}', '{"to":"ada","text":"Žluťoučký kůň '' \" \\ \n"}', NULL, NULL, NULL, NULL, '{"sent":true}', NULL);
INSERT INTO rota.finished_jobs VALUES (53, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777600000000000000000000000000053, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, 'send_receipt', NULL, '0', 'Traceback
OSError: mailbox 0 is full', 'Traceback', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 0 is full", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed');
INSERT INTO rota.finished_jobs VALUES (55, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777600000000000000000000000000055, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, 'send_receipt', NULL, '1', 'Traceback
OSError: mailbox 1 is full', 'Traceback', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 1 is full", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed');
INSERT INTO rota.finished_jobs VALUES (57, 1800000000000000, 1800000000000000, 1800000000000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777600000000000000000000000000057, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, 'send_receipt', NULL, '2', 'Traceback
OSError: mailbox 2 is full', 'Traceback', '[{"at": 1800000000000000, "error": "Traceback\nOSError: mailbox 2 is full", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed');
INSERT INTO rota.finished_jobs VALUES (59, 1800000000000000, 1800000000000000, 1800000031000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777603100000000000000000000000059, NULL, NULL, 1, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"last lease expired"', 'max attempts exceeded', 'max attempts exceeded', '[{"at": 1800000030000000, "error": "worker lost", "attempt": 1, "duration": 30000000, "worker_id": "worker"}]', NULL, NULL, 'max attempts exceeded');
INSERT INTO rota.finished_jobs VALUES (63, 1800000000000000, 1800000000000000, 1800000031000000, 2, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777603100000000000000000000000063, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"retried"', 'Traceback
TimeoutError: no answer', 'Traceback', '[{"at": 1800000031000000, "error": "Traceback\nTimeoutError: no answer", "attempt": 2, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'max attempts exceeded');
INSERT INTO rota.finished_jobs VALUES (73, 1800000031000000, 1800000031000000, 1800000033000000, 0, 0, 300000000, 60000000, 2592000000000, 0, false, 'mails', 'dead', 180777603300000000000000000000000073, NULL, 1800000032000000, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"expired"', 'expired', 'expired', NULL, NULL, NULL, 'expired');
INSERT INTO rota.finished_jobs VALUES (79, 1800000033000000, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 0, 0, false, 'steps', 'dead', 180777603300000000000000000000000079, 'b', NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["b",0]', 'the step is wrong', 'the step is wrong', '[{"at": 1800000033000000, "error": "the step is wrong", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL, NULL, 'failed');
INSERT INTO rota.groups VALUES ('callsx', 46, 'calls', 4, 95, -19999819999996699999999999999999999999905, '{"3": [1800000033000000, 101]}', 1800000033100000, NULL);
INSERT INTO rota.groups VALUES ('callsy', 30, 'calls', 4, 100, -29999819999996699999999999999999999999900, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('eventsada', 42, 'events', 3, 103, 105, '{"0": [1800000033000000, 109]}', 0, NULL);
INSERT INTO rota.groups VALUES ('eventsbob', 39, 'events', 3, 104, 104, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('stepsa', 16, 'steps', 3, 78, 78, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('stepsb', 17, 'steps', 3, 79, 79, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('stepsc', 18, 'steps', 3, 80, 80, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('stepsd', 19, 'steps', 3, 81, 81, NULL, 0, NULL);
INSERT INTO rota.groups VALUES ('studioacme', 93, 'studio', 4, 158, 180000003300000000000000000000000137, '{"0": [1800000033000000, 160]}', 0, NULL);
INSERT INTO rota.jobs VALUES (1, 1801209600000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180120960000000000000000000000000001, NULL, NULL, NULL, 14, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'trial', '{"rota-task":"trial"}', '{"name":"ada"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (100, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 3, false, false, false, false, 'calls', 'ready', -29999819999996699999999999999999999999900, 'callsy', 'y', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["y",3]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (102, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'paused', 'ready', 180000003300000000000000000000000102, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '"later"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (103, 1800000093000000, 1800000033000000, 1, 0, 30000000, 5000000, 0, 0, false, false, false, false, 'events', 'parked', 180000009300000100000000000000000103, 'eventsada', 'ada', NULL, 109, 1800000033000000, 1800000063000000, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":0}', NULL, NULL, '[{"at": 1800000033000000, "error": "failed", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL);
INSERT INTO rota.jobs VALUES (104, 1800000033000000, 1800000033000000, 1, 0, 30000000, 5000000, 0, 2, false, false, false, false, 'events', 'running', 180000006300000100000000000000000104, 'eventsbob', 'bob', 'worker', 110, 1800000033000000, 1800000063000000, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":0}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (105, 1800000033000000, 1800000033000000, 0, 0, 30000000, 5000000, 0, 0, false, false, false, false, 'events', 'blocked', 105, 'eventsada', 'ada', NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":1}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (106, 1800000033000000, 1800000033000000, 0, 0, 30000000, 5000000, 0, 2, false, false, false, false, 'events', 'blocked', 106, 'eventsbob', 'bob', NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":1}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (107, 1800000033000000, 1800000033000000, 0, 0, 30000000, 5000000, 0, 0, false, false, false, false, 'events', 'blocked', 107, 'eventsada', 'ada', NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":2}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (108, 1800000033000000, 1800000033000000, 0, 0, 30000000, 5000000, 0, 2, false, false, false, false, 'events', 'blocked', 108, 'eventsbob', 'bob', NULL, NULL, NULL, NULL, NULL, 2, NULL, NULL, NULL, NULL, NULL, NULL, '{"event":2}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (11, 1800777600000000, 1800000000000000, 0, 2, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180077760000000000000000000000000011, NULL, NULL, NULL, 41, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'book', '{"rota-task":"book"}', '{"room":"a"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (116, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, false, false, false, 'parts', 'running', 180000033300000100000000000000000116, NULL, NULL, 'worker', 123, 1800000033000000, 1800000333000000, NULL, 1, NULL, NULL, NULL, NULL, NULL, '{"rota-batch": "111"}', '"sum"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (118, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, false, false, false, 'parts', 'running', 180000033300000100000000000000000118, NULL, NULL, 'worker', 124, 1800000033000000, 1800000333000000, NULL, 1, NULL, 117, NULL, NULL, NULL, NULL, '3', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (119, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, true, false, false, false, 'parts', 'running', 180000033300000100000000000000000119, NULL, NULL, 'worker', 125, 1800000033000000, 1800000333000000, NULL, 1, NULL, 117, NULL, NULL, NULL, NULL, '4', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (12, 1800950400000000, 1800000000000000, 0, 2, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180095040000000000000000000000000012, NULL, NULL, NULL, 42, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'trip', '{"rota-task":"trip"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (121, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, true, false, false, false, 'parts', 'running', 180000033300000100000000000000000121, NULL, NULL, 'worker', 126, 1800000033000000, 1800000333000000, NULL, 1, NULL, 120, NULL, NULL, NULL, NULL, '5', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (13, 1800000000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'ready', 180000000000000000000000000000000013, NULL, NULL, NULL, 31, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'book', '{"rota-task":"book"}', '{"room":"b"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (131, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'mails', 'ready', 180000003300000000000000000000000131, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, '{"rota-fire-time":"2027-01-15T08:00:33Z","rota-schedule":"227abce609e3e21d"}', '"digest"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (134, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'invoices', 'ready', 180000003300000000000000000000000134, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, 0, NULL, NULL, '"first"', 'no such customer', 'no such customer', '[{"at": 1800000033000000, "error": "no such customer", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL);
INSERT INTO rota.jobs VALUES (136, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'invoices', 'ready', 180000003300000000000000000000000136, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, 'invoice', 0, NULL, NULL, '"second"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (137, 1802592033000000, 1800000033000000, 0, 2, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'studio', 'scheduled', 180259203300000000000000000000000137, 'studioacme', 'acme', NULL, 159, 1800000033000000, 1800000063000000, NULL, 3, NULL, NULL, NULL, NULL, 'agent', '{"rota-inbox":"chat","rota-task":"agent"}', '{"greeting":"classified"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (138, 1800003633000000, 1800000033000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'studio', 'scheduled', 180000363300000000000000000000000138, 'studioacme', 'acme', NULL, 146, 1800000033000000, 1800000063000000, NULL, 3, NULL, NULL, NULL, NULL, 'spender', '{"rota-task":"spender"}', '{"text":"classified"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (139, 1802592033000000, 1800000033000000, 1, 0, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'studio', 'scheduled', 180259203300000000000000000000000139, 'studioacme', 'acme', NULL, 147, 1800000033000000, 1800000063000000, NULL, 3, NULL, NULL, NULL, NULL, 'fall_back', '{"rota-task":"fall_back"}', '{"text":"classified"}', 'Retry(''retry'')', 'Retry(…)', '[{"at": 1800000033000000, "error": "Retry(''retry'')", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL);
INSERT INTO rota.jobs VALUES (140, 1800003633000000, 1800000033000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'studio', 'scheduled', 180000363300000000000000000000000140, 'studioacme', 'acme', NULL, 148, 1800000033000000, 1800000063000000, NULL, 3, NULL, NULL, NULL, NULL, 'pipeline', '{"rota-task":"pipeline"}', '{"text":"classified"}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (152, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 1576800000000000, 0, true, false, false, false, 'studio-slow', 'ready', 180000003300000000000000000000000152, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, 151, NULL, NULL, 'join', '{"rota-parent":"0 140 studio","rota-task":"join"}', '{"parts":["slow"]}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (2, 1800864000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180086400000000000000000000000000002, NULL, NULL, NULL, 15, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'hold', '{"rota-task":"hold"}', '{"name":"awaiting","days":0}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (3, 1800864000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180086400000000000000000000000000003, NULL, NULL, NULL, 16, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'hold', '{"rota-task":"hold"}', '{"name":"timing out","days":0}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (37, 1800604800000000, 1800000000000000, 0, 0, 300000000, 5000000, 1576800000000000, 0, true, false, false, false, 'tasks', 'scheduled', 180060480000000000000000000000000037, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, 35, NULL, NULL, 'double', '{"rota-parent":"1 6 tasks","rota-task":"double"}', '{"number":3}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (4, 1800518400000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180051840000000000000000000000000004, NULL, NULL, NULL, 17, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'hold', '{"rota-task":"hold"}', '{"name":"unread","days":6}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (43, 1800000000000000, 1800000000000000, 0, 0, 300000000, 5000000, 2592000000000, 0, false, false, false, false, 'tasks', 'ready', 180000000000000000000000000000000043, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, 'invoice', '{"rota-task":"invoice"}', '{"order":{"id":2,"total":"9.90","due":"2027-02-01"},"extra":{"__tuple__":[{"__bytes__":"/w=="},{"__uuid__":"00000000-0000-0000-0000-000000000001"}]}}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (46, 1800000000000000, 1800000000000000, 0, 0, 300000000, 5000000, 2592000000000, 0, false, false, false, false, 'default', 'ready', 180000000000000000000000000000000046, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, 'releases.applications.add', '{"django-task":"tttttttttttttttttttttttt","rota-task":"releases.applications.add"}', '{"args":[3],"kwargs":{"b":4},"enqueued_at":1800000000.0}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (47, 4953600000000000, 1800000000000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'rota.bindings', 'scheduled', 495360000000000000000000000000000047, 'rota.bindings12ae32cb1ec02d01eda3581b127c1fee', '12ae32cb1ec02d01eda3581b127c1fee', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, '514c5805e701b2230015ebbe276060a3', 0, 'bf3d6408e81c5a311f670c9cad946802', NULL, '["","direct","celery","celery"]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (48, 4953600000000000, 1800000000000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'rota.bindings', 'scheduled', 495360000000000000000000000000000048, 'rota.bindings207e03147c42bbcfede1f98159ba1335', '207e03147c42bbcfede1f98159ba1335', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, '5c11fe842bfc3df5fff191750fd27e7a', 0, 'bf3d6408e81c5a311f670c9cad946802', NULL, '["feeds","topic","news.#","celery"]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (49, 1800000000000000, 1800000000000000, 0, 0, 30000000, 5000000, 0, -6, false, false, false, false, 'celery', 'ready', 60000180000000000000000000000000000000049, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 20, NULL, NULL, '00000000000000000000000000000001', 1800000300000000, 'shop.charge', NULL, '{"body": "W1s0Ml0sIHt9LCB7fV0=", "content-type": "application/json", "content-encoding": "utf-8", "headers": {"task": "shop.charge", "id": "before"}, "properties": {"correlation_id": "before", "delivery_mode": 2, "priority": 3, "delivery_info": {"exchange": "feeds", "routing_key": "news.world"}, "body_encoding": "base64", "delivery_tag": "tag"}}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (5, 1800864000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180086400000000000000000000000000005, NULL, NULL, NULL, 18, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'remind', '{"rota-task":"remind"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (50, 4102444800000000, 1800000000000000, 0, 0, 30000000, 5000000, 0, -5, false, false, false, false, 'celery', 'scheduled', 410244480000000000000000000000000050, 'celerydelayed', 'delayed', NULL, NULL, NULL, NULL, NULL, 20, NULL, NULL, '00000000000000000000000000000002', 1800000300000000, 'shop.charge', NULL, '{"body": "W1s0Ml0sIHt9LCB7fV0=", "content-type": "application/json", "content-encoding": "utf-8", "headers": {"task": "shop.charge", "id": "delayed", "eta": "2100-01-01T00:00:00+00:00"}, "properties": {"correlation_id": "delayed", "delivery_mode": 2, "priority": 3, "delivery_info": {"exchange": "feeds", "routing_key": "news.world"}, "body_encoding": "base64", "delivery_tag": "tag"}}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (6, 1800003600000000, 1800000000000000, 0, 2, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180000360000000000000000000000000006, NULL, NULL, NULL, 34, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'total', '{"rota-task":"total"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (61, 1800000331000000, 1800000000000000, 1, 1, 300000000, 60000000, 2592000000000, 0, false, false, false, true, 'mails', 'scheduled', 180000033100000000000000000000000061, NULL, NULL, NULL, 66, 1800000031000000, 1800000331000000, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"first lease expired"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (65, 1800000631000000, 1800000031000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, false, false, false, 'mails', 'scheduled', 180000063100000000000000000000000065, NULL, NULL, NULL, 68, 1800000031000000, 1800000331000000, NULL, 2, 7776000000000, NULL, 'retried', 1800086431000000, NULL, NULL, '"retried"', 'Traceback
TimeoutError: no answer', 'Traceback', '[{"at": 1800000031000000, "error": "Traceback\nTimeoutError: no answer", "attempt": 1, "duration": 0, "worker_id": "worker"}]', NULL);
INSERT INTO rota.jobs VALUES (69, 1800000031000000, 1800000031000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, false, false, false, 'mails', 'running', 180000063100000100000000000000000069, NULL, NULL, 'worker', 70, 1800000031000000, 1800000631000000, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"running"', NULL, NULL, NULL, '[0.5, "half"]');
INSERT INTO rota.jobs VALUES (7, 1800432000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180043200000000000000000000000000007, NULL, NULL, NULL, 22, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'count', '{"rota-task":"count"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (71, 1800000031000000, 1800000031000000, 1, 0, 300000000, 60000000, 2592000000000, 0, false, false, false, false, 'mails', 'running', 180000003200000100000000000000000071, NULL, NULL, 'worker', 72, 1800000031000000, 1800000032000000, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"abandoned"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (74, 1800000033000000, 1800000033000000, 0, 0, 300000000, 60000000, 2592000000000, 0, false, false, false, false, 'mails', 'ready', 180000003300000000000000000000000074, NULL, NULL, NULL, NULL, NULL, NULL, 1800000093000000, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"expires"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (75, 1800000153000000, 1800000033000000, 0, 0, 300000000, 60000000, 2592000000000, -3, false, false, false, false, 'mails', 'scheduled', 180000015300000000000000000000000075, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"delayed"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (76, 1800000033000000, 1800000033000000, 0, 0, 300000000, 60000000, 2592000000000, 7, false, false, false, false, 'mails', 'ready', -69999819999996699999999999999999999999924, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, 7776000000000, NULL, 'once', NULL, NULL, NULL, '"urgent"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (77, 1800043200000000, 1800000033000000, 0, 0, 300000000, 60000000, 2592000000000, 0, false, false, false, false, 'mails', 'scheduled', 180004320000000000000000000000000077, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 2, 7776000000000, NULL, NULL, NULL, NULL, NULL, '"plain"', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (8, 1800691200000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180069120000000000000000000000000008, NULL, NULL, NULL, 23, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'fall_back', '{"rota-task":"fall_back"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (80, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'running', 180000033300000100000000000000000080, 'stepsc', 'c', 'worker', 92, 1800000033000000, 1800000333000000, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["c",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (81, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'ready', 180000003300000000000000000000000081, 'stepsd', 'd', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["d",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (82, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 82, 'stepsa', 'a', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["a",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (83, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 83, 'stepsb', 'b', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["b",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (84, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 84, 'stepsc', 'c', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["c",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (85, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 85, 'stepsd', 'd', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["d",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (86, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 86, 'stepsa', 'a', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["a",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (87, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 87, 'stepsb', 'b', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["b",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (88, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 88, 'stepsc', 'c', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["c",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (89, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'steps', 'blocked', 89, 'stepsd', 'd', NULL, NULL, NULL, NULL, NULL, 3, 7776000000000, NULL, NULL, NULL, NULL, NULL, '["d",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (9, 1800432000000000, 1800000000000000, 0, 1, 300000000, 5000000, 2592000000000, 0, false, false, true, false, 'tasks', 'scheduled', 180043200000000000000000000000000009, NULL, NULL, NULL, 24, 1800000000000000, 1800000030000000, NULL, 3, NULL, NULL, NULL, NULL, 'answer', '{"rota-task":"answer"}', '{}', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (93, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'calls', 'blocked', 180000003300000000000000000000000093, 'callsx', 'x', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["x",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (94, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 1, false, false, false, false, 'calls', 'blocked', -9999819999996699999999999999999999999906, 'callsx', 'x', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["x",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (95, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 2, false, false, false, false, 'calls', 'throttled', 180000003310000000000000000000000095, 'callsx', 'x', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["x",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (96, 1800000033000000, 1800000033000000, 1, 0, 300000000, 5000000, 0, 3, false, false, false, false, 'calls', 'running', 180000033300000100000000000000000096, 'callsx', 'x', 'worker', 101, 1800000033000000, 1800000333000000, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["x",3]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (97, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 0, false, false, false, false, 'calls', 'blocked', 180000003300000000000000000000000097, 'callsy', 'y', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["y",0]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (98, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 1, false, false, false, false, 'calls', 'blocked', -9999819999996699999999999999999999999902, 'callsy', 'y', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["y",1]', NULL, NULL, NULL, NULL);
INSERT INTO rota.jobs VALUES (99, 1800000033000000, 1800000033000000, 0, 0, 300000000, 5000000, 0, 2, false, false, false, false, 'calls', 'blocked', -19999819999996699999999999999999999999901, 'callsy', 'y', NULL, NULL, NULL, NULL, NULL, 3, NULL, NULL, NULL, NULL, NULL, NULL, '["y",2]', NULL, NULL, NULL, NULL);
INSERT INTO rota.limits VALUES ('group:calls', NULL, NULL, 100000, NULL, NULL, 0, 0, '{}');
INSERT INTO rota.limits VALUES ('group:callsx', 3, '10/s', 100000, 1, NULL, 0, 0, '{}');
INSERT INTO rota.limits VALUES ('own:calls', 5, NULL, NULL, NULL, NULL, 0, 0, '{calls}');
INSERT INTO rota.limits VALUES ('shared:api', 2, '100/m', 600000, 1, 600000, 1800000033500000, 0, '{calls}');
INSERT INTO rota.limits VALUES ('shared:tokens:acme', NULL, '1/d', 86400000000, 1, 86400000000, 1800864033000000, 777600000000, '{}');
INSERT INTO rota.meta VALUES (true, 8, 4, '47eb610c5f2d6807', '2027-01-09 01:50:01.727357+00', false, '2027-01-09 01:50:01.514737+00', 16386);
INSERT INTO rota.pauses VALUES ('paused', '', 1800000033000000, 1800003600000000, 'until the release');
INSERT INTO rota.pauses VALUES ('rota.bindings', 'schedule c15c2e281ec790d7 manual', 1800000033000000, 1834560033000000, '131 1800000033000000');
INSERT INTO rota.pauses VALUES ('steps', 'b', 1800000033000000, NULL, 'job 79 died: the step is wrong');
INSERT INTO rota.pauses VALUES ('steps', 'd', 1800000033000000, 1800007200000000, 'asked by a customer');
INSERT INTO rota.pauses VALUES ('studio-slow', '', 1800000033000000, NULL, 'holds up a node');
INSERT INTO rota.queues VALUES ('calls', ' {"max_running":5,"max_running_per_group":2,"rate_per_group":"1/s","limits":["api"]}', false, false, false, 3, 2, 1000000, 1, '{own:calls,shared:api}');
INSERT INTO rota.queues VALUES ('events', '{"on_dead":"pause","transport":true,"max_attempts":2}', true, true, true, 2, 1, NULL, NULL, NULL);
INSERT INTO rota.queues VALUES ('steps', '{"ordered":true,"on_dead":"pause"}', true, false, true, 3, 1, NULL, NULL, NULL);
INSERT INTO rota.ready_samples VALUES ('day', 1799971200000000, 'mails', 3);
INSERT INTO rota.ready_samples VALUES ('day', 1799971200000000, 'steps', 9);
INSERT INTO rota.ready_samples VALUES ('hour', 1800000000000000, 'mails', 3);
INSERT INTO rota.ready_samples VALUES ('hour', 1800000000000000, 'steps', 9);
INSERT INTO rota.ready_samples VALUES ('minute', 1800000000000000, 'mails', 3);
INSERT INTO rota.ready_samples VALUES ('minute', 1800000000000000, 'steps', 9);
INSERT INTO rota.scan_cursors VALUES ('default', 6, '846', '{}', 1);
INSERT INTO rota.scan_cursors VALUES ('mails', 11, '887', '{}', 8);
INSERT INTO rota.scan_cursors VALUES ('studio', 89, '1017', '{}', 8);
INSERT INTO rota.scan_cursors VALUES ('studio-slow', 90, '1018', '{}', 1);
INSERT INTO rota.scan_cursors VALUES ('tasks', 5, '839', '{}', 8);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'finished_jobs', 180259203300000000000000000000000142, 180259203300000000000000000000000142);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'finished_jobs', 180259203300000000000000000000000143, 180259203300000000000000000000000144);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'finished_jobs', 180259203300000000000000000000000158, 180259203300000000000000000000000158);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'finished_jobs', 337680003300000000000000000000000150, 337680003300000000000000000000000150);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'scheduled', 180000363300000000000000000000000138, 180000363300000000000000000000000138);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'scheduled', 180000363300000000000000000000000140, 180000363300000000000000000000000140);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'scheduled', 180259203300000000000000000000000137, 180259203300000000000000000000000137);
INSERT INTO rota.scan_ranges VALUES ('1017', 0, 0, 'studio', 'scheduled', 180259203300000000000000000000000139, 180259203300000000000000000000000139);
INSERT INTO rota.scan_ranges VALUES ('1018', 0, 0, 'studio-slow', 'ready', 180000003300000000000000000000000152, 180000003300000000000000000000000152);
INSERT INTO rota.scan_ranges VALUES ('1019', 1, 0, 'studio', 'blocked', 180000003300000000000000000000000137, 180000003300000000000000000000000137);
INSERT INTO rota.scan_ranges VALUES ('1019', 1, 0, 'studio', 'dirty_groups', 91, 91);
INSERT INTO rota.scan_ranges VALUES ('1019', 1, 0, 'studio', 'scheduled', 180259203300000000000000000000000137, 180259203300000000000000000000000137);
INSERT INTO rota.scan_ranges VALUES ('1020', 1, 0, 'studio', 'blocked', 180000003300000000000000000000000137, 180000003300000000000000000000000137);
INSERT INTO rota.scan_ranges VALUES ('1020', 1, 0, 'studio', 'dirty_groups', 92, 92);
INSERT INTO rota.scan_ranges VALUES ('1020', 1, 0, 'studio', 'scheduled', 180259203300000000000000000000000137, 180259203300000000000000000000000137);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'finished_jobs', 180259200000000000000000000000000010, 180259200000000000000000000000000010);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'finished_jobs', 337680000000000000000000000000000021, 337680000000000000000000000000000021);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'finished_jobs', 337680000000000000000000000000000029, 337680000000000000000000000000000029);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'finished_jobs', 337680000000000000000000000000000036, 337680000000000000000000000000000036);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'scheduled', 180000360000000000000000000000000006, 180008640000000000000000000000000030);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'scheduled', 180043200000000000000000000000000007, 180095040000000000000000000000000012);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'scheduled', 180120960000000000000000000000000001, 180120960000000000000000000000000001);
INSERT INTO rota.scan_ranges VALUES ('839', 0, 0, 'tasks', 'scheduled', 180259200000000000000000000000000013, 180259200000000000000000000000000013);
INSERT INTO rota.scan_ranges VALUES ('840', 1, 0, 'tasks', 'ready', 180000000000000000000000000000000013, 180000000000000000000000000000000013);
INSERT INTO rota.scan_ranges VALUES ('840', 1, 0, 'tasks', 'scheduled', 180259200000000000000000000000000013, 180259200000000000000000000000000013);
INSERT INTO rota.scan_ranges VALUES ('842', 1, 0, 'tasks', 'ready', 180000000000000000000000000000000043, 180000000000000000000000000000000043);
INSERT INTO rota.scan_ranges VALUES ('846', 0, 0, 'default', 'finished_jobs', 180259200000000000000000000000000044, 180259200000000000000000000000000044);
INSERT INTO rota.scan_ranges VALUES ('847', 1, 0, 'default', 'ready', 180000000000000000000000000000000046, 180000000000000000000000000000000046);
INSERT INTO rota.scan_ranges VALUES ('848', 1, 0, 'rota.bindings', 'dirty_groups', 7, 7);
INSERT INTO rota.scan_ranges VALUES ('848', 1, 0, 'rota.bindings', 'scheduled', 495360000000000000000000000000000047, 495360000000000000000000000000000047);
INSERT INTO rota.scan_ranges VALUES ('850', 1, 0, 'rota.bindings', 'dirty_groups', 8, 8);
INSERT INTO rota.scan_ranges VALUES ('850', 1, 0, 'rota.bindings', 'scheduled', 495360000000000000000000000000000048, 495360000000000000000000000000000048);
INSERT INTO rota.scan_ranges VALUES ('852', 1, -6, 'celery', 'ready', 60000180000000000000000000000000000000049, 60000180000000000000000000000000000000049);
INSERT INTO rota.scan_ranges VALUES ('854', 1, 0, 'celery', 'dirty_groups', 9, 9);
INSERT INTO rota.scan_ranges VALUES ('854', 1, 0, 'celery', 'scheduled', 410244480000000000000000000000000050, 410244480000000000000000000000000050);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'finished_jobs', 180259200000000000000000000000000051, 180259200000000000000000000000000051);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'finished_jobs', 180777600000000000000000000000000053, 180777600000000000000000000000000057);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'finished_jobs', 180777603100000000000000000000000059, 180777603100000000000000000000000063);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'finished_jobs', 180777603300000000000000000000000073, 180777603300000000000000000000000073);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'running', 180000003200000100000000000000000071, 180000003200000100000000000000000071);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'running', 180000063100000100000000000000000069, 180000063100000100000000000000000069);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'scheduled', 180000033100000000000000000000000061, 180000033100000000000000000000000061);
INSERT INTO rota.scan_ranges VALUES ('887', 0, 0, 'mails', 'scheduled', 180000063100000000000000000000000065, 180000063100000000000000000000000065);
INSERT INTO rota.scan_ranges VALUES ('888', 1, 0, 'mails', 'expiring', 180000009300000000000000000000000074, 180000009300000000000000000000000074);
INSERT INTO rota.scan_ranges VALUES ('888', 1, 0, 'mails', 'ready', 180000003300000000000000000000000074, 180000003300000000000000000000000074);
INSERT INTO rota.scan_ranges VALUES ('889', 1, 0, 'mails', 'scheduled', 180000015300000000000000000000000075, 180000015300000000000000000000000075);
INSERT INTO rota.scan_ranges VALUES ('890', 1, 7, 'mails', 'ready', -69999819999996699999999999999999999999924, -69999819999996699999999999999999999999924);
INSERT INTO rota.scan_ranges VALUES ('892', 1, 0, 'mails', 'scheduled', 180004320000000000000000000000000077, 180004320000000000000000000000000077);
INSERT INTO rota.scan_ranges VALUES ('895', 12, 0, 'steps', 'blocked', 78, 89);
INSERT INTO rota.scan_ranges VALUES ('895', 4, 0, 'steps', 'dirty_groups', 12, 15);
INSERT INTO rota.scan_ranges VALUES ('896', 3, 0, 'steps', 'dirty_groups', 20, 22);
INSERT INTO rota.scan_ranges VALUES ('896', 3, 0, 'steps', 'running', 180000033300000100000000000000000078, 180000033300000100000000000000000080);
INSERT INTO rota.scan_ranges VALUES ('896', 4, 0, 'steps', 'ready', 180000003300000000000000000000000078, 180000003300000000000000000000000081);
INSERT INTO rota.scan_ranges VALUES ('897', 1, 0, 'steps', 'dirty_groups', 23, 23);
INSERT INTO rota.scan_ranges VALUES ('898', 1, 0, 'steps', 'dirty_groups', 24, 24);
INSERT INTO rota.scan_ranges VALUES ('898', 1, 0, 'steps', 'dirty_groups', 25, 25);
INSERT INTO rota.scan_ranges VALUES ('898', 1, 0, 'steps', 'finished_jobs', 180777603300000000000000000000000079, 180777603300000000000000000000000079);
INSERT INTO rota.scan_ranges VALUES ('898', 1, 0, 'steps', 'running', 180000033300000100000000000000000079, 180000033300000100000000000000000079);
INSERT INTO rota.scan_ranges VALUES ('899', 1, 0, 'steps', 'dirty_groups', 26, 26);
INSERT INTO rota.scan_ranges VALUES ('901', 2, 0, 'calls', 'blocked', 180000003300000000000000000000000093, 180000003300000000000000000000000097);
INSERT INTO rota.scan_ranges VALUES ('901', 2, 0, 'calls', 'dirty_groups', 27, 28);
INSERT INTO rota.scan_ranges VALUES ('901', 2, 1, 'calls', 'blocked', -9999819999996699999999999999999999999906, -9999819999996699999999999999999999999902);
INSERT INTO rota.scan_ranges VALUES ('901', 2, 2, 'calls', 'blocked', -19999819999996699999999999999999999999905, -19999819999996699999999999999999999999901);
INSERT INTO rota.scan_ranges VALUES ('901', 2, 3, 'calls', 'blocked', -29999819999996699999999999999999999999904, -29999819999996699999999999999999999999900);
INSERT INTO rota.scan_ranges VALUES ('902', 1, 0, 'calls', 'dirty_groups', 31, 31);
INSERT INTO rota.scan_ranges VALUES ('902', 1, 0, 'calls', 'running', 180000033300000100000000000000000096, 180000033300000100000000000000000096);
INSERT INTO rota.scan_ranges VALUES ('902', 2, 3, 'calls', 'ready', -29999819999996699999999999999999999999904, -29999819999996699999999999999999999999900);
INSERT INTO rota.scan_ranges VALUES ('903', 1, 0, 'paused', 'ready', 180000003300000000000000000000000102, 180000003300000000000000000000000102);
INSERT INTO rota.scan_ranges VALUES ('906', 1, 0, 'events', 'blocked', 103, 103);
INSERT INTO rota.scan_ranges VALUES ('906', 1, 0, 'events', 'dirty_groups', 32, 32);
INSERT INTO rota.scan_ranges VALUES ('907', 1, 0, 'events', 'dirty_groups', 33, 33);
INSERT INTO rota.scan_ranges VALUES ('907', 1, 2, 'events', 'blocked', 104, 104);
INSERT INTO rota.scan_ranges VALUES ('908', 1, 0, 'events', 'blocked', 105, 105);
INSERT INTO rota.scan_ranges VALUES ('908', 1, 0, 'events', 'dirty_groups', 34, 34);
INSERT INTO rota.scan_ranges VALUES ('909', 1, 0, 'events', 'dirty_groups', 35, 35);
INSERT INTO rota.scan_ranges VALUES ('909', 1, 2, 'events', 'blocked', 106, 106);
INSERT INTO rota.scan_ranges VALUES ('910', 1, 0, 'events', 'blocked', 107, 107);
INSERT INTO rota.scan_ranges VALUES ('910', 1, 0, 'events', 'dirty_groups', 36, 36);
INSERT INTO rota.scan_ranges VALUES ('911', 1, 0, 'events', 'dirty_groups', 37, 37);
INSERT INTO rota.scan_ranges VALUES ('911', 1, 2, 'events', 'blocked', 108, 108);
INSERT INTO rota.scan_ranges VALUES ('912', 1, 0, 'events', 'dirty_groups', 40, 40);
INSERT INTO rota.scan_ranges VALUES ('912', 1, 0, 'events', 'ready', 103, 103);
INSERT INTO rota.scan_ranges VALUES ('912', 1, 0, 'events', 'running', 180000006300000100000000000000000103, 180000006300000100000000000000000103);
INSERT INTO rota.scan_ranges VALUES ('912', 1, 2, 'events', 'ready', -19999999999999999999999999999999999999896, -19999999999999999999999999999999999999896);
INSERT INTO rota.scan_ranges VALUES ('913', 1, 0, 'events', 'dirty_groups', 41, 41);
INSERT INTO rota.scan_ranges VALUES ('913', 1, 0, 'events', 'parked', 180000009300000100000000000000000103, 180000009300000100000000000000000103);
INSERT INTO rota.scan_ranges VALUES ('913', 1, 0, 'events', 'running', 180000006300000100000000000000000103, 180000006300000100000000000000000103);
INSERT INTO rota.scan_ranges VALUES ('914', 1, 0, 'events', 'dirty_groups', 43, 43);
INSERT INTO rota.scan_ranges VALUES ('914', 1, 0, 'events', 'running', 180000006300000100000000000000000104, 180000006300000100000000000000000104);
INSERT INTO rota.scan_ranges VALUES ('915', 2, 0, 'parts', 'ready', 180000003300000000000000000000000112, 180000003300000000000000000000000113);
INSERT INTO rota.scan_ranges VALUES ('916', 2, 0, 'parts', 'running', 180000033300000100000000000000000112, 180000033300000100000000000000000113);
INSERT INTO rota.scan_ranges VALUES ('917', 1, 0, 'parts', 'ready', 180000003300000000000000000000000116, 180000003300000000000000000000000116);
INSERT INTO rota.scan_ranges VALUES ('917', 2, 0, 'parts', 'finished_jobs', 180259203300000000000000000000000112, 180259203300000000000000000000000113);
INSERT INTO rota.scan_ranges VALUES ('918', 2, 0, 'parts', 'ready', 180000003300000000000000000000000118, 180000003300000000000000000000000119);
INSERT INTO rota.scan_ranges VALUES ('919', 2, 0, 'parts', 'ready', 180000003300000000000000000000000121, 180000003300000000000000000000000122);
INSERT INTO rota.scan_ranges VALUES ('920', 5, 0, 'parts', 'running', 180000033300000100000000000000000116, 180000033300000100000000000000000122);
INSERT INTO rota.scan_ranges VALUES ('921', 1, 0, 'parts', 'running', 180000033300000100000000000000000121, 180000033300000100000000000000000121);
INSERT INTO rota.scan_ranges VALUES ('921', 1, 0, 'parts', 'running', 180000033300000100000000000000000122, 180000033300000100000000000000000122);
INSERT INTO rota.scan_ranges VALUES ('925', 1, 0, 'mails', 'ready', 180000003300000000000000000000000131, 180000003300000000000000000000000131);
INSERT INTO rota.scan_ranges VALUES ('930', 1, 0, 'invoices', 'ready', 180000003300000000000000000000000134, 180000003300000000000000000000000134);
INSERT INTO rota.scan_ranges VALUES ('933', 1, 0, 'invoices', 'running', 180000033300000100000000000000000134, 180000033300000100000000000000000134);
INSERT INTO rota.scan_ranges VALUES ('934', 1, 0, 'invoices', 'running', 180000033300000100000000000000000134, 180000033300000100000000000000000134);
INSERT INTO rota.scan_ranges VALUES ('935', 1, 0, 'invoices', 'ready', 180000003300000000000000000000000136, 180000003300000000000000000000000136);
INSERT INTO rota.scan_ranges VALUES ('937', 1, 0, 'invoices', 'ready', 180000003300000000000000000000000134, 180000003300000000000000000000000134);
INSERT INTO rota.scan_ranges VALUES ('938', 1, 0, 'calls', 'dirty_groups', 45, 45);
INSERT INTO rota.scan_ranges VALUES ('938', 1, 0, 'calls', 'throttled', 180000003310000000000000000000000095, 180000003310000000000000000000000095);
INSERT INTO rota.scan_ranges VALUES ('938', 1, 0, 'calls', 'throttled', 180000003390000000000000000000000095, 180000003390000000000000000000000095);
INSERT INTO rota.schedules VALUES ('digest', 132, 'mails', '{"when": "0 7 * * mon-fri", "job": {"payload": "\"digest\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "Europe/Prague", "missed": "all", "within": null, "overlap": "allow", "jitter": 0}', false, 1800000033000000, 1800252000000000, NULL, NULL, NULL, 131);
INSERT INTO rota.schedules VALUES ('poll', 129, 'mails', '{"when": 3600000000, "job": {"payload": "\"poll\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": "poll", "unique_for": 0, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": 86400000000, "overlap": "skip", "jitter": 0}', false, 1800000033000000, 1800003633000000, NULL, NULL, NULL, NULL);
INSERT INTO rota.schedules VALUES ('report', 133, 'mails', '{"when": "@monthly", "job": {"payload": "\"report\"", "options": {"visibility": 300000000, "max_attempts": -2147483647, "backoff": 5000000, "keep_done": 0, "keep_dead": null}, "group": null, "name": null, "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": null, "unique_for": null, "on_conflict": "return", "headers": null}, "tz": "UTC", "missed": "latest", "within": null, "overlap": "allow", "jitter": 60000000}', false, 1800000033000000, 1801440000000000, 1800000033000000, 'the printer is out of paper', NULL, NULL);
INSERT INTO rota.schedules VALUES ('yearly', 141, 'studio', '{"when": "@yearly", "job": {"payload": "{\"text\":\"classified\"}", "options": {"visibility": 300000000, "max_attempts": 3, "backoff": 5000000, "keep_done": 2592000000000, "keep_dead": null}, "group": "acme", "name": "report", "delay": null, "run_at": null, "priority": 0, "expires": null, "unique_key": null, "unique_for": null, "on_conflict": "return", "headers": "{\"rota-task\":\"report\"}"}, "tz": "UTC", "missed": "latest", "within": null, "overlap": "allow", "jitter": 0}', false, 1800000033000000, 1830297600000000, NULL, NULL, NULL, NULL);
INSERT INTO rota.task_metrics VALUES ('day', 1799971200000000, 'mails', 'send_receipt', 3, 2, 1, 1500000, '{}');
INSERT INTO rota.task_metrics VALUES ('hour', 1800000000000000, 'mails', 'send_receipt', 3, 2, 1, 1500000, '{}');
INSERT INTO rota.task_metrics VALUES ('minute', 1800000000000000, 'mails', 'send_receipt', 3, 2, 1, 1500000, '{}');
INSERT INTO rota.unique_keys VALUES ('celery', '00000000000000000000000000000001', 49, 1800000300000000, 1800000300000000, 'shop.charge', NULL);
INSERT INTO rota.unique_keys VALUES ('celery', '00000000000000000000000000000002', 50, 1800000300000000, 4102444800000000, 'shop.charge', 'delayed');
INSERT INTO rota.unique_keys VALUES ('invoices', 'invoice', 136, 0, 1800000033000000, NULL, NULL);
INSERT INTO rota.unique_keys VALUES ('mails', 'once', 76, 0, 1800000033000000, NULL, NULL);
INSERT INTO rota.unique_keys VALUES ('mails', 'retried', 65, 1800086431000000, 1800086431000000, NULL, NULL);
INSERT INTO rota.unique_keys VALUES ('rota.bindings', '514c5805e701b2230015ebbe276060a3', 47, 0, 4953600000000000, 'bf3d6408e81c5a311f670c9cad946802', '12ae32cb1ec02d01eda3581b127c1fee');
INSERT INTO rota.unique_keys VALUES ('rota.bindings', '5c11fe842bfc3df5fff191750fd27e7a', 48, 0, 4953600000000000, 'bf3d6408e81c5a311f670c9cad946802', '207e03147c42bbcfede1f98159ba1335');
INSERT INTO rota.unique_keys VALUES ('studio', 'backfill:d39c970c7b32c9ad3404df16:1577836800000000', 142, 1802592033000000, 1802592033000000, 'report', 'acme');
SELECT pg_catalog.setval('rota.audit_log_id_seq', 1, true);
SELECT pg_catalog.setval('rota.id_sequence', 160, true);
SELECT pg_catalog.setval('rota.version_sequence', 93, true);
ALTER TABLE ONLY rota.audit_log
    ADD CONSTRAINT audit_log_pkey PRIMARY KEY (id);
ALTER TABLE ONLY rota.batches
    ADD CONSTRAINT batches_pkey PRIMARY KEY (id);
ALTER TABLE ONLY rota.checkpoints
    ADD CONSTRAINT checkpoints_pkey PRIMARY KEY (job_id, queue, name);
ALTER TABLE ONLY rota.dirty_groups
    ADD CONSTRAINT dirty_groups_pkey PRIMARY KEY (group_key, sort_key);
ALTER TABLE ONLY rota.finished_jobs
    ADD CONSTRAINT finished_jobs_pkey PRIMARY KEY (queue, id);
ALTER TABLE ONLY rota.groups
    ADD CONSTRAINT groups_pkey PRIMARY KEY (group_key, version);
ALTER TABLE ONLY rota.jobs
    ADD CONSTRAINT jobs_pkey PRIMARY KEY (queue, id);
ALTER TABLE ONLY rota.limits
    ADD CONSTRAINT limits_pkey PRIMARY KEY (key);
ALTER TABLE ONLY rota.meta
    ADD CONSTRAINT meta_pkey PRIMARY KEY (id);
ALTER TABLE ONLY rota.orphans
    ADD CONSTRAINT orphans_pkey PRIMARY KEY (queue, job_id);
ALTER TABLE ONLY rota.pauses
    ADD CONSTRAINT pauses_pkey PRIMARY KEY (queue, "group");
ALTER TABLE ONLY rota.queues
    ADD CONSTRAINT queues_pkey PRIMARY KEY (name);
ALTER TABLE ONLY rota.ready_samples
    ADD CONSTRAINT ready_samples_pkey PRIMARY KEY (resolution, at, queue);
ALTER TABLE ONLY rota.scan_cursors
    ADD CONSTRAINT scan_cursors_pkey PRIMARY KEY (queue, version);
ALTER TABLE ONLY rota.schedules
    ADD CONSTRAINT schedules_pkey PRIMARY KEY (name);
ALTER TABLE ONLY rota.task_metrics
    ADD CONSTRAINT task_metrics_pkey PRIMARY KEY (resolution, at, queue, name);
ALTER TABLE ONLY rota.unique_keys
    ADD CONSTRAINT unique_keys_pkey PRIMARY KEY (queue, unique_key);
ALTER TABLE ONLY rota.workers
    ADD CONSTRAINT workers_pkey PRIMARY KEY (id);
CREATE INDEX batches_by_name ON rota.batches USING btree (name, id) WHERE (name IS NOT NULL);
CREATE INDEX batches_finished ON rota.batches USING btree (finished_at) WHERE (finished_at IS NOT NULL);
CREATE INDEX dead_jobs_by_batch ON rota.finished_jobs USING btree (batch, id) WHERE ((batch IS NOT NULL) AND (state = 'dead'::text));
CREATE INDEX dead_jobs_by_cause ON rota.finished_jobs USING btree (queue, cause, id) WHERE (cause IS NOT NULL);
CREATE INDEX dead_jobs_by_group ON rota.finished_jobs USING btree (queue, "group", cause, finished_at) WHERE ((cause IS NOT NULL) AND ("group" IS NOT NULL));
CREATE INDEX dead_jobs_by_time ON rota.finished_jobs USING btree (queue, cause, finished_at) INCLUDE (name) WHERE (cause IS NOT NULL);
CREATE INDEX dirty_groups_by_queue ON rota.dirty_groups USING btree (queue, sort_key) WHERE (queue IS NOT NULL);
CREATE INDEX finished_jobs_by_batch ON rota.finished_jobs USING btree (batch, id) WHERE (batch IS NOT NULL);
CREATE INDEX finished_jobs_by_retention ON rota.finished_jobs USING btree (queue, sort_key) WHERE (sort_key IS NOT NULL);
CREATE INDEX finished_jobs_by_state ON rota.finished_jobs USING btree (queue, state, id) WHERE (state IS NOT NULL);
CREATE INDEX groups_idle ON rota.groups USING btree (queue, sort_key) WHERE (sort_key IS NOT NULL);
CREATE INDEX job_waiters_by_job ON rota.job_waiters USING btree (job_id);
CREATE INDEX jobs_by_batch ON rota.jobs USING btree (batch, id) WHERE (batch IS NOT NULL);
CREATE INDEX jobs_by_group ON rota.jobs USING btree (group_key, stage, sort_key) WHERE (group_key IS NOT NULL);
CREATE INDEX jobs_by_stage ON rota.jobs USING btree (queue, stage, sort_key) WHERE (sort_key IS NOT NULL);
CREATE INDEX jobs_delayed_in_group ON rota.jobs USING btree (queue, run_at) WHERE ((stage = 'blocked'::text) AND (run_at > enqueued_at));
CREATE INDEX jobs_expiring ON rota.jobs USING btree (queue, rota.sort_key(0, expires_at, id)) WHERE ((expires_at IS NOT NULL) AND (stage <> ALL (ARRAY['running'::text, 'parked'::text, 'expired'::text])));
CREATE INDEX jobs_lease_expired ON rota.jobs USING btree (queue, claimed_at) WHERE ((worker_id IS NOT NULL) AND (stage <> 'running'::text));
CREATE INDEX jobs_overtaken ON rota.jobs USING btree (token) WHERE ((worker_id IS NOT NULL) AND (stage = 'blocked'::text));
CREATE INDEX jobs_retrying ON rota.jobs USING btree (queue, id) WHERE ((worker_id IS NULL) AND (attempts > 0));
CREATE INDEX notifications_by_age ON rota.notifications USING btree (sent_at);
CREATE INDEX notifications_by_transaction ON rota.notifications USING btree (channel, xid);
CREATE INDEX scan_ranges_by_xid ON rota.scan_ranges USING btree (queue, xid);
CREATE INDEX schedules_due ON rota.schedules USING btree (next_at) WHERE (paused_at IS NULL);
CREATE INDEX unique_keys_to_sweep ON rota.unique_keys USING btree (queue, sweep_at) WHERE (sweep_at IS NOT NULL);
CREATE INDEX workflows ON rota.checkpoints USING btree (job_id) WHERE (name < '~'::text);
CREATE CONSTRAINT TRIGGER forget_cursor AFTER INSERT OR DELETE ON rota.scan_ranges DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION rota.forget_scan_cursor();
ALTER TABLE rota.scan_ranges ENABLE REPLICA TRIGGER forget_cursor;
CREATE TRIGGER record_insert AFTER INSERT ON rota.dirty_groups REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.dirty_groups ENABLE ALWAYS TRIGGER record_insert;
CREATE TRIGGER record_insert AFTER INSERT ON rota.finished_jobs REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.finished_jobs ENABLE ALWAYS TRIGGER record_insert;
CREATE TRIGGER record_insert AFTER INSERT ON rota.groups REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.groups ENABLE ALWAYS TRIGGER record_insert;
CREATE TRIGGER record_insert AFTER INSERT ON rota.jobs REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_job_ranges();
ALTER TABLE rota.jobs ENABLE ALWAYS TRIGGER record_insert;
CREATE TRIGGER record_update AFTER UPDATE ON rota.dirty_groups REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.dirty_groups ENABLE ALWAYS TRIGGER record_update;
CREATE TRIGGER record_update AFTER UPDATE ON rota.finished_jobs REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.finished_jobs ENABLE ALWAYS TRIGGER record_update;
CREATE TRIGGER record_update AFTER UPDATE ON rota.groups REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_table_range();
ALTER TABLE rota.groups ENABLE ALWAYS TRIGGER record_update;
CREATE TRIGGER record_update AFTER UPDATE ON rota.jobs REFERENCING NEW TABLE AS new_rows FOR EACH STATEMENT EXECUTE FUNCTION rota.record_job_ranges();
ALTER TABLE rota.jobs ENABLE ALWAYS TRIGGER record_update;
UPDATE rota.meta SET functions_hash = '';
