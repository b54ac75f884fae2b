-- The migration `locks`: finds the lock for which a write has waited too long (see `queue.rs`).

-- Returns whether a journal, or else a shard, stays locked for `patience`. The function waits like
-- a write, because the commits of other nodes hold these locks briefly but often.
CREATE OR REPLACE FUNCTION tellwire.is_locked_8(
    patience text, of_journal text, of_kind text, of_shard bigint
) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    PERFORM tellwire.careful_2(patience);
    IF of_journal IS NULL THEN
        PERFORM FROM tellwire.shards it WHERE it.kind = of_kind AND it.shard = of_shard
            FOR NO KEY UPDATE;
    ELSE
        PERFORM FROM tellwire.journals it WHERE it.name = of_journal FOR NO KEY UPDATE;
        LOCK TABLE tellwire.records IN ROW EXCLUSIVE MODE;
    END IF;
    RETURN false;
EXCEPTION WHEN lock_not_available THEN
    RETURN true;
END $$;
