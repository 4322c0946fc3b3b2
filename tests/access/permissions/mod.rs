//! Access control. Every operation of the OpenAPI document needs an entry in [`TABLE`], and is tried with each role
//! alone, with no role, as the administrator of another tenant, and without a login.
//!
//! A route cannot be served without being in the document: a unit test in `gateway/src/tests/openapi/` compares the document
//! with the route tables, and a test here checks that routes come from these tables only.

mod changes;
mod data;
mod lock_outs;
mod logins;
mod ngsi;
mod streams;
mod tokens;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use sqlx::Connection as _;

use self::Access::{AnyUser, Public, Roles, Token};
use crate::harness::{Gateway, PASSWORD, TestRequest, measurement};

#[derive(Clone, Copy, Debug)]
enum Access {
    /// No login is needed.
    Public,
    /// A token or an API key is needed; user names and passwords do not work.
    Token,
    AnyUser,
    /// Any one of these roles, without their prefix `ROLE_`. Roles that are joined by `+` are needed together.
    Roles(&'static str),
}

const STATISTICS: Access = Roles("TENANT_STATISTICS_READ TIDEGATE_METRICS_READ TIDEGATE_OPERATOR");
/// Each section of a site also needs its own role.
const SITE_MANAGERS: Access = Roles(
    "TIDEGATE_PLUGIN_ADMIN TIDEGATE_INPUT_ADMIN NOTIFICATION_2_ADMIN TIDEGATE_OPERATOR TIDEGATE_STREAM_ADMIN \
     TIDEGATE_MQTT_ADMIN TIDEGATE_RULE_ADMIN",
);
const PLUGIN_READERS: Access =
    Roles("TIDEGATE_PLUGIN_ADMIN NOTIFICATION_2_ADMIN TIDEGATE_INPUT_ADMIN TIDEGATE_RULE_ADMIN TIDEGATE_CONFIG_READ");
const PLUGIN_CODE_READERS: Access =
    Roles("TIDEGATE_PLUGIN_ADMIN NOTIFICATION_2_ADMIN TIDEGATE_INPUT_ADMIN TIDEGATE_RULE_ADMIN");
const TABLE_READERS: Access = Roles("TIDEGATE_PLUGIN_ADMIN NOTIFICATION_2_ADMIN INVENTORY_ADMIN");
const INPUT_READERS: Access = Roles("TIDEGATE_INPUT_ADMIN TIDEGATE_CONFIG_READ");
const COMMAND_READERS: Access = Roles("TIDEGATE_VALUE_SET DEVICE_CONTROL_READ");

/// Methods, path, and the access required for an object that the caller does not own.
const TABLE: &[(&str, &str, Access)] = &[
    ("GET", "/alarm", AnyUser),
    ("GET", "/alarm/alarms", Roles("ALARM_READ")),
    ("POST PUT DELETE", "/alarm/alarms", Roles("ALARM_ADMIN")),
    ("GET", "/alarm/alarms/count", Roles("ALARM_READ")),
    ("POST", "/alarm/alarms/upsert", Roles("ALARM_ADMIN")),
    ("GET", "/alarm/alarms/{id}", Roles("ALARM_READ")),
    ("PUT", "/alarm/alarms/{id}", Roles("ALARM_ADMIN")),
    ("GET", "/ca.pem", Public),
    ("GET", "/devicecontrol", AnyUser),
    ("POST", "/devicecontrol/deviceCredentials", Roles("DEVICE_BOOTSTRAP")),
    ("GET", "/devicecontrol/newDeviceRequests", Roles("DEVICE_CONTROL_READ")),
    ("POST", "/devicecontrol/newDeviceRequests", Roles("DEVICE_CONTROL_ADMIN")),
    ("POST", "/devicecontrol/newDeviceRequests/acceptAll", Roles("DEVICE_CONTROL_ADMIN")),
    ("GET", "/devicecontrol/newDeviceRequests/limit", Roles("DEVICE_CONTROL_READ")),
    ("GET", "/devicecontrol/newDeviceRequests/{id}", Roles("DEVICE_CONTROL_READ")),
    ("PUT DELETE", "/devicecontrol/newDeviceRequests/{id}", Roles("DEVICE_CONTROL_ADMIN")),
    ("GET", "/devicecontrol/operations", Roles("DEVICE_CONTROL_READ")),
    ("POST DELETE", "/devicecontrol/operations", Roles("DEVICE_CONTROL_ADMIN")),
    ("GET", "/devicecontrol/operations/{id}", Roles("DEVICE_CONTROL_READ")),
    ("PUT", "/devicecontrol/operations/{id}", Roles("DEVICE_CONTROL_ADMIN")),
    ("GET", "/event", AnyUser),
    ("GET", "/event/events", Roles("EVENT_READ")),
    ("POST DELETE", "/event/events", Roles("EVENT_ADMIN")),
    ("GET", "/event/events/{id}", Roles("EVENT_READ")),
    ("PUT DELETE", "/event/events/{id}", Roles("EVENT_ADMIN")),
    ("GET", "/event/events/{id}/binaries", Roles("EVENT_READ")),
    ("POST PUT DELETE", "/event/events/{id}/binaries", Roles("EVENT_ADMIN")),
    ("GET", "/health/live", Public),
    ("GET", "/health/ready", Public),
    ("POST", "/influx/api/v2/write", Roles("TIDEGATE_POINT_WRITE MEASUREMENT_ADMIN")),
    ("GET", "/influx/health", Public),
    ("GET", "/influx/ping", Public),
    // Each statement needs its own role; see `tests/compatibility/influx/queries.rs`.
    ("GET POST", "/influx/query", Roles("MEASUREMENT_READ TIDEGATE_POINT_WRITE MEASUREMENT_ADMIN")),
    ("POST", "/influx/write", Roles("TIDEGATE_POINT_WRITE MEASUREMENT_ADMIN")),
    ("GET", "/identity", AnyUser),
    ("GET", "/identity/externalIds/{type}/{externalId}", Roles("IDENTITY_READ")),
    ("DELETE", "/identity/externalIds/{type}/{externalId}", Roles("IDENTITY_ADMIN")),
    ("GET", "/identity/globalIds/{id}/externalIds", Roles("IDENTITY_READ")),
    ("POST", "/identity/globalIds/{id}/externalIds", Roles("IDENTITY_ADMIN")),
    ("POST", "/identity/search", Roles("IDENTITY_READ")),
    ("GET", "/inventory", AnyUser),
    ("GET", "/inventory/binaries", Roles("INVENTORY_READ")),
    ("POST", "/inventory/binaries", Roles("INVENTORY_ADMIN INVENTORY_CREATE")),
    ("GET", "/inventory/binaries/{id}", Roles("INVENTORY_READ")),
    ("PUT DELETE", "/inventory/binaries/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects", Roles("INVENTORY_READ")),
    ("POST", "/inventory/managedObjects", Roles("INVENTORY_ADMIN INVENTORY_CREATE")),
    ("PUT", "/inventory/managedObjects", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/count", Roles("INVENTORY_READ")),
    ("GET", "/inventory/managedObjects/{id}", Roles("INVENTORY_READ")),
    ("PUT DELETE", "/inventory/managedObjects/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/availability", Roles("INVENTORY_READ")),
    ("GET", "/inventory/managedObjects/{id}/childAdditions", Roles("INVENTORY_READ")),
    ("POST DELETE", "/inventory/managedObjects/{id}/childAdditions", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/childAdditions/{child}", Roles("INVENTORY_READ")),
    ("DELETE", "/inventory/managedObjects/{id}/childAdditions/{child}", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/childAssets", Roles("INVENTORY_READ")),
    ("POST DELETE", "/inventory/managedObjects/{id}/childAssets", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/childAssets/{child}", Roles("INVENTORY_READ")),
    ("DELETE", "/inventory/managedObjects/{id}/childAssets/{child}", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/childDevices", Roles("INVENTORY_READ")),
    ("POST DELETE", "/inventory/managedObjects/{id}/childDevices", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/childDevices/{child}", Roles("INVENTORY_READ")),
    ("DELETE", "/inventory/managedObjects/{id}/childDevices/{child}", Roles("INVENTORY_ADMIN")),
    ("GET", "/inventory/managedObjects/{id}/supportedMeasurements", Roles("INVENTORY_READ")),
    ("GET", "/inventory/managedObjects/{id}/supportedSeries", Roles("INVENTORY_READ")),
    ("GET", "/inventory/managedObjects/{id}/user", Roles("INVENTORY_READ")),
    ("GET", "/measurement", AnyUser),
    ("GET", "/measurement/measurements", Roles("MEASUREMENT_READ")),
    ("POST DELETE", "/measurement/measurements", Roles("MEASUREMENT_ADMIN")),
    ("GET", "/measurement/measurements/series", Roles("MEASUREMENT_READ")),
    ("GET", "/measurement/measurements/{id}", Roles("MEASUREMENT_READ")),
    ("DELETE", "/measurement/measurements/{id}", Roles("MEASUREMENT_ADMIN")),
    ("GET", "/metrics", Roles("TIDEGATE_METRICS_READ TIDEGATE_OPERATOR")),
    ("GET", "/mqtt", Public),
    ("GET", "/notification2", Roles("NOTIFICATION_2_ADMIN")),
    ("GET", "/notification2/consumer", Token),
    ("GET POST DELETE", "/notification2/subscriptions", Roles("NOTIFICATION_2_ADMIN")),
    ("GET DELETE", "/notification2/subscriptions/{id}", Roles("NOTIFICATION_2_ADMIN")),
    ("POST GET", "/notification2/token", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/notification2/unsubscribe", Token),
    ("GET", "/openapi.json", Public),
    ("GET", "/platform", AnyUser),
    ("GET", "/service/messaging-management/tenants/{tenant}/namespaces", STATISTICS),
    ("GET", "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}", STATISTICS),
    ("GET", "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}/policies", STATISTICS),
    ("GET", "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}/topics", STATISTICS),
    (
        "GET",
        "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}/topics/{topic}/types/{persistence}",
        STATISTICS,
    ),
    (
        "GET",
        "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}/topics/{topic}/types/{persistence}/subscribers",
        STATISTICS,
    ),
    (
        "DELETE",
        "/service/messaging-management/tenants/{tenant}/namespaces/{namespace}/topics/{topic}/types/{persistence}/subscribers/{subscriber}",
        Roles("NOTIFICATION_2_ADMIN TENANT_MANAGEMENT_ADMIN"),
    ),
    ("GET", "/tenant", AnyUser),
    ("GET", "/tenant/currentTenant", AnyUser),
    ("GET", "/tenant/loginOptions", Public),
    ("GET", "/tidegate/v1/allowed-destinations", Roles("TIDEGATE_OPERATOR")),
    ("PUT DELETE", "/tidegate/v1/allowed-destinations/{destination}", Roles("TIDEGATE_OPERATOR")),
    ("GET PUT", "/tidegate/v1/retention", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/audit", Roles("TIDEGATE_AUDIT_READ")),
    ("POST", "/tidegate/v1/backup", Roles("TIDEGATE_OPERATOR")),
    ("POST", "/tidegate/v1/backup/complete", Roles("TIDEGATE_OPERATOR")),
    (
        "GET",
        "/tidegate/v1/losses",
        Roles(
            "TENANT_STATISTICS_READ TIDEGATE_METRICS_READ NOTIFICATION_2_ADMIN TIDEGATE_MQTT_ADMIN TIDEGATE_OPERATOR",
        ),
    ),
    ("DELETE", "/tidegate/v1/losses", Roles("NOTIFICATION_2_ADMIN TIDEGATE_MQTT_ADMIN TIDEGATE_OPERATOR")),
    ("POST", "/tidegate/v1/compact", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/bridges", Roles("TIDEGATE_MQTT_ADMIN TIDEGATE_CONFIG_READ")),
    ("GET", "/tidegate/v1/bridges/{name}", Roles("TIDEGATE_MQTT_ADMIN TIDEGATE_CONFIG_READ")),
    ("PUT DELETE", "/tidegate/v1/bridges/{name}", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/consumers", Roles("NOTIFICATION_2_ADMIN TIDEGATE_CONFIG_READ")),
    ("POST", "/tidegate/v1/consumers", Roles("NOTIFICATION_2_ADMIN")),
    ("GET", "/tidegate/v1/consumers/{id}", Roles("NOTIFICATION_2_ADMIN TIDEGATE_CONFIG_READ")),
    ("PUT DELETE", "/tidegate/v1/consumers/{id}", Roles("NOTIFICATION_2_ADMIN")),
    ("GET DELETE", "/tidegate/v1/consumers/{id}/dead-letters", Roles("NOTIFICATION_2_ADMIN")),
    ("DELETE", "/tidegate/v1/consumers/{id}/dead-letters/{messageId}", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/consumers/{id}/dead-letters/{messageId}/retry", Roles("NOTIFICATION_2_ADMIN")),
    ("GET POST DELETE", "/tidegate/v1/consumers/{id}/replay", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/consumers/{id}/test", Roles("NOTIFICATION_2_ADMIN")),
    ("GET", "/tidegate/v1/device-settings", Roles("INVENTORY_READ")),
    ("GET", "/tidegate/v1/device-settings/{id}", Roles("INVENTORY_READ")),
    ("PUT DELETE", "/tidegate/v1/device-settings/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/tidegate/v1/devices", Roles("INVENTORY_READ")),
    ("GET", "/tidegate/v1/devices/{id}", Roles("INVENTORY_READ")),
    ("PUT DELETE", "/tidegate/v1/devices/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/tidegate/v1/history", Roles("MEASUREMENT_READ")),
    ("GET", "/tidegate/v1/history/record", Roles("MEASUREMENT_READ")),
    ("GET", "/tidegate/v1/devices/{id}/changes", Roles("MEASUREMENT_READ")),
    ("GET", "/tidegate/v1/devices/{id}/commands", COMMAND_READERS),
    ("GET", "/tidegate/v1/devices/{id}/commands/{commandId}", COMMAND_READERS),
    ("DELETE", "/tidegate/v1/devices/{id}/commands/{commandId}", Roles("TIDEGATE_VALUE_SET")),
    ("POST", "/tidegate/v1/devices/{id}/replacement", Roles("INVENTORY_ADMIN+IDENTITY_ADMIN")),
    ("PUT", "/tidegate/v1/devices/{id}/values/{name}", Roles("TIDEGATE_VALUE_SET")),
    ("DELETE", "/tidegate/v1/devices/{id}/values/{name}", Roles("MEASUREMENT_ADMIN")),
    ("DELETE", "/tidegate/v1/devices/{id}/values/{name}/readings", Roles("MEASUREMENT_ADMIN")),
    ("GET", "/tidegate/v1/discovery", INPUT_READERS),
    ("POST", "/tidegate/v1/import", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/import/influx", Roles("MEASUREMENT_READ")),
    ("POST", "/tidegate/v1/import/influx", Roles("MEASUREMENT_ADMIN")),
    ("POST", "/tidegate/v1/import/readings", Roles("MEASUREMENT_ADMIN")),
    ("GET", "/tidegate/v1/inputs", INPUT_READERS),
    ("GET", "/tidegate/v1/inputs/{name}", INPUT_READERS),
    ("PUT DELETE", "/tidegate/v1/inputs/{name}", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/approve", Roles("TIDEGATE_INPUT_ADMIN+TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/inputs/{name}/entities", INPUT_READERS),
    ("GET PUT DELETE", "/tidegate/v1/inputs/{name}/canary", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/canary/promote", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/rollback", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/explain", Roles("TIDEGATE_INPUT_ADMIN")),
    ("GET", "/tidegate/v1/inputs/{name}/certificate", INPUT_READERS),
    ("PUT DELETE", "/tidegate/v1/inputs/{name}/trust", Roles("TIDEGATE_INPUT_ADMIN+TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/inputs/{name}/frames", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/query", Roles("TIDEGATE_INPUT_ADMIN+TIDEGATE_OPERATOR")),
    ("GET DELETE", "/tidegate/v1/inputs/{name}/held", Roles("TIDEGATE_INPUT_ADMIN")),
    ("GET DELETE", "/tidegate/v1/inputs/{name}/state", Roles("TIDEGATE_INPUT_ADMIN")),
    ("POST", "/tidegate/v1/inputs/{name}/release", Roles("TIDEGATE_INPUT_ADMIN")),
    ("GET", "/tidegate/v1/inputs/{name}/samples", Roles("TIDEGATE_INPUT_ADMIN")),
    ("GET", "/tidegate/v1/live", AnyUser),
    ("GET", "/tidegate/v1/mqtt/topics", Roles("TIDEGATE_MQTT_ADMIN")),
    ("POST", "/tidegate/v1/mqtt/messages", AnyUser),
    ("GET", "/tidegate/v1/mqtt/messages", Roles("TIDEGATE_MQTT_ADMIN")),
    (
        "GET",
        "/tidegate/v1/topics/{persistence}/{topic}/messages",
        Roles("NOTIFICATION_2_ADMIN TIDEGATE_NOTIFICATION_READ"),
    ),
    (
        "GET",
        "/tidegate/v1/topics/{persistence}/{topic}/replay",
        Roles("NOTIFICATION_2_ADMIN TIDEGATE_NOTIFICATION_READ"),
    ),
    ("GET", "/tidegate/v1/overview", AnyUser),
    ("GET", "/tidegate/v1/overview/history", STATISTICS),
    ("POST", "/tidegate/v1/script-trials", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("POST", "/tidegate/v1/login", AnyUser),
    ("PUT DELETE", "/tidegate/v1/login", Token),
    ("GET POST", "/tidegate/v1/sessions", AnyUser),
    ("DELETE", "/tidegate/v1/sessions/{id}", AnyUser),
    ("GET POST", "/tidegate/v1/revisions", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/revisions/{number}", Roles("TIDEGATE_OPERATOR")),
    ("GET POST", "/tidegate/v1/rollout", Roles("TIDEGATE_OPERATOR")),
    ("POST", "/tidegate/v1/rollout/promote", Roles("TIDEGATE_OPERATOR")),
    ("POST", "/tidegate/v1/rollout/stop", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/sites", Roles("TIDEGATE_OPERATOR TIDEGATE_METRICS_READ")),
    ("POST", "/tidegate/v1/sites", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/sites/{name}", Roles("TIDEGATE_OPERATOR TIDEGATE_METRICS_READ")),
    ("DELETE", "/tidegate/v1/sites/{name}", Roles("TIDEGATE_OPERATOR")),
    ("POST DELETE", "/tidegate/v1/sites/{name}/key", Roles("TIDEGATE_OPERATOR")),
    ("PUT", "/tidegate/v1/sites/{name}/limits", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/mqtt/clients", Roles("TIDEGATE_MQTT_ADMIN")),
    ("DELETE", "/tidegate/v1/mqtt/clients/{clientId}", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/mqtt/sessions", Roles("TIDEGATE_MQTT_ADMIN")),
    ("DELETE", "/tidegate/v1/mqtt/sessions/{clientId}", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/mqtt/retained", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/mqtt/permissions", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET PUT DELETE", "/tidegate/v1/mqtt/permissions/{user}", Roles("TIDEGATE_MQTT_ADMIN")),
    ("GET", "/tidegate/v1/pins", Roles("INVENTORY_READ")),
    ("PUT", "/tidegate/v1/pins", Roles("INVENTORY_ADMIN")),
    ("GET", "/tidegate/v1/pins/charts", Roles("INVENTORY_READ")),
    ("PUT DELETE", "/tidegate/v1/pins/charts/{name}", Roles("INVENTORY_ADMIN")),
    ("GET", "/tidegate/v1/plugin-uses", PLUGIN_READERS),
    ("GET", "/tidegate/v1/plugins", PLUGIN_READERS),
    ("POST", "/tidegate/v1/plugins", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("GET", "/tidegate/v1/plugins/{name}", PLUGIN_READERS),
    ("DELETE", "/tidegate/v1/plugins/{name}", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("GET", "/tidegate/v1/plugins/{name}/logs", PLUGIN_READERS),
    ("POST", "/tidegate/v1/plugins/{name}/release", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("GET", "/tidegate/v1/plugins/{name}/versions/{version}", PLUGIN_READERS),
    ("DELETE", "/tidegate/v1/plugins/{name}/versions/{version}", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("POST", "/tidegate/v1/plugins/{name}/versions/{version}/release", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("POST", "/tidegate/v1/plugins/{name}/versions/{version}/try", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("GET", "/tidegate/v1/plugins/{name}/versions/{version}/wasm", PLUGIN_CODE_READERS),
    ("GET", "/tidegate/v1/tables", TABLE_READERS),
    ("GET", "/tidegate/v1/tables/{name}", TABLE_READERS),
    ("PUT DELETE", "/tidegate/v1/tables/{name}", Roles("TIDEGATE_PLUGIN_ADMIN")),
    ("GET", "/tidegate/v1/tables/{name}/file", TABLE_READERS),
    ("GET", "/tidegate/v1/tables/{name}/rows/{key}", TABLE_READERS),
    ("GET", "/tidegate/v1/serial-ports", Roles("TIDEGATE_INPUT_ADMIN+TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/streams", Roles("TIDEGATE_STREAM_ADMIN")),
    ("GET PUT DELETE", "/tidegate/v1/streams/{name}", Roles("TIDEGATE_STREAM_ADMIN")),
    ("GET", "/tidegate/v1/api-clients", Roles("TIDEGATE_STREAM_ADMIN")),
    ("GET PUT DELETE", "/tidegate/v1/api-clients/{id}", Roles("TIDEGATE_STREAM_ADMIN")),
    ("POST", "/tidegate/v1/api-clients/{id}/key", Roles("TIDEGATE_STREAM_ADMIN")),
    ("POST", "/auth/v0/token", Token),
    ("POST", "/datastreams/v0/mqtt/token", Token),
    ("POST", "/tidegate/v1/link", Token),
    ("POST", "/tidegate/v1/webhooks/{tenant}/{name}", Token),
    ("POST", "/tidegate/v1/webhooks/{tenant}/{name}/{topic}", Token),
    ("GET POST DELETE", "/data/v0/single/{topic}", Token),
    ("POST", "/data/v0/multi", Token),
    ("GET", "/data/v0/multi/{filter}", Token),
    ("GET POST", "/tidegate/v1/streams/{name}/records", Roles("TIDEGATE_STREAM_DATA")),
    ("GET", "/tidegate/v1/streams/{name}/latest", Roles("TIDEGATE_STREAM_DATA")),
    ("POST", "/tidegate/v1/subscriptions", Roles("NOTIFICATION_2_ADMIN")),
    ("GET PUT", "/tidegate/v1/subscriptions/{id}", Roles("NOTIFICATION_2_ADMIN")),
    ("GET PUT DELETE", "/tidegate/v1/subscriptions/{id}/canary", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/subscriptions/{id}/canary/promote", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/subscriptions/{id}/rollback", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/subscriptions/{id}/explain", Roles("NOTIFICATION_2_ADMIN")),
    ("GET DELETE", "/tidegate/v1/subscriptions/{id}/held", Roles("NOTIFICATION_2_ADMIN")),
    ("GET DELETE", "/tidegate/v1/subscriptions/{id}/state", Roles("NOTIFICATION_2_ADMIN")),
    ("POST", "/tidegate/v1/subscriptions/{id}/release", Roles("NOTIFICATION_2_ADMIN")),
    (
        "GET",
        "/tidegate/v1/subscriptions/{id}/usage",
        Roles("TIDEGATE_PLUGIN_ADMIN NOTIFICATION_2_ADMIN TIDEGATE_CONFIG_READ"),
    ),
    ("GET PUT", "/tidegate/v1/site", SITE_MANAGERS),
    ("GET", "/tidegate/v1/site/settings", Roles("TIDEGATE_RULE_ADMIN TIDEGATE_CONFIG_READ")),
    ("PUT", "/tidegate/v1/site/settings", Roles("TIDEGATE_RULE_ADMIN")),
    ("GET", "/tidegate/v1/rules", Roles("TIDEGATE_RULE_ADMIN TIDEGATE_CONFIG_READ")),
    ("GET", "/tidegate/v1/rules/{name}", Roles("TIDEGATE_RULE_ADMIN TIDEGATE_CONFIG_READ")),
    ("PUT DELETE", "/tidegate/v1/rules/{name}", Roles("TIDEGATE_RULE_ADMIN")),
    ("POST", "/tidegate/v1/rules/{name}/run", AnyUser),
    ("GET", "/tidegate/v1/scenes", AnyUser),
    ("GET", "/tidegate/v1/firings", Roles("TIDEGATE_RULE_ADMIN TIDEGATE_CONFIG_READ")),
    ("POST", "/tidegate/v1/rule-trials", Roles("TIDEGATE_RULE_ADMIN")),
    ("GET", "/tidegate/v1/status", STATISTICS),
    ("GET POST", "/tidegate/v1/tenants", Roles("TENANT_MANAGEMENT_ADMIN")),
    ("GET DELETE", "/tidegate/v1/tenants/{id}", Roles("TENANT_MANAGEMENT_ADMIN")),
    ("GET", "/tidegate/v1/tenants/{tenant}/backlog", STATISTICS),
    ("PUT DELETE", "/tidegate/v1/tenants/{tenant}/backlog", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/tidegate/v1/topics", STATISTICS),
    ("GET", "/tidegate/v1/topics/{persistence}/{topic}", STATISTICS),
    (
        "GET DELETE",
        "/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}/dead-letters",
        Roles("NOTIFICATION_2_ADMIN"),
    ),
    (
        "DELETE",
        "/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}/dead-letters/{messageId}",
        Roles("NOTIFICATION_2_ADMIN"),
    ),
    (
        "POST",
        "/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}/dead-letters/{messageId}/retry",
        Roles("NOTIFICATION_2_ADMIN"),
    ),
    (
        "GET POST DELETE",
        "/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}/replay",
        Roles("NOTIFICATION_2_ADMIN"),
    ),
    ("POST", "/tidegate/v1/topics/persistent/{topic}/consumers/{consumer}/skip", Roles("NOTIFICATION_2_ADMIN")),
    ("PUT DELETE", "/tidegate/v1/topics/{persistence}/{topic}", Roles("TIDEGATE_OPERATOR")),
    ("GET", "/user", AnyUser),
    ("GET PUT", "/user/currentUser", AnyUser),
    ("PUT", "/user/currentUser/password", AnyUser),
    ("GET", "/user/roles", AnyUser),
    ("GET", "/user/roles/{id}", AnyUser),
    ("GET", "/user/{tenant}/userByName/{id}", Roles("USER_MANAGEMENT_ADMIN")),
    ("GET POST", "/user/{tenant}/users", Roles("USER_MANAGEMENT_ADMIN")),
    ("PUT", "/user/{tenant}/users/{id}/password", Roles("USER_MANAGEMENT_ADMIN")),
    ("GET PUT DELETE", "/user/{tenant}/users/{id}", Roles("USER_MANAGEMENT_ADMIN")),
    ("GET", "/ngsi-ld/v1/entities", Roles("INVENTORY_READ")),
    ("POST DELETE", "/ngsi-ld/v1/entities", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/entities/{id}", Roles("INVENTORY_READ")),
    ("PUT PATCH DELETE", "/ngsi-ld/v1/entities/{id}", Roles("INVENTORY_ADMIN")),
    ("POST PATCH", "/ngsi-ld/v1/entities/{id}/attrs", Roles("INVENTORY_ADMIN")),
    ("PUT PATCH DELETE", "/ngsi-ld/v1/entities/{id}/attrs/{name}", Roles("INVENTORY_ADMIN")),
    ("POST", "/ngsi-ld/v1/entityOperations/query", Roles("INVENTORY_READ")),
    ("POST", "/ngsi-ld/v1/entityOperations/{operation}", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/types", Roles("INVENTORY_READ")),
    ("GET", "/ngsi-ld/v1/types/{type}", Roles("INVENTORY_READ")),
    ("GET", "/ngsi-ld/v1/attributes", Roles("INVENTORY_READ")),
    ("GET", "/ngsi-ld/v1/attributes/{name}", Roles("INVENTORY_READ")),
    ("GET", "/ngsi-ld/v1/subscriptions", Roles("INVENTORY_READ")),
    ("POST", "/ngsi-ld/v1/subscriptions", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/subscriptions/{id}", Roles("INVENTORY_READ")),
    ("PATCH DELETE", "/ngsi-ld/v1/subscriptions/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/jsonldContexts", Roles("INVENTORY_READ")),
    ("POST", "/ngsi-ld/v1/jsonldContexts", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/jsonldContexts/{id}", Roles("INVENTORY_READ")),
    ("DELETE", "/ngsi-ld/v1/jsonldContexts/{id}", Roles("INVENTORY_ADMIN")),
    ("GET", "/ngsi-ld/v1/info/sourceIdentity", Roles("INVENTORY_READ")),
];

/// [`TABLE`] by method and path.
fn table() -> BTreeMap<(String, &'static str), Access> {
    let mut table = BTreeMap::new();
    for (methods, path, access) in TABLE {
        for method in methods.split(' ') {
            assert!(table.insert((method.to_owned(), *path), *access).is_none(), "{method} {path} is listed twice");
        }
    }
    table
}

/// The operations of the gateway's OpenAPI document, by method and path.
async fn operations(gateway: &Gateway) -> BTreeMap<(String, String), Value> {
    let document = gateway.get("/openapi.json").anonymous().await.expect(200).json();
    let mut operations = BTreeMap::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        let item = item["$ref"].as_str().map_or(item, |reference| document.pointer(&reference[1..]).unwrap());
        for (method, operation) in item.as_object().unwrap().iter().filter(|(name, _)| *name != "parameters") {
            operations.insert((method.to_ascii_uppercase(), path.clone()), operation.clone());
        }
    }
    operations
}

/// Adds users to `edge`. They share the administrator's password hash.
async fn add_users(gateway: &mut Gateway, users: &[(&str, &str)]) {
    gateway.stop().await;
    let mut database = gateway.database().await;
    for (name, roles) in users {
        let sql =
            "INSERT INTO user(tenant, name, hash, roles) SELECT tenant, ?, hash, ? FROM user WHERE name = 'admin'";
        sqlx::query(sql).bind(name).bind(roles).execute(&mut database).await.unwrap();
    }
    database.close().await.unwrap();
    gateway.start_process().await;
}

/// The roles that exist in the tenant of `user`.
async fn all_roles(gateway: &Gateway, user: &str) -> Vec<String> {
    let response = gateway.get("/user/roles").user(user, PASSWORD).await.expect(200).json();
    response["roles"].as_array().unwrap().iter().map(|role| role["id"].as_str().unwrap().to_owned()).collect()
}

/// Fills in the parameters of `template`. The values name nothing that exists, so allowed requests destroy nothing.
fn fill(template: &str) -> String {
    let segments = template.split('/').map(|segment| match segment {
        "{tenant}" => "edge",
        "{id}" if template.starts_with("/ngsi-ld/") => "urn:a:999",
        "{operation}" => "delete",
        _ if segment.starts_with('{') => "999",
        _ => segment,
    });
    segments.collect::<Vec<_>>().join("/")
}

/// Builds a request for an operation. Owners need no role, so some operations look up the device before checking roles.
/// Those requests refer to `device`.
fn request(gateway: &Gateway, method: &str, template: &str, device: &str) -> TestRequest {
    let path = match (method, template) {
        ("GET", "/identity/externalIds/{type}/{externalId}") => "/identity/externalIds/serial/pump".to_owned(),
        ("GET", "/measurement/measurements/series") => {
            format!("{template}?source={device}&dateFrom=2026-01-01&dateTo=2026-01-02")
        }
        _ => fill(template),
    };
    let call = gateway.call(method, &path);
    let creates_device_data = ["/measurement/", "/event/", "/alarm/", "/devicecontrol/operations"]
        .iter()
        .any(|prefix| method == "POST" && template.starts_with(prefix));
    if creates_device_data {
        let mut body = measurement(device, "t", 1);
        for (name, value) in [("text", "hot"), ("severity", "MAJOR"), ("deviceId", device)] {
            body[name] = value.into();
        }
        return call.json(&body);
    }
    if matches!(method, "POST" | "PUT" | "PATCH") { call.json(&json!([])) } else { call }
}

#[tokio::test]
async fn table_matches_the_openapi_security_requirements() {
    let gateway = Gateway::start().await;
    let mut table = table();
    for ((method, path), operation) in operations(&gateway).await {
        let key = table.keys().find(|key| key.0 == method && key.1 == path).cloned();
        let key = key.unwrap_or_else(|| panic!("decide who may call {method} {path}, and add it to TABLE"));
        let schemes = operation["security"].as_array().unwrap();
        let basic: Vec<_> = schemes.iter().filter_map(|scheme| scheme["basic"].as_array()).collect();
        let names =
            |roles: &&Vec<Value>| Vec::from_iter(roles.iter().map(|role| &role.as_str().unwrap()[5..])).join("+");
        let alternatives: BTreeSet<_> = basic.iter().map(names).collect();
        let agrees = match table.remove(&key).unwrap() {
            Public => schemes.is_empty(),
            Token => !schemes.is_empty() && basic.is_empty(),
            AnyUser => alternatives.contains(""),
            Roles(expected) => alternatives == expected.split(' ').map(str::to_owned).collect(),
        };
        assert!(agrees, "{method} {path} is documented with {schemes:?}");
    }
    assert!(table.is_empty(), "not in the OpenAPI document: {table:?}");
}

#[tokio::test]
async fn every_operation_admits_exactly_the_callers_in_the_table() {
    let mut gateway = Gateway::start().await;
    let device = gateway.device("pump").await;
    let external_id = json!({"type": "serial", "externalId": "pump"});
    gateway.post(&format!("/identity/globalIds/{device}/externalIds"), &external_id).await.expect(201);
    let roles = all_roles(&gateway, "edge/admin").await;
    let mut users: Vec<_> = roles.iter().map(|role| (role.as_str(), role.as_str())).collect();
    users.push(("norole", ""));
    add_users(&mut gateway, &users).await;
    let foreign = gateway.tenant("plant1").await;
    let foreign_roles = all_roles(&gateway, &foreign).await.join(",");
    users.push((&foreign, &foreign_roles));

    gateway.reuse_connections();
    let table = table();
    let mut mismatches = Vec::new();
    for user in users.iter().map(Some).chain([None]) {
        for ((method, path), access) in &table {
            let call = request(&gateway, method, path, &device);
            let response = match user {
                Some((name, _)) => call.user(name, PASSWORD).await,
                None => call.anonymous().await,
            };
            let expected_error = match (access, user) {
                (Public, _) => None,
                // Cumulocity reports the missing token as an invalid parameter.
                (Token, _) if *path == "/notification2/unsubscribe" => Some(422),
                (Token, _) | (_, None) => Some(401),
                (AnyUser, _) => None,
                (Roles(_), Some((name, _))) if *name == foreign && path.contains("{tenant}") => Some(403),
                (Roles(allowed), Some((_, held))) => {
                    let holds = |role: &str| held.split(',').any(|held| held.strip_prefix("ROLE_") == Some(role));
                    (!allowed.split(' ').any(|roles| roles.split('+').all(holds))).then_some(403)
                }
            };
            if !expected_error.map_or(!matches!(response.status, 401 | 403), |status| response.status == status) {
                let user = user.map(|(name, _)| name);
                mismatches
                    .push(format!("{method} {path} as {user:?}: {} instead of {expected_error:?}", response.status));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn path_parameters_cannot_give_a_reader_write_access() {
    let mut gateway = Gateway::start().await;
    gateway.reuse_connections();
    let mut roles = all_roles(&gateway, "edge/admin").await;
    roles.retain(|role| role.ends_with("_READ"));
    gateway.add_user("edge", "reader", &roles.join(",")).await;
    let table = table();
    // The last segments of all paths, such as `query`, `count` and `search`.
    let words = table.keys().filter_map(|(_, path)| path.rsplit('/').next());
    let words: BTreeSet<_> = words.filter(|word| !word.starts_with('{')).collect();
    let writes = table.iter().filter(|((method, _), access)| method != "GET" && matches!(access, Roles(_)));
    for ((method, template), _) in writes.filter(|((_, path), _)| path.ends_with('}')) {
        let (parent, _) = template.rsplit_once('/').unwrap();
        for word in &words {
            let path = format!("{parent}/{word}");
            if table.keys().all(|(_, other)| *other != path) {
                let status = gateway.call(method, &fill(&path)).json(&json!({})).user("reader", PASSWORD).await.status;
                // Cumulocity's ids are numbers, and a word is "not found" before its owner is looked up.
                let is_not_an_id = status == 404 && template.ends_with("{id}") && !template.starts_with("/ngsi-ld/");
                assert!(status == 403 || is_not_an_id, "{method} {path}: {status}");
            }
        }
    }
}

#[test]
fn routes_are_added_only_through_the_route_tables() {
    const ADDS_ROUTES: [&str; 6] =
        [".route(", ".route_service(", ".nest(", ".nest_service(", ".fallback_service(", "routes::router("];
    let root = Path::new(repository_root!()).join("gateway");
    let mut found = BTreeMap::new();
    let mut pending = vec![root.join("src"), root.join("crates")];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = fs::read_to_string(&path).unwrap_or_default();
        let count: usize = ADDS_ROUTES.iter().map(|call| text.matches(call).count()).sum();
        // The engine's routes are unrelated to HTTP.
        if count > 0 && !path.starts_with(root.join("crates/engine")) {
            found.insert(path.strip_prefix(&root).unwrap().to_str().unwrap().to_owned(), count);
        }
    }
    let expected = [
        "crates/feature/src/routes/mod.rs",
        "crates/server/src/http/routes.rs",
        "crates/server/src/mqtt/websocket/mod.rs",
    ]
    .map(|file| (file.to_owned(), 1));
    assert_eq!(found, expected.into(), "add routes to those that a feature's `routes` returns");
}
