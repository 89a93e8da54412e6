-- From here on, schema_version is the oldest version that can use the file. See ../migrations.py.
ALTER TABLE rota_meta ADD COLUMN migrated_to INTEGER NOT NULL DEFAULT 1;
