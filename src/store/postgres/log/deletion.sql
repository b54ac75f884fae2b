-- The migration `deletion`: journal deletion. The row of a deleted journal stays, with the format
-- `tellwire:deleted`.

-- Marks a journal as deleted, and removes a bounded number of its rows. Returns their count, or
-- NULL if the journal never had a record. The name of such a journal stays free.
CREATE OR REPLACE FUNCTION tellwire.delete_3(of_name text) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    of_journal integer;
    oldest record;
    count bigint;
BEGIN
    PERFORM tellwire.careful_2('2s');
    IF NOT EXISTS (SELECT FROM tellwire.journals it WHERE it.name = of_name
        AND (it.format = 'tellwire:deleted'
            OR (SELECT 1 FROM tellwire.records r WHERE r.journal = it.id LIMIT 1) = 1)) THEN
        RETURN NULL;
    END IF;
    -- The update locks out appends, and makes a retry wait for the standby: see `again_2`.
    UPDATE tellwire.journals it SET format = 'tellwire:deleted' WHERE it.name = of_name
        RETURNING it.id INTO of_journal;
    DELETE FROM tellwire.confirmed it WHERE it.journal = of_journal;
    DELETE FROM tellwire.done it WHERE it.journal = of_journal;
    DELETE FROM tellwire.snapshots it WHERE it.journal = of_journal;

    -- Records are removed from the start, as retention does, up to 32 MiB at a time.
    SELECT it.number, it.upto INTO oldest FROM tellwire.records it
        WHERE it.journal = of_journal ORDER BY it.number LIMIT 1;
    DELETE FROM tellwire.records it WHERE it.journal = of_journal
        AND it.number >= oldest.number AND it.number < oldest.number + 10000
        AND it.upto <= oldest.upto + 33554432;
    GET DIAGNOSTICS count = ROW_COUNT;
    IF count = 0 THEN
        DELETE FROM tellwire.aside it WHERE it.journal = of_journal AND (it.follower, it.number) IN
            (SELECT follower, number FROM tellwire.aside WHERE journal = of_journal LIMIT 100);
        GET DIAGNOSTICS count = ROW_COUNT;
    END IF;
    IF count = 0 THEN
        DELETE FROM tellwire.parts it WHERE it.journal = of_journal;
        DELETE FROM tellwire.runs it WHERE it.journal = of_journal AND (it.part, it.last) IN
            (SELECT part, last FROM tellwire.runs WHERE journal = of_journal LIMIT 10000);
        GET DIAGNOSTICS count = ROW_COUNT;
    END IF;
    RETURN count;
END $$;

-- Refuses the appends of a node that has not noticed the deletion. While records remain, such an
-- append continues their numbers and is removed with them, so only record 1 needs the check.
CREATE OR REPLACE FUNCTION tellwire.refuse_deleted_3() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    deleted text;
BEGIN
    SELECT it.name INTO deleted FROM tellwire.journals it
        WHERE it.id = NEW.journal AND it.format = 'tellwire:deleted';
    IF FOUND THEN
        RAISE EXCEPTION 'journal `%` was deleted', deleted;
    END IF;
    RETURN NEW;
END $$;

IF NOT EXISTS (SELECT FROM pg_trigger
    WHERE tgrelid = 'tellwire.records'::regclass AND tgname = 'refuse_deleted') THEN
    CREATE TRIGGER refuse_deleted BEFORE INSERT ON tellwire.records
        FOR EACH ROW WHEN (NEW.number = 1) EXECUTE FUNCTION tellwire.refuse_deleted_3();
END IF;
