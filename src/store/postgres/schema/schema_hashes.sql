-- The migration `schema_hashes`: the schema hashes with which records, snapshots and entity states
-- were written. `src/format.rs` describes the encoding. NULL disables the comparison.
--
-- The existing columns keep their meaning. The functions of later migrations maintain the new
-- columns.

-- A record refers to its format, so a wire name has one row for each set of hashes. Writers look a
-- format up by its label, which is the wire name alone if there are no hashes.
ALTER TABLE tellwire.formats ADD IF NOT EXISTS hashes text;
ALTER TABLE tellwire.formats
    ADD IF NOT EXISTS label text GENERATED ALWAYS AS (name || coalesce(' ' || hashes, '')) STORED;
CREATE UNIQUE INDEX IF NOT EXISTS formats_label_key ON tellwire.formats (label);
ALTER TABLE tellwire.formats DROP CONSTRAINT IF EXISTS formats_name_key;

ALTER TABLE tellwire.entities ADD IF NOT EXISTS hashes text;
-- The wire names and hashes of the state and of the records.
ALTER TABLE tellwire.snapshots ADD IF NOT EXISTS format text;

-- Patch the base functions to find formats by label, and to clear the hashes of each overwritten
-- row so that stored hashes are never stale. Only a database that was created before this migration
-- has `write_1` or `write_2`.
DECLARE
    definition text;
BEGIN
    FOR definition IN SELECT pg_get_functiondef(oid) FROM pg_proc
        WHERE pronamespace = 'tellwire'::regnamespace
            AND proname IN ('write_1', 'write_2', 'merge_2')
            AND strpos(prosrc, 'JOIN tellwire.formats it ON it.name =') > 0 LOOP
        definition := replace(definition, 'JOIN tellwire.formats it ON it.name =',
            'JOIN tellwire.formats it ON it.label =');
        definition := replace(definition, 'SET format = excluded.format, state',
            'SET hashes = NULL, format = excluded.format, state');
        definition := replace(definition, 'SET number = excluded.number, state',
            'SET format = NULL, number = excluded.number, state');
        EXECUTE definition;
    END LOOP;
    -- A function whose text has been modified would leave stale hashes behind.
    SELECT proname INTO definition FROM pg_proc
        WHERE pronamespace = 'tellwire'::regnamespace
            AND proname IN ('write_1', 'write_2', 'merge_2')
            AND (strpos(prosrc, 'JOIN tellwire.formats it ON it.label =') = 0
                OR proname <> 'merge_2' AND (strpos(prosrc, 'SET hashes = NULL, format') = 0
                    OR strpos(prosrc, 'SET format = NULL, number') = 0));
    IF FOUND THEN
        RAISE 'the function tellwire.% has been modified, and cannot be migrated; '
            'restore its original definition', definition;
    END IF;
END;
