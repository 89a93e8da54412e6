-- Runs after the functions are created, and gives each entry point its settings. Helpers inherit them.
--
-- A queue's tables swing between empty and huge faster than their statistics do, so a cost-based plan would often be
-- wrong. These settings leave the planner only index scans and nested loops, and make it plan each statement once.
DO $$
DECLARE
    v_function record;
BEGIN
    FOR v_function IN
        SELECT p.oid::regprocedure AS signature, prorettype, proconfig
        FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
        WHERE nspname = current_schema() AND lanname = 'plpgsql' AND proname = ANY ({ENTRY_POINTS})
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET search_path FROM CURRENT', v_function.signature);
        CONTINUE WHEN v_function.prorettype = 'trigger'::regtype;
        EXECUTE format(
            'ALTER FUNCTION %s SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off
                SET enable_hashjoin = off SET enable_mergejoin = off SET enable_memoize = off SET jit = off',
            v_function.signature);
        CONTINUE WHEN 'plan_cache_mode=force_custom_plan' = ANY (v_function.proconfig);
        EXECUTE format('ALTER FUNCTION %s SET plan_cache_mode = force_generic_plan', v_function.signature);
    END LOOP;
END $$;
