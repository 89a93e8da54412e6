DROP FUNCTION IF EXISTS _candidate_ids;
