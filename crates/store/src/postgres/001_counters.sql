-- What each node has counted for the rate limits that nodes share. The first node that starts makes
-- the table a logged one.
CREATE UNLOGGED TABLE troop_counters (
    name uuid NOT NULL,
    node uuid NOT NULL,
    count bigint NOT NULL,
    expires_at timestamptz NOT NULL,
    PRIMARY KEY (name, node)
);

CREATE INDEX troop_counters_expires_at ON troop_counters (expires_at);
