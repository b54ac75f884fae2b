-- The migration `claims`.

-- Renews or takes leases in order, up to the first that is not granted, and returns all of them.
-- A NULL holder only reads. A lease of another holder is taken only if it has expired, and if its
-- version is the watched one; the version of an unused lease is empty.
--
-- A read of an overdue lease fails if the holder could not renew that lease either, so that a
-- contender counts only the time in which the database accepts writes.
CREATE OR REPLACE FUNCTION tellwire.claim_9(names text[], holders text[], watched bytea[], ms bigint)
RETURNS TABLE (holder text, number bigint, version bytea, remaining_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
    present CONSTANT timestamptz := clock_timestamp();
    first_number CONSTANT bigint := (extract(epoch FROM present) * 1000)::bigint;
    wanted CONSTANT timestamptz := present + ms * interval '1 ms';
BEGIN
    IF holders[1] IS NOT NULL THEN
        PERFORM tellwire.careful_2('2s');
    ELSIF EXISTS (SELECT FROM tellwire.leases it WHERE it.name = names[1] AND it.holder <> ''
        AND it.until <= present + interval '9.5 s')
    THEN
        PERFORM set_config('lock_timeout', '2s', true),
            set_config('synchronous_commit', 'off', true);
        -- The exception undoes the update, and releases the row.
        BEGIN
            UPDATE tellwire.leases it SET until = it.until WHERE it.name = names[1];
            RAISE SQLSTATE 'TW001';
        EXCEPTION WHEN SQLSTATE 'TW001' THEN NULL;
        END;
    END IF;
    FOR step IN 1..cardinality(names) LOOP
        EXIT WHEN holders[step] IS NULL;
        -- A holder that has renewed with `take_7` relies on the 15 s of that renewal. A later end
        -- can only stem from a clock that has stepped back since.
        UPDATE tellwire.leases it SET holder = holders[step],
            number = CASE WHEN it.holder = holders[step] THEN it.number
                ELSE greatest(it.number + 1, first_number) END,
            until = greatest(wanted, least(it.until, clock_timestamp() + interval '15 s'))
                + interval '1 microsecond'
            WHERE it.name = names[step] AND (it.holder = holders[step]
                OR it.until < clock_timestamp()
                    AND int8send(it.number) || timestamptz_send(it.until) = watched[step]);
        IF NOT FOUND AND watched[step] = '' THEN
            INSERT INTO tellwire.leases VALUES (names[step], holders[step], first_number, wanted)
                ON CONFLICT DO NOTHING;
        END IF;
        EXIT WHEN NOT FOUND;
    END LOOP;
    RETURN QUERY SELECT nullif(it.holder, ''), coalesce(it.number, 0),
            coalesce(int8send(it.number) || timestamptz_send(it.until), ''),
            CASE WHEN it.until < clock_timestamp() OR it.until IS NULL THEN 0
                ELSE greatest(1, extract(epoch FROM it.until - present) * 1000)::bigint END
        FROM unnest(names) WITH ORDINALITY asked (name, place)
        LEFT JOIN tellwire.leases it ON it.name = asked.name ORDER BY asked.place;
END $$;
