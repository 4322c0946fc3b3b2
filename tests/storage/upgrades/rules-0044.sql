-- Rows that version 0.3.0 wrote, with a stopped clock, before a clean stop at 2027-07-01T12:00:05.034Z. The history of
-- values, commands and firings is left out. `rules.rs` describes the situation. `HASH` is a placeholder.
INSERT OR REPLACE INTO meta(k, v) VALUES
  ('backlog_offset', 0),
  ('backlog_reached', 1814443140000),
  ('indexed_measurement', 0),
  ('message_id', 1),
  ('object_id', 66537),
  ('record_seq', 1);
INSERT OR REPLACE INTO tenant(name, created, removed, rest) VALUES
  ('edge', 1798720490000, NULL, 1);
INSERT INTO user(tenant, name, hash, roles, profile, created_objects, mqtt_only) VALUES
  ('edge', 'admin', 'HASH', 'ROLE_INVENTORY_READ,ROLE_INVENTORY_ADMIN,ROLE_INVENTORY_CREATE,ROLE_IDENTITY_READ,ROLE_IDENTITY_ADMIN,ROLE_MEASUREMENT_READ,ROLE_MEASUREMENT_ADMIN,ROLE_EVENT_READ,ROLE_EVENT_ADMIN,ROLE_ALARM_READ,ROLE_ALARM_ADMIN,ROLE_DEVICE_CONTROL_READ,ROLE_DEVICE_CONTROL_ADMIN,ROLE_DEVICE_BOOTSTRAP,ROLE_NOTIFICATION_2_ADMIN,ROLE_TENANT_STATISTICS_READ,ROLE_TENANT_MANAGEMENT_ADMIN,ROLE_USER_MANAGEMENT_ADMIN,ROLE_TIDEGATE_PLUGIN_ADMIN,ROLE_TIDEGATE_STREAM_ADMIN,ROLE_TIDEGATE_STREAM_DATA,ROLE_TIDEGATE_METRICS_READ,ROLE_TIDEGATE_OPERATOR,ROLE_TIDEGATE_MQTT_ADMIN,ROLE_TIDEGATE_NOTIFICATION_READ,ROLE_TIDEGATE_INPUT_ADMIN,ROLE_TIDEGATE_VALUE_SET,ROLE_TIDEGATE_RULE_ADMIN,ROLE_TIDEGATE_CONFIG_READ', '{}', 17, 0);
INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES
  (1001, 'edge', 'c8y_GeneratedDeviceType', 1814443140001, 1814443140001, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"heater","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1003, 'edge', 'c8y_GeneratedDeviceType', 1814443140002, 1814443140002, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"lamp","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1004, 'edge', 'c8y_GeneratedDeviceType', 1814443140003, 1814443140003, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"porch","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1007, 'edge', 'c8y_GeneratedDeviceType', 1814443140004, 1814443140004, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"extractor","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1008, 'edge', 'c8y_GeneratedDeviceType', 1814443140005, 1814443140005, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"dryer","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1009, 'edge', 'c8y_GeneratedDeviceType', 1814443140006, 1814443140006, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"blower","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1013, 'edge', 'c8y_GeneratedDeviceType', 1814443140007, 1814443140007, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"pump","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1014, 'edge', 'c8y_GeneratedDeviceType', 1814443140008, 1814443140008, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"valve","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1017, 'edge', 'c8y_GeneratedDeviceType', 1814443140009, 1814443140009, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"boiler","type":"c8y_GeneratedDeviceType","owner":"tidegate","c8y_ActiveAlarmsStatus":{"critical":0,"major":1,"minor":0,"warning":0}' AS BLOB)),
  (1018, 'edge', 'c8y_GeneratedDeviceType', 1814443140010, 1814443140010, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"fan","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1019, 'edge', 'c8y_GeneratedDeviceType', 1814443140011, 1814443140011, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"light","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1023, 'edge', 'c8y_GeneratedDeviceType', 1814443140012, 1814443140012, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"sign","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1024, 'edge', 'c8y_GeneratedDeviceType', 1814443140013, 1814443140013, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"marker","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1028, 'edge', 'c8y_GeneratedDeviceType', 1814443140014, 1814443140014, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"room","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1040, 'edge', 'c8y_GeneratedDeviceType', 1814443140020, 1814443140020, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"shed","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1050, 'edge', 'c8y_GeneratedDeviceType', 1814443200025, 1814443200025, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"hall","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1067, 'edge', 'c8y_GeneratedDeviceType', 1814443205034, 1814443205034, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"attic","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB));
INSERT INTO external_id(tenant, type, value, object) VALUES
  ('edge', 'c8y_Serial', 'heater', 1001),
  ('edge', 'c8y_Serial', 'lamp', 1003),
  ('edge', 'c8y_Serial', 'porch', 1004),
  ('edge', 'c8y_Serial', 'extractor', 1007),
  ('edge', 'c8y_Serial', 'dryer', 1008),
  ('edge', 'c8y_Serial', 'blower', 1009),
  ('edge', 'c8y_Serial', 'pump', 1013),
  ('edge', 'c8y_Serial', 'valve', 1014),
  ('edge', 'c8y_Serial', 'boiler', 1017),
  ('edge', 'c8y_Serial', 'fan', 1018),
  ('edge', 'c8y_Serial', 'light', 1019),
  ('edge', 'c8y_Serial', 'sign', 1023),
  ('edge', 'c8y_Serial', 'marker', 1024),
  ('edge', 'c8y_Serial', 'room', 1028),
  ('edge', 'c8y_Serial', 'shed', 1040),
  ('edge', 'c8y_Serial', 'hall', 1050),
  ('edge', 'c8y_Serial', 'attic', 1067);
INSERT INTO input(id, tenant, name, body, position, created_devices, source_position) VALUES
  (1000, 'edge', 'plugs', '{"common":{"discovery":null,"topic":"up/+","decoder":{"plugin":"json","settings":{"device": "{1}", "commands": {"POWER": {"topic": "down/{device}", "on": "ON", "off": "OFF"}, "press": {"topic": "down/{device}", "payload": "PRESS"}}}},"onFault":"set-aside","sourceKey":null,"createDevices":true,"maxDevices":10000,"quotaBytes":null,"onFull":"evict-oldest"},"kind":"mqtt","source":null,"canary":null,"rolledBack":null,"restrictedAuthor":null}', 34, 17, NULL);
INSERT INTO input_device(device, input, body) VALUES
  (1001, 1000, '{"externalId":"heater","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1003, 1000, '{"externalId":"lamp","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1004, 1000, '{"externalId":"porch","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1007, 1000, '{"externalId":"extractor","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1008, 1000, '{"externalId":"dryer","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1009, 1000, '{"externalId":"blower","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1013, 1000, '{"externalId":"pump","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1014, 1000, '{"externalId":"valve","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1017, 1000, '{"externalId":"boiler","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1018, 1000, '{"externalId":"fan","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1019, 1000, '{"externalId":"light","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1023, 1000, '{"externalId":"sign","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":["POWER"]}'),
  (1024, 1000, '{"externalId":"marker","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":[]}'),
  (1028, 1000, '{"externalId":"room","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":[]}'),
  (1040, 1000, '{"externalId":"shed","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":[]}'),
  (1050, 1000, '{"externalId":"hall","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":[]}'),
  (1067, 1000, '{"externalId":"attic","externalIdType":"c8y_Serial","values":null,"context":"","isOutdated":false,"hasValues":[]}');
INSERT INTO discrete_value(source, name, time, json) VALUES
  (1001, 'POWER', 1814443140017, 'true'),
  (1003, 'POWER', 1814443200027, 'true'),
  (1004, 'POWER', 1814443200026, 'true'),
  (1007, 'POWER', 1814443205030, 'false'),
  (1008, 'POWER', 1814443205033, 'true'),
  (1009, 'POWER', 1814443205031, 'false'),
  (1013, 'POWER', 1814443140019, 'true'),
  (1014, 'POWER', 1814443140021, 'true'),
  (1017, 'POWER', 1814443140022, 'true'),
  (1018, 'POWER', 1814443140010, 'false'),
  (1019, 'POWER', 1814443140018, 'true'),
  (1023, 'POWER', 1814443205032, 'false'),
  (1050, 'motion', 1814443200025, 'true'),
  (1050, 'open', 1814443200025, 'true');
INSERT INTO measurement(id, tenant, source, type, time, body) VALUES
  (1026, 'edge', 1024, 'telemetry', 1814443140013, CAST('"type":"telemetry","n":{"n":{"value":0}},"time":"2027-07-01T11:59:00.013Z"' AS BLOB)),
  (1034, 'edge', 1028, 'telemetry', 1814443140014, CAST('"type":"telemetry","t":{"t":{"value":15}},"time":"2027-07-01T11:59:00.014Z"' AS BLOB)),
  (1044, 'edge', 1040, 'telemetry', 1814443140020, CAST('"type":"telemetry","t":{"t":{"value":15}},"time":"2027-07-01T11:59:00.020Z"' AS BLOB)),
  (1060, 'edge', 1040, 'telemetry', 1814443200028, CAST('"type":"telemetry","t":{"t":{"value":22}},"time":"2027-07-01T12:00:00.028Z"' AS BLOB)),
  (1069, 'edge', 1067, 'telemetry', 1814443205034, CAST('"type":"telemetry","t":{"t":{"value":15}},"time":"2027-07-01T12:00:05.034Z"' AS BLOB));
INSERT INTO measurement_series(source, fragment, name, measurement, time, id) VALUES
  (1024, 'n', 'n', 1026, 1814443140013, 9223372036854775807),
  (1028, 't', 't', 1034, 1814443140014, 9223372036854775807),
  (1040, 't', 't', 1044, 1814443140020, 9223372036854775807),
  (1067, 't', 't', 1069, 1814443205034, 9223372036854775807);
INSERT INTO alarm(id, tenant, source, type, time, first, count, created, updated, status, severity, body) VALUES
  (1062, 'edge', 1017, 'rule-command:boiler', 1814443200029, 1814443200029, 1, 1814443200029, 1814443200029, 'ACTIVE', 'MAJOR', CAST('"severity":"MAJOR","text":"The rule boiler could not set boiler/POWER to off: timed out: no client subscribes to ''down/boiler''","type":"rule-command:boiler","time":"2027-07-01T12:00:00.029Z","status":"ACTIVE"' AS BLOB));
INSERT INTO operation(id, tenant, source, type, time, status, body) VALUES
  (1068, 'edge', 1018, NULL, 1814443205034, 'PENDING', CAST('"description":"Set POWER to on","tidegate_Command":{"name":"POWER","value":true,"state":"pending","deadline":"2027-07-01T12:00:35.034Z","by":{"rule":"fan"}},"status":"PENDING"' AS BLOB)),
  (1070, 'edge', 1013, NULL, 1814443205034, 'PENDING', CAST('"description":"Set POWER to off","tidegate_Command":{"name":"POWER","value":false,"state":"pending","deadline":"2027-07-02T12:00:05.034Z","by":{"rule":"pump"}},"status":"PENDING"' AS BLOB));
INSERT INTO command(id, tenant, body) VALUES
  (1059, 'edge', '{"action":{"publish":{"topic":"down/valve","payload":"OFF"}},"value":null,"input":null,"origin":{"rule":{"name":"valve","tag":""}},"policy":{"confirmation":"sending","createdMs":1814443200028,"deadlineMs":1814443230028,"hasTrustedTimes":true}}'),
  (1068, 'edge', '{"action":{"set":{"device":1018,"name":"POWER","value":true}},"value":true,"input":"plugs","origin":{"rule":{"name":"fan","tag":"[\"\",\"fan\"]"}},"policy":{"confirmation":"report","createdMs":1814443205034,"deadlineMs":1814443235034,"hasTrustedTimes":true}}'),
  (1070, 'edge', '{"action":{"set":{"device":1013,"name":"POWER","value":false}},"value":false,"input":"plugs","origin":{"rule":{"name":"pump","tag":""}},"policy":{"confirmation":"report","createdMs":1814443205034,"deadlineMs":1814529605034,"hasTrustedTimes":true}}');
INSERT INTO rule_site(id, tenant, settings) VALUES
  (1027, 'edge', '{}');
INSERT INTO rule(id, tenant, name, spec) VALUES
  (1, 'edge', 'marker', '{"values":{"n":"marker/n"},"silent":"30d","then":[{"event":"Silent"}]}'),
  (2, 'edge', 'heater', '{"values":{"t":"room/t"},"when":"t < 19","then":[{"set":"heater/POWER","to":true}],"else":[{"set":"heater/POWER","to":false}]}'),
  (3, 'edge', 'light', '{"values":{"t":"room/t"},"when":"t < 19","then":[{"set":"light/POWER","to":true}],"else":[{"set":"light/POWER","to":false}]}'),
  (4, 'edge', 'extractor', '{"values":{"t":"room/t"},"when":"t < 19","then":[{"set":"extractor/POWER","to":true}],"else":[{"set":"extractor/POWER","to":false}]}'),
  (5, 'edge', 'blower', '{"values":{"t":"room/t"},"when":"t < 19","manualOverride":"2h","then":[{"set":"blower/POWER","to":true}],"else":[{"set":"blower/POWER","to":false}]}'),
  (6, 'edge', 'dryer', '{"values":{"t":"shed/t"},"when":"t < 19","then":[{"set":"dryer/POWER","to":true}],"else":[{"set":"dryer/POWER","to":false}]}'),
  (8, 'edge', 'valve', '{"values":{"t":"shed/t"},"when":"t < 19","then":[{"publish":"down/valve","payload":"ON"}],"else":[{"publish":"down/valve","payload":"OFF"}]}'),
  (9, 'edge', 'boiler', '{"values":{"t":"shed/t"},"when":"t < 19","then":[{"set":"boiler/POWER","to":true}],"else":[{"set":"boiler/POWER","to":false,"timeout":"3s"}]}'),
  (10, 'edge', 'fan', '{"values":{"t":"attic/t"},"when":"t < 19","then":[{"set":"fan/POWER","to":true}],"else":[{"set":"fan/POWER","to":false}]}'),
  (11, 'edge', 'hall', '{"values":{"motion":"hall/motion"},"on":"motion","then":[{"set":"lamp/POWER","to":true},{"set":"lamp/POWER","to":false,"after":"90m"},{"publish":"down/porch","payload":"ON"},{"publish":"down/porch","payload":"OFF","after":"90m"}]}'),
  (12, 'edge', 'door', '{"values":{"open":"hall/open"},"when":"open","for":"90m","then":[{"alarm":"The door is open"}]}'),
  (13, 'edge', 'noon', '{"at":"12:00","then":[{"set":"sign/POWER","to":true}]}');
-- The last record of each rule's state, and that of the clock's offset.
INSERT INTO plugin_state(owner, segment, records) VALUES
  (1027, 1, CAST(x'0a741207' || 'blower/' || x'1a69' || '[1248183005,{"is_active":true,"since_ms":1814443140014,"overridden_ms":1814443205031,"must_resume":true}]' AS BLOB)),
  (1027, 2, CAST(x'0afe011207' || 'boiler/' || x'1af201' || '[1812503568,{"since_ms":1814443200028,"held":[{"target":{"device":"boiler","value":"POWER"},"to":false,"timeout_ms":3000,"branch":"else","validity":"UntilTransition","delivery":"AwaitsDevice"}],"failed":[{"device":"boiler","value":"POWER"}]}]' AS BLOB)),
  (1027, 3, CAST(x'0a351205' || 'door/' || x'1a2c' || '[2347433003,{"true_since_ms":1814443200025}]' AS BLOB)),
  (1027, 4, CAST(x'0aa1011206' || 'dryer/' || x'1a9601' || '[1562409476,{"since_ms":1814443200028,"held":[{"target":{"device":"dryer","value":"POWER"},"to":false,"branch":"else","validity":"UntilTransition"}]}]' AS BLOB)),
  (1027, 5, CAST(x'0ab901120a' || 'extractor/' || x'1aaa01' || '[2371327051,{"is_active":true,"since_ms":1814443140014,"held":[{"target":{"device":"extractor","value":"POWER"},"to":true,"branch":"then","validity":"UntilTransition"}]}]' AS BLOB)),
  (1027, 6, CAST(x'0aac011204' || 'fan/' || x'1aa301' || '[300065414,{"is_active":true,"since_ms":1814443205034,"held":[{"target":{"device":"fan","value":"POWER"},"to":true,"branch":"then","validity":"UntilTransition"}]}]' AS BLOB)),
  (1027, 7, CAST(x'0afc031205' || 'hall/' || x'1af203' || '[387425450,{"delayed":[{"effect":{"action":"set","target":{"device":"lamp","value":"POWER"},"to":false,"timeoutMs":null},"branch":"then","action":1,"decided_ms":1814443200025,"after_ms":5400000,"ends_sequence":true},{"effect":{"action":"publish","topic":"down/porch","payload":"OFF","timeoutMs":null},"branch":"then","action":3,"decided_ms":1814443200025,"after_ms":5400000,"ends_sequence":true}],"held":[{"target":{"device":"lamp","value":"POWER"},"to":true,"branch":"then","validity":"Moment"}]}]' AS BLOB)),
  (1027, 8, CAST(x'0ab2011207' || 'heater/' || x'1aa601' || '[343739096,{"is_active":true,"since_ms":1814443140014,"held":[{"target":{"device":"heater","value":"POWER"},"to":true,"branch":"then","validity":"UntilTransition"}]}]' AS BLOB)),
  (1027, 9, CAST(x'0ab1011206' || 'light/' || x'1aa601' || '[3260442055,{"is_active":true,"since_ms":1814443140014,"held":[{"target":{"device":"light","value":"POWER"},"to":true,"branch":"then","validity":"UntilTransition"}]}]' AS BLOB)),
  (1027, 10, CAST(x'0a99011205' || 'noon/' || x'1a8f01' || '[4050558083,{"scheduled_ms":1814443200000,"held":[{"target":{"device":"sign","value":"POWER"},"to":true,"branch":"then","validity":"Moment"}]}]' AS BLOB)),
  (1027, 11, CAST(x'0a311206' || 'valve/' || x'1a27' || '[4212501314,{"since_ms":1814443200028}]' AS BLOB)),
  (1027, 12, x'0a0c08021a080000000000000000');
