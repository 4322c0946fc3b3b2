-- What outputs to Home Assistant have published. A row outlives its output until all of that is withdrawn.
CREATE TABLE home_assistant_topics(
  destination TEXT PRIMARY KEY, -- JSON: the tenant, the broker and the gateway id
  target      TEXT NOT NULL,    -- as push.target
  topics      TEXT NOT NULL     -- a JSON array
) STRICT;

-- The source of the default gateway id.
INSERT INTO meta(k, v) VALUES ('gateway_seed', random() & 0xffffffff);
