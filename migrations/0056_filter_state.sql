-- Filters and transforms keep their state in plugin_state too, and NGSI-LD subscriptions can have them.
CREATE TRIGGER ngsi_subscription_state_deleted AFTER DELETE ON ngsi_subscription BEGIN
  DELETE FROM plugin_state WHERE owner = old.id;
END;
