-- The tables of a store, schema version 2. An existing database never runs this file again, so
-- changes belong in a migration (`migrations.rs`).
--
-- Record numbers are consecutive and follow the commit order: a writer locks the journal's row
-- until the commit, and reads the last record in the statement after the lock. A sequence is
-- unsuitable because sequence values are assigned before the commit. A counter row is unsuitable
-- because its updates slow down while any old transaction is open.
--
-- Times come from the server's clock, in microseconds since the Unix epoch. Frequently updated
-- tables have a low `fillfactor`, so that the next version of a row fits on the same page.

CREATE TABLE tellwire.about (
    name text PRIMARY KEY,
    value text NOT NULL
);

CREATE TABLE tellwire.journals (
    name text COLLATE "C" PRIMARY KEY,
    id integer GENERATED ALWAYS AS IDENTITY UNIQUE,
    -- The format of the journal's first record, as `codec:manifest`. NULL until the first append.
    format text
);

CREATE TABLE tellwire.formats (
    id smallint PRIMARY KEY,
    name text NOT NULL UNIQUE
);

CREATE TABLE tellwire.records (
    journal integer,
    number bigint,
    time bigint NOT NULL,
    -- The total size in bytes of all messages up to this record, including removed records.
    upto bigint NOT NULL,
    -- The time of the original append, which may have happened in another store.
    written bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL,
    PRIMARY KEY (journal, number)
);
-- Disable compression of messages, to save CPU time.
ALTER TABLE tellwire.records ALTER message SET STORAGE EXTERNAL;

CREATE TABLE tellwire.confirmed (
    journal integer,
    follower text COLLATE "C",
    number bigint NOT NULL,
    -- The latest run of consecutive parked records: the follower's offset before the run, and the
    -- last record of the run.
    skipped_after bigint NOT NULL DEFAULT 0,
    skipped_to bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (journal, follower)
) WITH (fillfactor = 50);

-- The records that the members of a group have handled: all up to `last`, except those in `lacks`.
CREATE TABLE tellwire.done (
    journal integer,
    receiver text COLLATE "C",
    last bigint NOT NULL,
    lacks bigint[] NOT NULL,
    PRIMARY KEY (journal, receiver)
);

-- Parked records, which a follower has repeatedly failed to handle.
CREATE TABLE tellwire.aside (
    journal integer,
    follower text COLLATE "C",
    number bigint,
    at bigint NOT NULL,
    why text NOT NULL,
    time bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL,
    -- The time at which a retry was requested, or NULL if no retry was requested.
    asked bigint,
    PRIMARY KEY (journal, follower, number)
);
CREATE INDEX ON tellwire.aside (journal, asked) WHERE asked IS NOT NULL;

CREATE TABLE tellwire.handled (
    -- Identifies the followed journal, and the following actor by its full path.
    key text COLLATE "C" PRIMARY KEY,
    time bigint NOT NULL,
    number bigint NOT NULL,
    -- Whether the actor is known to have handled nothing beyond this position. NULL if unknown.
    exact boolean
) WITH (fillfactor = 50);

CREATE TABLE tellwire.snapshots (
    journal integer,
    name text COLLATE "C",
    number bigint NOT NULL,
    state bytea NOT NULL,
    PRIMARY KEY (journal, name)
);

-- The latest epoch of each entity shard. Writes from an earlier epoch are refused (fencing).
CREATE TABLE tellwire.shards (
    kind text COLLATE "C",
    shard bigint,
    number bigint NOT NULL,
    PRIMARY KEY (kind, shard)
) WITH (fillfactor = 50);

-- Entity states. `slot` is the upper 16 bits of the key's hash, and each shard covers a range of
-- slots.
CREATE TABLE tellwire.entities (
    kind text COLLATE "C",
    slot bigint,
    key text COLLATE "C",
    format text NOT NULL,
    state bytea NOT NULL,
    PRIMARY KEY (kind, slot, key)
) WITH (fillfactor = 50);

CREATE TABLE tellwire.leases (
    name text COLLATE "C" PRIMARY KEY,
    holder text NOT NULL,
    number bigint NOT NULL,
    until timestamptz NOT NULL
) WITH (fillfactor = 50);

-- The outcome of each batch of writes, for a client that retries after losing the response.
CREATE TABLE tellwire.batches (
    store text,
    number bigint,
    outcome bigint[],
    time timestamptz NOT NULL,
    PRIMARY KEY (store, number)
);
-- Used to delete old outcomes. A BRIN index costs almost nothing to maintain.
CREATE INDEX ON tellwire.batches USING brin (time) WITH (pages_per_range = 8);

INSERT INTO tellwire.about
    VALUES ('id', replace(gen_random_uuid()::text, '-', '')), ('version', '2');
