-- Runs before a migration that makes the schema unusable for Rota 0.1.0, and refuses it while that release has a live
-- worker. Every later release reports its claim_rules.
DO $$
DECLARE
    v_workers text := (
        SELECT string_agg(id, ', ' ORDER BY id) FROM workers
        WHERE abs(extract(epoch FROM clock_timestamp()) * {SECOND} - seen_at) <= {LOST_AFTER}
            AND about::json -> 'claim_rules' IS NULL);
BEGIN
    IF v_workers IS NOT NULL THEN
        RAISE SQLSTATE 'RT002' USING MESSAGE = format('cannot migrate schema %L, because that would lock out the '
            'workers of Rota 0.1.0 (%s): stop them, or upgrade them to 0.2.0 first. A killed worker counts as running '
            'for %s seconds', current_schema(), v_workers, {LOST_AFTER} / {SECOND});
    END IF;
END $$;
