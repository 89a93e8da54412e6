-- The name and group of the job that took a unique key, if it has either. They are not columns of rota_unique_keys,
-- because Rota 0.1.0 inserts into that table by position. A row counts only while holder_id is the key's job_id.
CREATE TABLE rota_key_holders (
    queue_id INTEGER NOT NULL,
    unique_key TEXT NOT NULL,
    holder_id INTEGER NOT NULL,
    holder_name TEXT,
    holder_group TEXT,
    PRIMARY KEY (queue_id, unique_key)
) WITHOUT ROWID;

CREATE TRIGGER rota_delete_key_holder AFTER DELETE ON rota_unique_keys BEGIN
    DELETE FROM rota_key_holders WHERE queue_id = old.queue_id AND unique_key = old.unique_key;
END;
