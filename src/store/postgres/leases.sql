-- The migration `leases`.

-- Like `take_2`. If `spares_expired` is set, a lease that another holder has let expire stays
-- unchanged, and is returned without a number.
CREATE OR REPLACE FUNCTION tellwire.take_7(of_name text, new_holder text, ms bigint,
    spares_expired boolean)
RETURNS TABLE (holder text, number bigint) LANGUAGE plpgsql AS $$
BEGIN
    PERFORM tellwire.careful_2('2s');
    RETURN QUERY SELECT it.holder, NULL::bigint FROM tellwire.leases it
        WHERE spares_expired AND it.name = of_name AND it.holder <> new_holder
            AND it.until > '-infinity' AND it.until < clock_timestamp();
    IF NOT FOUND THEN
        RETURN QUERY SELECT * FROM tellwire.take_2(of_name, new_holder, ms);
    END IF;
END $$;
