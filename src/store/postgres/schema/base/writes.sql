-- The functions of the migration `writes` that only nodes of an earlier release call.

CREATE OR REPLACE FUNCTION tellwire.write_3(
    of_store text, batch bigint, writes integer,
    entities tellwire.entities_3, messages tellwire.messages_3, positions tellwire.positions_3,
    appends tellwire.appends_3, steps tellwire.steps_3
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN tellwire.write_4(of_store, batch, writes, '5s', entities, messages, positions, appends,
        steps);
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_4(
    of_store text, batch bigint, writes integer, patience text,
    entities tellwire.entities_3, messages tellwire.messages_3, positions tellwire.positions_3,
    appends tellwire.appends_3, steps tellwire.steps_3
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN tellwire.write_5(of_store, batch, writes, patience, entities, messages, positions,
        appends, steps, NULL);
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_5(
    of_store text, batch bigint, writes integer, patience text, entities tellwire.entities_3,
    messages tellwire.messages_3, positions tellwire.positions_3, appends tellwire.appends_3,
    steps tellwire.steps_3, receipts tellwire.receipts_5
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN tellwire.write_6(of_store, batch, writes, patience, entities, messages, positions,
        appends, steps, receipts, NULL);
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_6(
    of_store text, batch bigint, writes integer, patience text,
    entities tellwire.entities_3, messages tellwire.messages_3, positions tellwire.positions_3,
    appends tellwire.appends_3, steps tellwire.steps_3, receipts tellwire.receipts_5,
    entries tellwire.entries_6
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN tellwire.write_7(of_store, batch, writes, patience, entities, messages, positions,
        appends, steps, receipts, entries, NULL);
END $$;

CREATE OR REPLACE FUNCTION tellwire.write_state_6(
    of_store text, batch bigint, patience text, of_kind text, of_shard bigint, epoch bigint,
    of_slot bigint, of_key text, base bigint, new_format text, new_hashes text, new_state bytea
) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN tellwire.write_state_7(of_store, batch, patience, of_kind, of_shard, epoch, of_slot,
        of_key, base, new_format, new_hashes, new_state, NULL);
END $$;
