//! The sources, the API, rules, Home Assistant and the centre agree on each current value.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::devices;
use crate::harness::Gateway;
use crate::whole_site::ledger::as_number;
use crate::whole_site::peers::is_series;
use crate::whole_site::site::{CENTRE_PREFIX, Site};

/// By `DEVICE/VALUE`.
type Values = BTreeMap<String, Value>;

pub(crate) async fn violations(site: &Site) -> Vec<String> {
    let api = api_values(&site.gateway).await;
    let mut violations = Vec::new();
    let mut compare = |address: &str, holder: &str, value: Option<&Value>| {
        let in_api = api.get(address).unwrap_or(&Value::Null);
        let value = value.unwrap_or(&Value::Null);
        if !agree(in_api, value) {
            violations.push(format!("{address} is {in_api} in the API, but {value} {holder}"));
        }
    };
    for (name, rule) in site.file["rules"].as_table().unwrap() {
        for (address, value) in rule_values(&site.gateway, name, rule, &api).await {
            compare(&address, &format!("in the rule `{name}`"), Some(&value));
        }
    }
    let entities = site.home_assistant.entities();
    let centre = api_values(&site.centre).await;
    for address in api.keys() {
        compare(address, "at the centre", centre.get(&format!("{CENTRE_PREFIX}{address}")));
        // The boiler announces itself, and `online` becomes the availability of a device's entities.
        if !is_series(address) && !address.starts_with("boiler/") && !address.ends_with("/online") {
            compare(address, "in Home Assistant", entities.get(address).map(|entity| &entity.state));
        }
    }
    // Check the sources last. They include Home Assistant's recorded values, so each entity above must also have
    // reached the InfluxDB API.
    for (address, value) in source_values(site) {
        compare(&address, "at its source", Some(&value));
    }
    violations
}

/// Returns false if a value is missing, stale or unavailable.
fn agree(left: &Value, right: &Value) -> bool {
    match as_number(left) {
        Some(number) => as_number(right) == Some(number),
        None => left.is_string() && left == right,
    }
}

fn source_values(site: &Site) -> Values {
    let mut values = site.ledger.current_values();
    values.extend(site.plugs.current_values());
    values.extend(site.equipment.current_values());
    values.extend(site.home_assistant.recorded_values());
    let difference = site.ledger.number("inside/temperature") - site.ledger.number("outside/temperature");
    values.insert("greenhouse/difference".to_owned(), json!(difference));
    values
}

/// A stale or unavailable value is returned as an object with its `quality`.
async fn api_values(gateway: &Gateway) -> Values {
    let mut values = Values::new();
    for device in devices(gateway).await {
        for (name, current) in device["values"].as_object().unwrap() {
            let value = if current["quality"].is_null() { &current["value"] } else { current };
            values.insert(format!("{}/{name}", device["id"].as_str().unwrap()), value.clone());
        }
    }
    values
}

/// What a rule holds for each value that it should read, apart from rates and totals.
async fn rule_values(gateway: &Gateway, name: &str, rule: &toml::Value, api: &Values) -> Values {
    let mut values = Values::new();
    let Some(aliases) = rule.get("values") else { return values };
    let shown = gateway.get(&format!("/tidegate/v1/rules/{name}")).await.expect(200).json();
    let instances = &shown["status"]["instances"];
    for (alias, source) in aliases.as_table().unwrap() {
        let Some(source) = source.as_str() else { continue };
        let Some(suffix) = source.strip_prefix('*') else {
            values.insert(source.to_owned(), instances[0]["values"][alias].clone());
            continue;
        };
        for device in api.keys().filter_map(|address| address.strip_suffix(suffix)) {
            let instance = instances.as_array().into_iter().flatten().find(|instance| instance["device"] == device);
            let value = instance.map_or(Value::Null, |instance| instance["values"][alias].clone());
            values.insert(format!("{device}{suffix}"), value);
        }
    }
    values
}
