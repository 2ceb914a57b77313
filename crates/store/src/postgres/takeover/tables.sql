-- These tables are created by the takeover of a Kong database, and not by a migration, so that other
-- databases need no upgrade. Earlier versions ignore them. As those also leave them behind when they
-- reset the database, they may exist already.
SET LOCAL client_min_messages = warning;
DROP TABLE IF EXISTS troop_takeover, troop_takeover_rows;

-- One row, which says that Kong's rows were taken over.
CREATE TABLE troop_takeover (
    one_row boolean PRIMARY KEY DEFAULT true CHECK (one_row),
    -- The same as in troop_state.
    database uuid NOT NULL,
    -- The ID of Kong's default workspace. Another one means another installation.
    workspace uuid NOT NULL,
    at timestamptz NOT NULL DEFAULT now(),
    -- PostgreSQL's statistics about Kong's tables, as they were before the last comparison.
    activity text NOT NULL,
    -- The names of the losses that the operator has accepted.
    accepted text[] NOT NULL,
    -- Messages about other losses that the last comparison has found.
    losses text[] NOT NULL
);

-- Kong's rows, as they were when they were last taken over. A row stays here if Troop deletes its
-- entity, and that is why the entity doesn't come back.
CREATE TABLE troop_takeover_rows (
    entity text NOT NULL,
    id uuid NOT NULL,
    -- The row's xmin.
    version bigint NOT NULL,
    -- Eight bytes for each field.
    digests bytea NOT NULL,
    expires_at timestamptz,
    PRIMARY KEY (entity, id)
);
