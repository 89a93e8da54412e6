-- Runs before the first migration. Creates the schema, unless Rota's objects would harm the application's there.
SET LOCAL search_path = '';

DO $$
DECLARE
    c_schema constant text := trim('{schema}', '"');
    v_clash record;
BEGIN
    WITH namesakes (name, namespace, owner, is_relation) AS (
        SELECT relname, relnamespace, relowner, true FROM pg_class WHERE relname = ANY ({RELATIONS})
        UNION SELECT typname, typnamespace, typowner, typrelid <> 0 FROM pg_type WHERE typname = ANY ({RELATIONS})
        UNION SELECT proname, pronamespace, proowner, false FROM pg_proc WHERE proname = ANY ({FUNCTIONS})
    ), paths (role, path) AS (
        SELECT current_user, reset_val FROM pg_settings WHERE name = 'search_path'
        UNION
        -- The path that each role logs in with. A setting for the role overrides one for the database.
        SELECT rolname, coalesce((
            SELECT split_part(setting, '=', 2) FROM pg_db_role_setting, unnest(setconfig) AS setting
            WHERE starts_with(setting, 'search_path=') AND setrole IN (0, r.oid)
                AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
            ORDER BY setrole DESC, setdatabase DESC LIMIT 1), '"$user", public')
        FROM pg_roles r
    ), searches AS MATERIALIZED (
        SELECT role, ARRAY(
            SELECT replace(trim(entry, ' "'), '$user', role) FROM string_to_table(path, ',') AS entry) AS schemas
        FROM paths
    )
    SELECT nspname, name, role INTO v_clash
    FROM namesakes JOIN pg_namespace n ON n.oid = namespace LEFT JOIN searches ON c_schema = ANY (schemas)
    WHERE nspname = c_schema OR (
        -- The comparison is NULL for a schema that is not on the path, and AND would go on to the costly checks.
        (array_position(schemas, c_schema) < array_position(schemas, nspname::text)) IS TRUE
        -- Nothing is hidden from a role that is dedicated to Rota. Functions and types are open to every role, so
        -- their users are recognized by a privilege on a table of the same owner.
        AND (pg_has_role(role, owner, 'USAGE') OR EXISTS (
            SELECT FROM pg_class c WHERE relnamespace = namespace AND relowner = owner
                AND (relname = name OR NOT is_relation) AND has_table_privilege(role, c.oid, 'SELECT, INSERT'))))
    ORDER BY nspname = c_schema DESC, name, role LIMIT 1;

    IF v_clash.nspname = c_schema THEN
        RAISE SQLSTATE 'RT002' USING MESSAGE = format('schema %L already contains %I, a name that Rota needs: '
            'choose another schema with schema=', c_schema, v_clash.name);
    ELSIF FOUND THEN
        RAISE SQLSTATE 'RT002' USING MESSAGE = format('schema %L comes before %L in the search_path of role %I, so '
            'Rota''s %4$I would hide %2$I.%4$I: choose another schema with schema=',
            c_schema, v_clash.nspname, v_clash.role, v_clash.name);
    ELSIF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = c_schema) THEN
        -- IF NOT EXISTS would need the CREATE privilege on the database even for an existing schema.
        CREATE SCHEMA {schema};
    ELSIF has_schema_privilege('public', c_schema, 'CREATE') THEN
        RAISE SQLSTATE 'RT002' USING MESSAGE = format('every role can create functions in schema %L, which Rota would '
            'call as the schema''s owner: choose another schema with schema=, or have a superuser run '
            'REVOKE CREATE ON SCHEMA %1$I FROM PUBLIC; GRANT CREATE ON SCHEMA %1$I TO %2$I', c_schema, current_user);
    END IF;
END $$;
