-- The tables of a store, version 2. All that changes them later gets a version of its own.
--
-- Numbers of records follow each other in the order of the commits: who appends locks the row of
-- the journal until its commit, and the next statement sees the last record. No sequence, whose
-- numbers are given before the commit, and no counter, which gets slow while any old transaction
-- runs.
--
-- Times are the server's, in microseconds since 1970. Rows that change often have room for their
-- next version beside them (`fillfactor`).

CREATE TABLE tellwire.about (
    name text PRIMARY KEY,
    value text NOT NULL
);

CREATE TABLE tellwire.journals (
    name text COLLATE "C" PRIMARY KEY,
    id integer GENERATED ALWAYS AS IDENTITY UNIQUE,
    -- That of its first record, `codec:manifest`; none before that.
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
    -- Bytes of all messages up to this one, those that are gone included.
    upto bigint NOT NULL,
    -- The time at which its writer has written it, which may be another store.
    written bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL,
    PRIMARY KEY (journal, number)
);
-- No time is spent on compressing them.
ALTER TABLE tellwire.records ALTER message SET STORAGE EXTERNAL;

CREATE TABLE tellwire.confirmed (
    journal integer,
    follower text COLLATE "C",
    number bigint NOT NULL,
    -- How far it was before the last records that were set aside in a row, and the last of these.
    skipped_after bigint NOT NULL DEFAULT 0,
    skipped_to bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (journal, follower)
) WITH (fillfactor = 50);

-- What the members of a group have handled: all up to `last` but for those that it lacks.
CREATE TABLE tellwire.done (
    journal integer,
    receiver text COLLATE "C",
    last bigint NOT NULL,
    lacks bigint[] NOT NULL,
    PRIMARY KEY (journal, receiver)
);

-- Records that followers have failed with.
CREATE TABLE tellwire.aside (
    journal integer,
    follower text COLLATE "C",
    number bigint,
    at bigint NOT NULL,
    why text NOT NULL,
    time bigint NOT NULL,
    format smallint NOT NULL,
    message bytea NOT NULL,
    -- When somebody had it tried again; none if nobody has.
    asked bigint,
    PRIMARY KEY (journal, follower, number)
);
CREATE INDEX ON tellwire.aside (journal, asked) WHERE asked IS NOT NULL;

CREATE TABLE tellwire.handled (
    -- What is followed, and the whole path of who follows it.
    key text COLLATE "C" PRIMARY KEY,
    time bigint NOT NULL,
    number bigint NOT NULL,
    -- Whether it has come no further than this; none if nobody knows.
    exact boolean
) WITH (fillfactor = 50);

CREATE TABLE tellwire.snapshots (
    journal integer,
    name text COLLATE "C",
    number bigint NOT NULL,
    state bytea NOT NULL,
    PRIMARY KEY (journal, name)
);

-- The last stay of each shard of entities: what an earlier one still writes is refused.
CREATE TABLE tellwire.shards (
    kind text COLLATE "C",
    shard bigint,
    number bigint NOT NULL,
    PRIMARY KEY (kind, shard)
) WITH (fillfactor = 50);

-- The slot is the first bits of the hash of the key: a shard has a range of slots.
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

-- What has become of each call, for who has lost the answer.
CREATE TABLE tellwire.batches (
    store text,
    number bigint,
    outcome bigint[],
    time timestamptz NOT NULL,
    PRIMARY KEY (store, number)
);
-- To remove old ones; costs next to nothing.
CREATE INDEX ON tellwire.batches USING brin (time) WITH (pages_per_range = 8);

INSERT INTO tellwire.about
    VALUES ('id', replace(gen_random_uuid()::text, '-', '')), ('version', '2');
