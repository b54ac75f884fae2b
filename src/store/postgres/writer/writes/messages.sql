-- The functions of the migration `writes` that change stored messages.
--
-- The caller prefixes a step with `shared` if the step may share a statement with other steps;
-- `batch/messages.rs` has the rule.

-- Locks the stored messages that are updated or deleted, and checks that they are unchanged. Also
-- returns the location of each of these rows.
--
-- All indexes of the table begin with the kind, and a plan that is made while the table is empty
-- may choose any of them. Each statement therefore names a row in both main indexes, or requests
-- an order that only the right index provides.
CREATE OR REPLACE FUNCTION tellwire.check_messages_6(
    part tellwire.messages_3, INOUT outcomes bigint[], OUT locations tid[]
) LANGUAGE plpgsql AS $$
DECLARE
    checked CONSTANT text[] := '{shared delete,shared update,delete,update}';
    missing CONSTANT tid := '(0,0)';
    place integer;
BEGIN
    IF part.step && checked THEN
        SELECT array_agg(CASE WHEN p.step = ANY (checked) AND outcomes[p.write] >= 0
                THEN coalesce((SELECT it.ctid FROM tellwire.pending it
                    WHERE it.kind = p.kind AND it.key = p.key AND it.bucket = p.slot >> 6
                        AND it.due = p.due AND it.id = p.id FOR UPDATE), missing) END)
            INTO locations
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.old_due) AS due, unnest(part.id) AS id) p;
        FOREACH place IN ARRAY array_positions(locations, missing) LOOP
            outcomes[part.write[place]] := -9223372036854775808;
        END LOOP;
    END IF;
END $$;

-- Applies the shared steps with one statement per type, and then the remaining steps.
CREATE OR REPLACE FUNCTION tellwire.write_messages_6(
    part tellwire.messages_3, outcomes bigint[], locations tid[]
) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    unused text;
BEGIN
    IF 'shared update' = ANY (part.step) THEN
        UPDATE tellwire.pending it SET due = p.due, scheduled = p.scheduled, attempts = p.attempts,
                takeovers = p.takeovers, error = p.text
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key,
                unnest(part.id) AS id, unnest(part.due) AS due,
                unnest(part.scheduled) AS scheduled, unnest(part.attempts) AS attempts,
                unnest(part.takeovers) AS takeovers, unnest(part.text) AS text) p
            WHERE it.ctid = p.location
                AND (it.kind, it.key, it.id) IS NOT DISTINCT FROM (p.kind, p.key, p.id)
                AND p.step = 'shared update' AND outcomes[p.write] >= 0;
    END IF;
    IF 'shared delete' = ANY (part.step) THEN
        DELETE FROM tellwire.pending it
            USING (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(locations) AS location, unnest(part.kind) AS kind, unnest(part.key) AS key,
                unnest(part.id) AS id) p
            WHERE it.ctid = p.location
                AND (it.kind, it.key, it.id) IS NOT DISTINCT FROM (p.kind, p.key, p.id)
                AND p.step = 'shared delete' AND outcomes[p.write] >= 0;
    END IF;
    IF part.step && '{shared post,shared set}' THEN
        unused := tellwire.advance_ids_3();
    END IF;
    -- The rows receive their IDs in the order of the arrays.
    IF 'shared post' = ANY (part.step) THEN
        INSERT INTO tellwire.pending (kind, key, due, bucket, slot, scheduled, format, message)
            SELECT p.kind, p.key, p.due, p.slot >> 6, p.slot,
                CASE WHEN p.due = 0 AND p.scheduled = 0 THEN tellwire.now_2() / 1000
                    ELSE p.scheduled END, p.format, p.message
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.due) AS due, unnest(part.scheduled) AS scheduled,
                unnest(part.format) AS format, unnest(part.message) AS message) p
            WHERE p.step = 'shared post' AND outcomes[p.write] >= 0;
    END IF;
    -- Like the step `set` below, for reminders that do not recur.
    IF 'shared set' = ANY (part.step) THEN
        INSERT INTO tellwire.pending AS it
                (kind, key, due, bucket, slot, name, scheduled, format, message)
            SELECT p.kind, p.key, p.due, p.slot >> 6, p.slot, p.name, p.scheduled, p.format,
                p.message
            FROM (SELECT unnest(part.write) AS write, unnest(part.step) AS step,
                unnest(part.kind) AS kind, unnest(part.key) AS key, unnest(part.slot) AS slot,
                unnest(part.name) AS name, unnest(part.due) AS due,
                unnest(part.scheduled) AS scheduled, unnest(part.format) AS format,
                unnest(part.message) AS message) p
            WHERE p.step = 'shared set' AND outcomes[p.write] >= 0
            ON CONFLICT (kind, key, name) WHERE name IS NOT NULL DO UPDATE
                SET id = excluded.id, due = excluded.due, scheduled = excluded.scheduled,
                    recurrence = NULL, attempts = 0, takeovers = 0, error = NULL,
                    format = excluded.format, message = excluded.message
                WHERE it.recurrence IS NOT NULL
                    OR (it.scheduled, split_part(it.format, ' @', 1), it.message) <> (excluded.scheduled,
                        split_part(excluded.format, ' @', 1), excluded.message)
                    OR substring(it.format FROM ' @format=([^ ]+)')
                        <> substring(excluded.format FROM ' @format=([^ ]+)');
    END IF;
    IF part.step <@ '{shared delete,shared post,shared set,shared update}' THEN
        RETURN outcomes;
    END IF;
    RETURN tellwire.write_messages_3(part, outcomes);
END $$;

-- Applies the remaining steps one by one, because each may depend on the preceding steps.
CREATE OR REPLACE FUNCTION tellwire.write_messages_3(part tellwire.messages_3, outcomes bigint[])
RETURNS bigint[] LANGUAGE plpgsql SET enable_sort = off AS $$
DECLARE
    step record;
    stored record;
BEGIN
    IF part.step && ARRAY['post', 'set'] THEN
        PERFORM tellwire.advance_ids_3();
    END IF;
    FOR step IN SELECT * FROM unnest(part.write, part.step, part.kind, part.key, part.slot,
            part.name, part.id, part.old_due, part.due, part.scheduled, part.attempts,
            part.takeovers, part.text, part.format, part.message) WITH ORDINALITY
            p (write, step, kind, key, slot, name, id, old_due, due, scheduled, attempts, takeovers,
                text, format, message, place)
        WHERE outcomes[p.write] >= 0 AND p.step NOT LIKE 'shared %' ORDER BY p.place LOOP
        CASE step.step
        WHEN 'post' THEN
            INSERT INTO tellwire.pending (kind, key, due, bucket, slot, scheduled, format, message)
                VALUES (step.kind, step.key, step.due, step.slot >> 6, step.slot,
                    CASE WHEN step.due = 0 AND step.scheduled = 0 THEN tellwire.now_2() / 1000
                        ELSE step.scheduled END, step.format, step.message);
        -- The rule is that of `PendingRow::set_again`. Attributes follow a format after ` @`.
        WHEN 'set' THEN
            INSERT INTO tellwire.pending AS it
                    (kind, key, due, bucket, slot, name, scheduled, recurrence, format, message)
                VALUES (step.kind, step.key, step.due, step.slot >> 6, step.slot, step.name,
                    step.scheduled, step.text, step.format, step.message)
                ON CONFLICT (kind, key, name) WHERE name IS NOT NULL DO UPDATE
                    SET id = excluded.id, due = excluded.due, scheduled = excluded.scheduled,
                        recurrence = excluded.recurrence, attempts = 0, takeovers = 0,
                        error = NULL, format = excluded.format, message = excluded.message
                    WHERE it.recurrence IS DISTINCT FROM excluded.recurrence
                        OR it.recurrence IS NULL
                        AND ((it.scheduled, split_part(it.format, ' @', 1), it.message) <>
                                (step.scheduled, split_part(step.format, ' @', 1), step.message)
                            OR substring(it.format FROM ' @format=([^ ]+)')
                                <> substring(step.format FROM ' @format=([^ ]+)'));
            IF NOT FOUND AND step.text IS NOT NULL THEN
                SELECT it.tableoid, it.ctid INTO stored FROM tellwire.pending it
                    WHERE it.kind = step.kind AND it.key = step.key
                        AND it.name BETWEEN step.name AND step.name ORDER BY it.name;
                UPDATE tellwire.pending it
                    SET format = step.format, message = step.message, due = least(it.due, step.due),
                        attempts = CASE it.due WHEN 9223372036854775807 THEN 0 ELSE it.attempts END,
                        takeovers = CASE it.due WHEN 9223372036854775807
                            THEN least(it.takeovers, 2) ELSE it.takeovers END
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid
                        AND (it.due = 9223372036854775807
                            OR (it.format, it.message) <> (step.format, step.message));
            END IF;
        WHEN 'cancel' THEN
            FOR stored IN SELECT it.tableoid, it.ctid FROM tellwire.pending it
                WHERE it.kind = step.kind AND it.key = step.key
                    AND it.name BETWEEN step.name AND step.name ORDER BY it.name FOR UPDATE LOOP
                DELETE FROM tellwire.pending it
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid;
            END LOOP;
        -- The empty name belongs to a declared schedule.
        WHEN 'cancel all' THEN
            FOR stored IN SELECT it.tableoid, it.ctid FROM tellwire.pending it
                WHERE it.kind = step.kind AND it.key = step.key
                    AND coalesce(it.name > '', strpos(it.format, ' @own') > 0)
                ORDER BY it.due, it.id FOR UPDATE LOOP
                DELETE FROM tellwire.pending it
                    WHERE it.ctid = stored.ctid AND it.tableoid = stored.tableoid;
            END LOOP;
        WHEN 'update' THEN
            UPDATE tellwire.pending it SET due = step.due, scheduled = step.scheduled,
                    attempts = step.attempts, takeovers = step.takeovers, error = step.text
                WHERE it.kind = step.kind AND it.key = step.key AND it.bucket = step.slot >> 6
                    AND it.due = step.old_due AND it.id = step.id;
        WHEN 'delete' THEN
            DELETE FROM tellwire.pending it WHERE it.kind = step.kind AND it.key = step.key
                AND it.bucket = step.slot >> 6 AND it.due = step.old_due AND it.id = step.id;
        END CASE;
    END LOOP;
    RETURN outcomes;
END $$;
