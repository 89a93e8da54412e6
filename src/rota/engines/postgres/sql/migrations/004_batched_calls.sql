DROP FUNCTION IF EXISTS _candidate_ids;

-- A summary of the queue's overrides, which spares the other queues from looking for any. See limits.sql.
ALTER TABLE queues ADD COLUMN has_overrides boolean NOT NULL DEFAULT false, ADD COLUMN longest_override_interval bigint;
