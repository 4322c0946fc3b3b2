-- Rows that version 0.5.0 wrote before a clean stop at 2027-01-08T16:14:20Z, without its indexes, audit log and raw
-- messages. `payload_units.rs` describes the situation. The user's hash and roles are placeholders.
INSERT INTO user(tenant, name, hash, roles) VALUES ('edge', 'admin', 'HASH', 'ROLES');
INSERT OR REPLACE INTO meta(k, v) VALUES
  ('object_id', 66537),
  ('saved_measurement', 1010);
INSERT OR REPLACE INTO tenant(name, created, removed, rest) VALUES
  ('edge', 1799424856000, NULL, 1);
INSERT INTO managed_object(id, tenant, type, created, updated, body) VALUES
  (1003, 'edge', 'c8y_GeneratedDeviceType', 1799424857325, 1799424857325, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"cellar","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1005, 'edge', 'c8y_GeneratedDeviceType', 1799424857352, 1799424857352, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"pump","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB)),
  (1007, 'edge', 'c8y_GeneratedDeviceType', 1799424857364, 1799424857364, CAST('"c8y_IsDevice":{},"com_cumulocity_model_Agent":{},"name":"meter","type":"c8y_GeneratedDeviceType","owner":"tidegate"' AS BLOB));
INSERT INTO external_id(tenant, type, value, object) VALUES
  ('edge', 'c8y_Serial', 'cellar', 1003),
  ('edge', 'c8y_Serial', 'pump', 1005),
  ('edge', 'c8y_Serial', 'meter', 1007);
INSERT INTO measurement(id, tenant, source, type, time, body) VALUES
  (1004, 'edge', 1003, 'telemetry', 1799424857321, CAST('"type":"telemetry","DS18B20":{"Temperature":{"value":70}},"time":"2027-01-08T16:14:17.321Z"' AS BLOB)),
  (1006, 'edge', 1005, 'telemetry', 1799424857346, CAST('"type":"telemetry","speed":{"value_":{"value":800}},"time":"2027-01-08T16:14:17.346Z"' AS BLOB)),
  (1008, 'edge', 1007, 'telemetry', 1799424857362, CAST('"type":"telemetry","energy":{"energy":{"value":10000}},"time":"2027-01-08T16:14:17.362Z"' AS BLOB)),
  (1009, 'edge', 1007, 'telemetry', 1799424858374, CAST('"type":"telemetry","energy":{"energy":{"value":10100}},"time":"2027-01-08T16:14:18.374Z"' AS BLOB)),
  (1010, 'edge', 1007, 'telemetry', 1799424859388, CAST('"type":"telemetry","energy":{"energy":{"value":10200}},"time":"2027-01-08T16:14:19.388Z"' AS BLOB));
INSERT INTO measurement_series(source, fragment, name, measurement, time, id) VALUES
  (1003, 'DS18B20', 'Temperature', 1004, 1799424857321, 9223372036854775807),
  (1005, 'speed', 'value_', 1006, 1799424857346, 9223372036854775807),
  (1007, 'energy', 'energy', 1008, 1799424857362, 9223372036854775807);
INSERT INTO current_number(device, fragment, name, json, unit, time, dated, measurement, since, doubts) VALUES
  (1003, 'DS18B20', 'Temperature', '70', '', 1799424857321, 1799424857321, 1004, 1004, 0),
  (1005, 'speed', 'value_', '800', '', 1799424857346, 1799424857346, 1006, 1006, 0),
  (1007, 'energy', 'energy', '10200', '', 1799424859388, 1799424859388, 1010, 1010, 0);
INSERT INTO input(id, tenant, name, body, position, created_devices, source_position) VALUES
  (1000, 'edge', 'plant', '{"common":{"enabled":true,"discovery":null,"topic":"plant/+","decoder":{"plugin":"json","settings":{"device":"{1}"}},"onFault":"set-aside","sourceKey":null,"createDevices":true,"maxDevices":10000,"quotaBytes":null,"onFull":"evict-oldest"},"kind":"mqtt","source":null,"canary":null,"rolledBack":null,"restrictedAuthor":null}', 4, 2, NULL),
  (1001, 'edge', 'tasmota', '{"common":{"enabled":true,"discovery":null,"topic":"tele/+/+","decoder":{"plugin":"json","settings":{"family":"tasmota"}},"onFault":"set-aside","sourceKey":null,"createDevices":true,"maxDevices":10000,"quotaBytes":null,"onFull":"evict-oldest"},"kind":"mqtt","source":null,"canary":null,"rolledBack":null,"restrictedAuthor":null}', 1, 1, NULL);
INSERT INTO input_reported_device(device, input) VALUES
  (1003, 1001),
  (1005, 1000),
  (1007, 1000);
INSERT INTO device_settings(tenant, address, body) VALUES
  ('edge', 'cellar', '{"values":{"DS18B20.Temperature":{"unit":"°C"}}}'),
  ('edge', 'meter', '{"values":{"energy":{"unit":"kWh"}}}'),
  ('edge', 'pump', '{"values":{"speed.value_":{"unit":"U/min"}}}');
INSERT INTO rule_site(id, tenant, settings) VALUES
  (1002, 'edge', '{}');
INSERT INTO rule(id, tenant, name, spec) VALUES
  (1, 'edge', 'cold', '{"values":{"t":"cellar/DS18B20.Temperature"},"when":"t < 60","then":[{"event":"Cold"}]}'),
  (2, 'edge', 'fast', '{"values":{"n":"pump/speed.value_"},"when":"n > 900","then":[{"event":"Fast"}]}'),
  (3, 'edge', 'used', '{"values":{"e":{"value":"*/energy","increase":"day"}},"when":"e > 500","then":[{"event":"Used"}]}');
INSERT INTO plugin_state(owner, segment, records) VALUES
  (1002, 1, X'0a0c08021a080000000000000000'),
  (1002, 2, X'0aee01120a757365642f6d657465721adf015b333133343330383939362c7b22746f74616c73223a5b7b2261646472657373223a7b22646576696365223a222a222c2276616c7565223a22656e65726779227d2c226c617374223a31303030302e302c2273756d223a302e302c226461795f656e645f6d73223a313739393435323830303030302c22636f756e746572223a7b226c6576656c223a31303030302e302c2269735f636f6e6669726d6564223a66616c73652c2270656e64696e67223a6e756c6c2c227374657073223a5b302e302c302e305d2c227a65726f73223a302c2266616c6c73223a307d7d5d7d5d'),
  (1002, 3, X'0a8b02120a757365642f6d657465721afc015b333133343330383939362c7b22746f74616c73223a5b7b2261646472657373223a7b22646576696365223a222a222c2276616c7565223a22656e65726779227d2c226c617374223a31303130302e302c2273756d223a302e302c226461795f656e645f6d73223a313739393435323830303030302c22636f756e746572223a7b226c6576656c223a31303030302e302c2269735f636f6e6669726d6564223a66616c73652c2270656e64696e67223a31303130302e302c227374657073223a5b302e302c302e305d2c227a65726f73223a302c2266616c6c73223a302c22696e74657276616c735f6d73223a5b3630303030302c305d7d7d5d7d5d'),
  (1002, 4, X'0a9302120a757365642f6d657465721a84025b333133343330383939362c7b22746f74616c73223a5b7b2261646472657373223a7b22646576696365223a222a222c2276616c7565223a22656e65726779227d2c226c617374223a31303230302e302c2273756d223a3130302e302c226461795f656e645f6d73223a313739393435323830303030302c22636f756e746572223a7b226c6576656c223a31303130302e302c2269735f636f6e6669726d6564223a747275652c2270656e64696e67223a31303230302e302c227374657073223a5b3130302e302c302e305d2c227a65726f73223a302c2266616c6c73223a302c22696e74657276616c735f6d73223a5b3630303030302c3630303030305d7d7d5d7d5d');
