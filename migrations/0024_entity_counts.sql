-- NGSI-LD: counts and offsets by type, without reading the entities.

-- The empty type lists all entities of a tenant in the order of their creation.
INSERT INTO ngsi_type(tenant, type, entity) SELECT tenant, '', id FROM ngsi_entity ORDER BY tenant, id;

-- Divides the entities of each type into blocks of about 1024. A count is the sum of the blocks, and an offset skips
-- whole blocks. Entity ids come from the counter of all objects and have gaps, so blocks are not fixed ranges of ids.
CREATE TABLE ngsi_type_block(
  tenant   TEXT NOT NULL,
  type     TEXT NOT NULL,
  start    INTEGER NOT NULL,          -- the block has the entity ids from here to the start of the next block
  entities INTEGER NOT NULL,          -- never 0
  PRIMARY KEY(tenant, type, start)
) STRICT, WITHOUT ROWID;

INSERT INTO ngsi_type_block(tenant, type, start, entities)
SELECT tenant, type, min(entity), count(*)
FROM (SELECT *, (row_number() OVER (PARTITION BY tenant, type ORDER BY entity) - 1) / 1024 AS block FROM ngsi_type)
GROUP BY tenant, type, block;

CREATE TRIGGER ngsi_type_added AFTER INSERT ON ngsi_type BEGIN
  INSERT INTO ngsi_type_block(tenant, type, start, entities)
  VALUES (new.tenant, new.type, ifnull((
    -- A new block can only start behind the last entity: anywhere else it would take entities from its predecessor.
    SELECT CASE
      WHEN entities < 1024 THEN start
      WHEN EXISTS (SELECT 1 FROM ngsi_type WHERE tenant = new.tenant AND type = new.type AND entity > new.entity) THEN start
      ELSE new.entity
    END
    FROM ngsi_type_block WHERE tenant = new.tenant AND type = new.type AND start <= new.entity
    ORDER BY start DESC LIMIT 1), 0), 1)
  ON CONFLICT DO UPDATE SET entities = entities + 1;
END;

CREATE TRIGGER ngsi_type_removed AFTER DELETE ON ngsi_type BEGIN
  UPDATE ngsi_type_block SET entities = entities - 1
  WHERE tenant = old.tenant AND type = old.type AND start = (
    SELECT max(start) FROM ngsi_type_block WHERE tenant = old.tenant AND type = old.type AND start <= old.entity);
  DELETE FROM ngsi_type_block
  WHERE tenant = old.tenant AND type = old.type AND entities = 0 AND start = (
    SELECT max(start) FROM ngsi_type_block WHERE tenant = old.tenant AND type = old.type AND start <= old.entity);
END;
