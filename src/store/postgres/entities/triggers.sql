-- The migration `triggers`: the functions for the triggers in `indexes.sql` and `collections.sql`.
--
-- The functions run as their owner, and any role can attach them to a table of its own. They
-- therefore ignore every table other than `tellwire.entities` and its partitions. An error instead
-- would prevent an operator from emptying the renamed table after a partitioning.

CREATE OR REPLACE FUNCTION tellwire.define_triggers_8() RETURNS void LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $define$ BEGIN

-- Covers the writers other than `write_7`, such as the SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.unindex_6() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    PERFORM pg_advisory_xact_lock_shared(hashtextextended('tellwire indexes', 0));
    IF TG_OP = 'TRUNCATE' THEN
        DELETE FROM tellwire.index_entries;
        RETURN NULL;
    END IF;
    DELETE FROM tellwire.index_entries it WHERE it.kind = OLD.kind AND it.key = OLD.key;
    INSERT INTO tellwire.index_entries (kind, slot, key, name, value)
        SELECT NEW.kind, NEW.slot, NEW.key, it.name, E'\\x00' FROM tellwire.indexes it
        WHERE it.kind = NEW.kind ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;

-- Covers every writer, including the SQL statements of operators.
CREATE OR REPLACE FUNCTION tellwire.drop_rows_7() RETURNS trigger LANGUAGE plpgsql
SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET jit = off AS $$
BEGIN
    IF coalesce(pg_partition_root(TG_RELID), TG_RELID) <> 'tellwire.entities'::regclass THEN
        RETURN NULL;
    END IF;
    IF TG_OP = 'TRUNCATE' THEN
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            SELECT it.kind, it.key, it.generation, it.slot FROM tellwire.entities it
            WHERE it.generation IS NOT NULL ON CONFLICT DO NOTHING;
    ELSE
        INSERT INTO tellwire.dropped (kind, key, generation, slot)
            VALUES (OLD.kind, OLD.key, OLD.generation, OLD.slot) ON CONFLICT DO NOTHING;
    END IF;
    RETURN NULL;
END $$;

END $define$;

PERFORM tellwire.define_triggers_8();

-- The first revisions of `indexes` and `collections` define these functions without the check, and
-- nothing keeps an outdated program from repeating them. Such a program then writes the migration's
-- marker, as the owner and in the same transaction, so this trigger restores the check before
-- another session can call an unchecked function. Nodes migrate again if the trigger is missing.
CREATE OR REPLACE FUNCTION tellwire.guard_triggers_8() RETURNS trigger LANGUAGE plpgsql
SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_proc WHERE strpos(prosrc, 'pg_partition_root') = 0
        AND oid IN (to_regproc('tellwire.unindex_6'), to_regproc('tellwire.drop_rows_7')))
    THEN
        PERFORM tellwire.define_triggers_8();
    END IF;
    RETURN NULL;
END $$;

IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = 'tellwire.guard_triggers_8'::regproc
        AND tgrelid = 'tellwire.about'::regclass) THEN
    CREATE TRIGGER guard_triggers AFTER INSERT OR UPDATE ON tellwire.about FOR EACH ROW
        WHEN (NEW.name IN ('indexes', 'collections')) EXECUTE FUNCTION tellwire.guard_triggers_8();
END IF;
