-- Settings of functions. CREATE OR REPLACE FUNCTION resets them, so this file comes last. A plan is made once and looks
-- up rows one by one, however small a table was when it was made. Compiling a plan would take longer than ten claims.
DO $do$
DECLARE
    v_function regprocedure;
    v_setting text;
BEGIN
    FOR v_function IN SELECT p.oid FROM pg_proc p JOIN pg_language l ON l.oid = p.prolang
        WHERE p.pronamespace = '{schema}'::regnamespace AND l.lanname = 'plpgsql'
            AND p.proname IN ('enqueue', 'enqueue_many', 'enqueue_with_keys', 'claim', 'fill_line', 'settle', 'ack', 'ack_one',
                'ack_ids', 'heartbeat', 'bury_expired', 'forget_ended', 'forget_keys', 'redrive', 'cancel', 'run_now',
                'store_options', 'pause', 'resume', 'next_due', 'settle_and_pause', 'define_limit', 'peek',
                'enqueue_batch', 'cancel_batch', 'look_at_batches', 'count_ready', 'oldest_ready', 'overview', 'forget',
                'causes', 'failures', 'search', 'find_key', 'jobs_of_group')
    LOOP
        FOREACH v_setting IN ARRAY ARRAY['plan_cache_mode = force_generic_plan', 'enable_seqscan = off',
            'enable_bitmapscan = off', 'enable_sort = off',
            'enable_hashjoin = off', 'enable_mergejoin = off', 'enable_memoize = off', 'jit = off']
        LOOP
            EXECUTE format('ALTER FUNCTION %s SET %s', v_function, v_setting);
        END LOOP;
    END LOOP;
    -- Their filters decide which index they need, so they are planned for their arguments.
    FOR v_function IN SELECT oid FROM pg_proc WHERE pronamespace = '{schema}'::regnamespace
        AND proname IN ('causes', 'failures')
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET plan_cache_mode = force_custom_plan', v_function);
    END LOOP;
    -- Compiling a plan would take longer than the rest of these, too.
    FOR v_function IN SELECT oid FROM pg_proc WHERE pronamespace = '{schema}'::regnamespace
        AND proname IN ('stats', 'list_groups', 'causes', 'failures', 'claimed_jobs')
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET jit = off', v_function);
    END LOOP;
    -- These wait for what an open transaction has changed, but not for long (X2).
    FOR v_function IN SELECT oid FROM pg_proc WHERE pronamespace = '{schema}'::regnamespace
        AND proname IN ('settle', 'ack', 'ack_one', 'ack_ids', 'redrive', 'cancel', 'run_now', 'forget',
            'store_options', 'pause', 'resume', 'cancel_batch', 'settle_and_pause', 'replace_schedule')
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET lock_timeout = %L', v_function, '1s');
    END LOOP;
END $do$;
