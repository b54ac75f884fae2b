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
