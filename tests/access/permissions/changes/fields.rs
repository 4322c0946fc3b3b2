//! Creates, changes and deletes the items of `fields.txt`, by their own routes and by a site file.
//!
//! Each request must be refused with any single role that is not enough, and with all roles but one that it needs. With
//! exactly the listed roles, it must succeed.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::table::{self, Item, RoleSet};
use super::{OUTPUTS, SITE, output_path};
use crate::access::permissions::all_roles;
use crate::harness::{Gateway, PASSWORD, TestRequest};

/// The fields of an output that its own routes have beside `push`.
const QUEUE_FIELDS: &str = "apis device deviceIdType filters includeStates nonPersistent onFault paused quotaBytes \
                            subscription transforms ttlSeconds typeFilter";
const NGSI_SUBSCRIPTIONS: &str = "/ngsi-ld/v1/subscriptions";
/// It opens the site file to a user who may only change devices and charts.
const ROLE_OF_ANOTHER_SECTION: &str = "ROLE_TIDEGATE_STREAM_ADMIN";

/// A request that can be sent several times.
struct Attempt {
    method: &'static str,
    path: String,
    media_type: &'static str,
    body: Vec<u8>,
}

impl Attempt {
    fn json(method: &'static str, path: &str, body: &Value) -> Self {
        Self { method, path: path.to_owned(), media_type: "application/json", body: body.to_string().into() }
    }

    fn delete(path: &str) -> Self {
        Self { body: Vec::new(), ..Self::json("DELETE", path, &Value::Null) }
    }

    fn upload(method: &'static str, path: &str, media_type: &'static str, fields: &Value) -> Self {
        let body = STANDARD.decode(fields["contentBase64"].as_str().unwrap()).unwrap();
        Self { method, path: path.to_owned(), media_type, body }
    }

    fn request(&self, gateway: &Gateway) -> TestRequest {
        gateway.call(self.method, &self.path).body(self.media_type, self.body.clone())
    }
}

struct Trial {
    gateway: Gateway,
    roles: RoleSet,
    /// That of the site file. An older `TEST_BINARY` lacks some sections.
    schema: Value,
    users: BTreeMap<RoleSet, String>,
    /// The set-up before each attempt.
    site: Value,
    mismatches: Vec<String>,
}

impl Trial {
    async fn user_with(&mut self, roles: RoleSet) -> String {
        if let Some(name) = self.users.get(&roles) {
            return name.clone();
        }
        let name = format!("user{}", self.users.len());
        self.gateway.add_user("edge", &name, &Vec::from_iter(roles.clone()).join(",")).await;
        self.users.insert(roles, name.clone());
        name
    }

    async fn user_without(&mut self, missing: &str) -> String {
        let mut roles = self.roles.clone();
        // The second opens the route that removes any consumer of any tenant.
        roles.retain(|role| role != missing && role != "ROLE_TENANT_MANAGEMENT_ADMIN");
        self.user_with(roles).await
    }

    fn has_section(&self, section: &str) -> bool {
        self.schema["properties"][section].is_object()
    }

    /// The sections that are pruned only if a file names them, with their roles.
    fn sections_to_name(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let sections = [
            ("devices", "ROLE_INVENTORY_ADMIN"),
            ("ngsiSubscriptions", "ROLE_INVENTORY_ADMIN"),
            ("tables", "ROLE_TIDEGATE_PLUGIN_ADMIN"),
        ];
        sections.into_iter().filter(|(section, _)| self.has_section(section))
    }

    async fn set_up(&mut self, mut site: Value) {
        for (section, _) in self.sections_to_name() {
            site.as_object_mut().unwrap().entry(section).or_insert(json!({}));
        }
        self.site = site;
        self.restore().await;
    }

    async fn restore(&self) {
        let response = self.gateway.put(&format!("{SITE}?prune=true"), &self.site).await;
        assert_eq!(response.status, 200, "{}\n{}", self.mismatches.join("\n"), response.text());
    }

    async fn export(&self) -> Value {
        self.gateway.get(SITE).await.expect(200).json()
    }

    async fn expect_refusals(&mut self, case: &str, attempt: &Attempt, needed: &RoleSet) {
        let case = format!("{case} by {} {}", attempt.method, attempt.path);
        let before = self.export().await;
        for missing in needed {
            let user = self.user_without(missing).await;
            let response = attempt.request(&self.gateway).user(&user, PASSWORD).await;
            // A permission for the topic would do too, so a refusal to publish names that.
            let names_right = [missing, "may not publish to"].iter().any(|right| response.text().contains(right));
            if response.status != 403 || !names_right {
                self.mismatches.push(format!("{case} without {missing}: {} {}", response.status, response.text()));
                return self.restore().await;
            }
        }
        for role in self.roles.clone() {
            let single = RoleSet::from([role.clone()]);
            if single == *needed || (role == "ROLE_TENANT_MANAGEMENT_ADMIN" && attempt.path.starts_with("/service/")) {
                continue;
            }
            let user = self.user_with(single).await;
            let response = attempt.request(&self.gateway).user(&user, PASSWORD).await;
            if response.status != 403 {
                self.mismatches.push(format!("{case} with only {role}: {} {}", response.status, response.text()));
                return self.restore().await;
            }
        }
        if self.export().await != before {
            self.mismatches.push(format!("{case} is refused, but has changed something"));
        }
    }

    async fn expect_success(&mut self, case: &str, attempt: &Attempt, mut roles: RoleSet) {
        if attempt.path == SITE && roles.contains("ROLE_INVENTORY_ADMIN") {
            roles.insert(ROLE_OF_ANOTHER_SECTION.to_owned());
        }
        let user = self.user_with(roles).await;
        let response = attempt.request(&self.gateway).user(&user, PASSWORD).await;
        if response.status >= 300 || (attempt.path == SITE && response.json()["changes"] == json!([])) {
            self.mismatches.push(format!("{case} by {} {}: {}", attempt.method, attempt.path, response.text()));
        }
        self.restore().await;
    }

    async fn check(&mut self, case: &str, attempt: &Attempt, needed: &RoleSet) {
        self.expect_refusals(case, attempt, needed).await;
        self.expect_success(case, attempt, needed.clone()).await;
    }

    async fn check_item(&mut self, item: &Item) {
        let name = item.path.join("/");
        let in_file = |fields: &Value| Attempt::json("PUT", SITE, &item.added_to(json!({}), fields));
        // A section without named items always exists.
        let has_name = item.path.len() > 1;
        if has_name {
            self.set_up(item.context.clone()).await;
            let case = format!("creating {name}");
            self.check(&case, &in_file(&item.fields), &item.roles).await;
            // Pruning keeps destinations, and a subscription that an output reads.
            if matches!(item.section(), "destinations" | "subscriptions") {
                self.gateway.delete(&deletion_path(&self.gateway, item).await).await;
            }
            self.check(&case, &creation(item), &item.roles).await;
        }
        self.set_up(item.added_to(item.context.clone(), &item.fields)).await;
        for edit in &item.edits {
            let case = format!("setting {:.60} of {name}", edit.fields.to_string());
            self.check(&case, &in_file(&item.edited(edit)), &edit.roles).await;
            if !edit.is_only_in_file {
                let attempt = update(&self.gateway, item, &item.edited(edit), &edit.fields).await;
                self.check(&case, &attempt, &edit.roles).await;
            }
        }
        if has_name {
            self.check_deletion(item).await;
        }
    }

    async fn check_deletion(&mut self, item: &Item) {
        let case = format!("deleting {}", item.path.join("/"));
        for missing in &item.roles {
            let user = self.user_without(missing).await;
            let allowed = self.sections_to_name().filter(|(_, role)| missing != role);
            let file: Value = allowed.map(|(section, _)| (section, json!({}))).collect();
            let plan = self.gateway.put(&format!("{SITE}?prune=true&dryRun=true"), &file).user(&user, PASSWORD).await;
            let is_item = |change: &Value| {
                let kind = change["kind"].as_str().unwrap();
                kind[..4] == item.section()[..4]
                    && change["name"].as_str().unwrap().split(' ').next() == Some(item.name())
            };
            if plan.expect(200).json()["changes"].as_array().unwrap().iter().any(is_item) {
                self.mismatches.push(format!("{case} by pruning without {missing}"));
            }
        }
        if item.section() == "outputs" && item.fields["subscription"].is_null() {
            let topics = "/service/messaging-management/tenants/edge/namespaces/relnotif/topics";
            let path = format!("{topics}/output.{0}/types/persistent/subscribers/{0}", item.name());
            self.check(&case, &Attempt::delete(&path), &item.roles).await;
        }
        let path = deletion_path(&self.gateway, item).await;
        self.check(&case, &Attempt::delete(&path), &item.roles).await;
    }
}

fn own_path(item: &Item) -> String {
    let collection = match item.section() {
        "ngsiSubscriptions" => return format!("{NGSI_SUBSCRIPTIONS}/{}", item.name()),
        "site" => return format!("{SITE}/settings"),
        "retention" => return "/tidegate/v1/retention".to_owned(),
        "devices" => "device-settings",
        "charts" => "pins/charts",
        "topics" => "topics/persistent",
        "destinations" => "allowed-destinations",
        "mqtt" => "mqtt/permissions",
        section => section,
    };
    format!("/tidegate/v1/{collection}/{}", item.name())
}

async fn deletion_path(gateway: &Gateway, item: &Item) -> String {
    match item.section() {
        "outputs" => output_path(gateway, item.name()).await,
        "subscriptions" => {
            let subscription = gateway.get(&own_path(item)).await.json();
            format!("/notification2/subscriptions/{}", subscription["id"].as_str().unwrap_or("0"))
        }
        _ => own_path(item),
    }
}

fn creation(item: &Item) -> Attempt {
    match item.section() {
        "outputs" => {
            let mut body = output_body(&item.fields);
            body["subscriber"] = item.name().into();
            Attempt::json("POST", OUTPUTS, &body)
        }
        "subscriptions" => Attempt::json("POST", "/tidegate/v1/subscriptions", &subscription_body(item, &item.fields)),
        "ngsiSubscriptions" => {
            let mut body = item.fields.clone();
            body["id"] = item.name().into();
            Attempt::json("POST", NGSI_SUBSCRIPTIONS, &body)
        }
        _ => replacement(item, &item.fields),
    }
}

async fn update(gateway: &Gateway, item: &Item, fields: &Value, changed: &Value) -> Attempt {
    match item.section() {
        "outputs" => {
            // A field that this request omits keeps its value, but `push` is replaced whole.
            let mut body = output_body(changed);
            if body["push"] == json!({}) {
                body.as_object_mut().unwrap().remove("push");
            } else {
                body["push"] = output_body(fields)["push"].take();
            }
            Attempt::json("PUT", &output_path(gateway, item.name()).await, &body)
        }
        "subscriptions" => Attempt::json("PUT", &own_path(item), &subscription_body(item, fields)),
        _ => replacement(item, fields),
    }
}

fn replacement(item: &Item, fields: &Value) -> Attempt {
    let path = own_path(item);
    match item.section() {
        "tables" => {
            let query = fields["key"].as_str().map(|key| format!("?key={key}")).unwrap_or_default();
            Attempt::upload("PUT", &format!("{path}{query}"), "text/csv", fields)
        }
        "plugins" => {
            let world = fields["world"].as_str().map(|world| format!("&world={world}")).unwrap_or_default();
            Attempt::upload(
                "POST",
                &format!("/tidegate/v1/plugins?name={}{world}", item.name()),
                "text/javascript",
                fields,
            )
        }
        _ => Attempt::json("PUT", &path, fields),
    }
}

fn output_body(fields: &Value) -> Value {
    let mut body = json!({"push": {}});
    for (name, value) in fields.as_object().unwrap() {
        let table = if QUEUE_FIELDS.split(' ').any(|field| field == name) { &mut body } else { &mut body["push"] };
        table[name] = value.clone();
    }
    body
}

fn subscription_body(item: &Item, fields: &Value) -> Value {
    let mut body = json!({"context": "tenant", "subscription": item.name()});
    for (name, value) in fields.as_object().unwrap() {
        let table = match name.as_str() {
            "apis" | "typeFilter" => &mut body["subscriptionFilter"],
            "fragmentsToCopy" | "nonPersistent" => &mut body,
            _ => &mut body["tidegate"],
        };
        table[name] = value.clone();
    }
    body
}

fn site_file_schema(gateway: &Gateway) -> Value {
    let (_, schema, _) = gateway.run(&["schema"], "");
    serde_json::from_str(&schema).unwrap()
}

async fn check_sections(includes: fn(&str) -> bool) {
    let mut gateway = Gateway::with_config("[push]\nallow_plain = true").await;
    gateway.reuse_connections();
    gateway.add_user("edge", "sensor", "").await;
    let room = json!({"externalIds": [{"type": "c8y_Serial", "externalId": "room"}]});
    gateway.post("/inventory/managedObjects", &room).await.expect(201);
    let pump = gateway.device("pump").await;
    let external_id = json!({"type": "c8y_Serial", "externalId": "pump"});
    gateway.post(&format!("/identity/globalIds/{pump}/externalIds"), &external_id).await.expect(201);
    let object = gateway.get(&format!("/inventory/managedObjects/{pump}")).await.expect(200).json();
    let roles = all_roles(&gateway, "edge/admin").await.into_iter().collect();
    let schema = site_file_schema(&gateway);
    let mut trial = Trial { gateway, roles, schema, users: BTreeMap::new(), site: Value::Null, mismatches: Vec::new() };
    for item in table::read(&pump, object["creationTime"].as_str().unwrap()) {
        if includes(item.section()) && trial.has_section(item.section()) {
            trial.check_item(&item).await;
        }
    }
    assert!(trial.mismatches.is_empty(), "{}", trial.mismatches.join("\n"));
}

#[tokio::test]
async fn changes_of_rules_and_inputs_need_exactly_their_roles() {
    check_sections(|section| matches!(section, "rules" | "inputs")).await;
}

#[tokio::test]
async fn changes_of_outputs_need_exactly_their_roles() {
    check_sections(|section| section == "outputs").await;
}

#[tokio::test]
async fn changes_of_other_items_need_exactly_their_roles() {
    check_sections(|section| !matches!(section, "rules" | "inputs" | "outputs")).await;
}

/// Adds the paths of the fields that `schema` describes. With `value`, adds only those that it has.
fn add_paths(schema: &Value, value: Option<&Value>, path: &str, paths: &mut BTreeSet<String>) {
    for alternative in ["anyOf", "oneOf"].iter().filter_map(|keyword| schema[keyword].as_array()).flatten() {
        add_paths(alternative, value, path, paths);
    }
    for (name, field) in schema["properties"].as_object().into_iter().flatten() {
        let inner = value.map(|value| &value[name]);
        if inner.is_none_or(|inner| !inner.is_null()) {
            let path = format!("{path}/{name}");
            add_paths(field, inner, &path, paths);
            paths.insert(path);
        }
    }
    for element in [&schema["items"], &schema["additionalProperties"]].into_iter().filter(|schema| schema.is_object()) {
        let values = match value {
            None => vec![None],
            Some(Value::Array(elements)) => elements.iter().map(Some).collect(),
            Some(Value::Object(elements)) => elements.values().map(Some).collect(),
            Some(_) => Vec::new(),
        };
        for value in values {
            add_paths(element, value, path, paths);
        }
    }
}

#[tokio::test]
async fn each_field_of_the_site_file_is_in_the_table() {
    let mut schema = site_file_schema(&Gateway::shared().await);
    // The command replaces variables before the gateway sees the file.
    schema["properties"].as_object_mut().unwrap().remove("variables");
    let mut all = BTreeSet::new();
    add_paths(&schema, None, "", &mut all);
    let mut listed = BTreeSet::new();
    for item in table::read("1", "") {
        for fields in item.edits.iter().map(|edit| &edit.fields).chain([&item.fields, &item.invalid_fields]) {
            add_paths(&schema, Some(&item.added_to(json!({}), fields)), "", &mut listed);
        }
    }
    assert!(all.len() > 300, "{all:?}");
    let missing: Vec<_> = all.difference(&listed).collect();
    assert!(missing.is_empty(), "add these fields to fields.txt, with the roles that they need: {missing:?}");
}
