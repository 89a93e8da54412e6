-- The end of jobs (D1, Q7). The caller has locked them.

-- Notify the processes in which calls wait for one of these jobs (Q16). Other jobs must not cause a notification,
-- because a transaction that notifies commits under a lock of the whole server. It has less than 8,000 bytes.
CREATE OR REPLACE FUNCTION {schema}.wake_callers(p_ids bigint[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM pg_notify(channel, 'j' || CASE WHEN count(*) < 400 THEN string_agg(job_id::text, ' ') ELSE '' END)
    FROM {schema}.awaited WHERE job_id = ANY (p_ids) GROUP BY channel;
    IF FOUND THEN
        DELETE FROM {schema}.awaited WHERE job_id = ANY (p_ids);
    END IF;
END $$;

-- Keep dead or done jobs, and take them out of the line. Each has a reason if it died, and a result if it was done.
CREATE OR REPLACE FUNCTION {schema}.end_jobs(
    p_now bigint, p_queue text, p_ids bigint[], p_state text, p_reasons text[], p_results text[]
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    v_free {schema}.notices[] := {schema}.places_of(p_queue, p_ids);
BEGIN
    INSERT INTO {schema}.ended_jobs (id, run_at, enqueued_at, expires_at, finished_at, kept_until, visibility, backoff,
        keep_done, keep_dead, key_until, max_attempts, attempts, releases, queue_hash, priority, queue, state, "group",
        name, key, headers, payload, last_error, failures, progress, result, reason, cause, batch)
    SELECT j.id, run_at, enqueued_at, expires_at, p_now, p_now + CASE WHEN p_state = 'done' THEN keep_done
        WHEN batch IS NULL OR NOT {schema}.keeps_dead(batch) THEN keep_dead END, visibility, backoff, keep_done,
        keep_dead, key_until, max_attempts, attempts, releases, queue_hash, priority, queue, p_state, "group", name,
        key, headers, payload, coalesce(last_error, e.reason), failures, progress, e.result, e.reason,
        CASE WHEN p_state = 'dead' THEN coalesce(cause, e.reason) END, batch
    FROM unnest(p_ids, p_reasons, p_results) AS e (id, reason, result)
        CROSS JOIN LATERAL (SELECT * FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue) AND id = e.id OFFSET 0) j;
    PERFORM {schema}.remove_jobs(p_now, p_queue, p_ids);
    PERFORM {schema}.pass_on(p_now, v_free);
END $$;

-- Make dead letters. With on_dead="pause", the group of a job that failed for good is paused (L6).
CREATE OR REPLACE FUNCTION {schema}.bury(p_now bigint, p_queue text, p_ids bigint[], p_reasons text[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    IF (SELECT pause_dead FROM {schema}.queues WHERE name = p_queue) THEN
        PERFORM {schema}.pause(p_now, p_queue, dead."group", format('job %s died: %s', dead.id, dead.reason), NULL)
        FROM (SELECT DISTINCT ON ("group") "group", j.id, e.reason
            FROM unnest(p_ids, p_reasons) WITH ORDINALITY AS e (id, reason, at)
                CROSS JOIN LATERAL (SELECT * FROM {schema}.jobs WHERE queue_hash = hashtext(p_queue)
                    AND id = e.id OFFSET 0) j
            WHERE "group" IS NOT NULL AND e.reason <> {EXPIRED} ORDER BY "group", at DESC) dead;
    END IF;
    IF p_ids <> '{}' THEN
        PERFORM {schema}.end_jobs(p_now, p_queue, p_ids, 'dead', p_reasons, NULL);
        PERFORM {schema}.wake_callers(p_ids);
    END IF;
END $$;
