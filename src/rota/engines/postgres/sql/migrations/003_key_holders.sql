-- The name and group of the job that took a key, which can outlive it. Keys from before this migration have neither.
ALTER TABLE unique_keys ADD COLUMN name text, ADD COLUMN "group" text;

ALTER TYPE new_job ADD ATTRIBUTE holder_names text[];
