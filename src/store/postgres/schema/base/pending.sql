-- The functions of the migration `pending` that only nodes of an earlier release call.

-- Like `due_keys_4`, with fewer parameters.
CREATE OR REPLACE FUNCTION tellwire.due_keys_3(
    of_kind text, firsts bigint[], lasts bigint[], most bigint, skipped text[],
    OUT present bigint, OUT keys text[], OUT dues bigint[]
) LANGUAGE sql AS $$
    SELECT present, keys, dues FROM tellwire.due_keys_4(of_kind, firsts, lasts,
        array_fill(0::bigint, ARRAY[cardinality(firsts)]),
        array_fill(true, ARRAY[cardinality(firsts)]), most, skipped)
$$;

-- Returns one row for each entity, with the content of `DueRows` in `store/pending.rs` as arrays.
-- Skips the new posts up to the ID in `afters`. Omits the last entities once the result holds
-- `all_bytes`.
CREATE OR REPLACE FUNCTION tellwire.due_rows_4(
    kinds text[], keys text[], afters bigint[], most bigint, most_bytes bigint, all_bytes bigint
) RETURNS TABLE (
    present bigint, next_due bigint, ids bigint[], names text[], dues bigint[], times bigint[],
    attempts bigint[], takeovers bigint[], errors text[], recurrences text[], formats text[],
    messages bytea[]
) LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off
SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    entry tellwire.pending;
    count bigint;
    bytes bigint;
    -- The ID of the new post after which to read on, or NULL once the entity is complete.
    start bigint;
    is_timed boolean;
BEGIN
    present := tellwire.now_2() / 1000;
    FOR place IN 1 .. cardinality(keys) LOOP
        next_due := NULL; ids := NULL; names := NULL; dues := NULL; times := NULL;
        attempts := NULL; takeovers := NULL; errors := NULL; recurrences := NULL;
        formats := NULL; messages := NULL;
        start := afters[place];
        -- One pass reads both lists. A second pass skips the new posts that did not fit.
        WHILE start IS NOT NULL LOOP
            count := 0; bytes := 0; is_timed := false;
            <<pass>> BEGIN
                FOR entry IN SELECT * FROM tellwire.pending it
                    WHERE it.kind = kinds[place] AND it.key = keys[place]
                        AND (it.due, it.id) > (0, start) AND it.due <= 9223372036854775806
                    ORDER BY it.due, it.id LOOP
                    IF entry.due > 0 AND NOT is_timed THEN
                        count := 0; bytes := 0; is_timed := true;
                    END IF;
                    IF count = most OR bytes >= most_bytes OR entry.due > present THEN
                        next_due := least(next_due, entry.due);
                        start := CASE WHEN NOT is_timed THEN 9223372036854775807 END;
                        EXIT pass;
                    END IF;
                    count := count + 1;
                    bytes := bytes + octet_length(entry.message);
                    all_bytes := all_bytes - octet_length(entry.message);
                    ids := ids || entry.id; names := names || entry.name; dues := dues || entry.due;
                    times := times || entry.scheduled; attempts := attempts || entry.attempts;
                    takeovers := takeovers || entry.takeovers; errors := errors || entry.error;
                    recurrences := recurrences || entry.recurrence;
                    formats := formats || entry.format;
                    messages := array_append(messages, entry.message);
                END LOOP;
                start := NULL;
            END;
        END LOOP;
        RETURN NEXT;
        EXIT WHEN all_bytes <= 0;
    END LOOP;
END $$;

-- Like `due_rows_4`, with fewer parameters.
CREATE OR REPLACE FUNCTION tellwire.due_rows_3(
    kinds text[], keys text[], most bigint, most_bytes bigint, all_bytes bigint
) RETURNS TABLE (
    present bigint, next_due bigint, ids bigint[], names text[], dues bigint[], times bigint[],
    attempts bigint[], takeovers bigint[], errors text[], recurrences text[], formats text[],
    messages bytea[]
) LANGUAGE sql AS $$
    SELECT * FROM tellwire.due_rows_4(kinds, keys, array_fill(0::bigint, ARRAY[cardinality(keys)]),
        most, most_bytes, all_bytes)
$$;
