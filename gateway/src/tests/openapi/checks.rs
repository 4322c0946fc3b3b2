//! Compares the hand-written parts of the document with the code.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_cumulocity::{alarms, events, measurements, operations};
use tidegate_server::mqtt::websocket;

use super::generator::{declared_paths, resolve};

const DOCUMENT: &str = include_str!("../../../../docs/openapi.json");

fn parse_document() -> Value {
    serde_json::from_str(DOCUMENT).unwrap()
}

/// Returns a path's methods, sorted and in upper case as in an `Allow` header.
fn methods(item: &Value) -> BTreeSet<String> {
    let names = item.as_object().unwrap().keys().filter(|name| *name != "parameters");
    names.map(|name| name.to_ascii_uppercase()).collect()
}

#[test]
fn documented_routes_match_the_router() {
    let document = parse_document();
    let documented: BTreeMap<_, _> =
        document["paths"].as_object().unwrap().iter().map(|(path, item)| (path.clone(), methods(item))).collect();
    let routed: BTreeMap<_, _> = declared_paths()
        .filter(|route| !route.path.starts_with("/console") && route.path != "/")
        .map(|route| (route.path, route.methods.into_iter().map(|(name, _)| name.to_owned()).collect()))
        .chain([(websocket::PATH.to_owned(), ["GET".to_owned()].into())])
        .collect();
    assert_eq!(documented, routed);
}

/// Returns the names of an operation's query parameters.
fn query_parameters<'d>(document: &'d Value, operation: &'d Value) -> Vec<&'d str> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let parameters = parameters.map(|parameter| resolve(document, parameter));
    parameters
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| parameter["name"].as_str().unwrap())
        .collect()
}

#[test]
fn documented_query_parameters_match_the_filters() {
    let document = parse_document();
    for (path, implemented) in [
        ("/measurement/measurements", measurements::parameters::PARAMETERS),
        ("/event/events", events::parameters::PARAMETERS),
        ("/alarm/alarms", alarms::parameters::PARAMETERS),
        ("/devicecontrol/operations", operations::parameters::PARAMETERS),
    ] {
        let item = &document["paths"][path];
        assert_eq!(query_parameters(&document, &item["delete"]), implemented, "{path}");
        let list_parameters = query_parameters(&document, &item["get"]);
        let page_parameters = ["currentPage", "pageSize", "withTotalPages", "withTotalElements"];
        let csv_parameters: &[&str] = if path == "/measurement/measurements" { &["format", "after"] } else { &[] };
        assert_eq!(list_parameters, [implemented, csv_parameters, &page_parameters].concat(), "{path}");
    }
    assert_eq!(query_parameters(&document, &document["paths"]["/alarm/alarms"]["put"]), alarms::parameters::PARAMETERS);
    assert_eq!(
        query_parameters(&document, &document["paths"]["/alarm/alarms/count"]["get"]),
        alarms::parameters::PARAMETERS
    );
}

/// Checks for duplicate field names, which an ordinary parser would silently drop.
fn assert_unique_names(raw: &str) {
    let limits = JsonLimits { fields: usize::MAX, ..JsonLimits::default() };
    if raw.starts_with('{') {
        JsonFields::from_validated(raw, &limits).unwrap().iter().for_each(|field| assert_unique_names(field.raw));
    } else if raw.starts_with('[') {
        json::for_each_element(raw, |element| {
            assert_unique_names(element);
            Ok(())
        })
        .unwrap();
    }
}

#[test]
fn document_has_no_duplicate_names() {
    assert_unique_names(DOCUMENT.trim());
}

fn collect_refs<'d>(value: &'d Value, out: &mut BTreeSet<&'d str>) {
    match value {
        Value::Array(elements) => elements.iter().for_each(|element| collect_refs(element, out)),
        Value::Object(fields) => {
            out.extend(fields.get("$ref").and_then(Value::as_str));
            fields.values().for_each(|field| collect_refs(field, out));
        }
        _ => {}
    }
}

#[test]
fn all_references_resolve_and_all_components_are_used() {
    let document = parse_document();
    let mut used = BTreeSet::new();
    collect_refs(&document, &mut used);
    let kinds = document["components"].as_object().unwrap().iter().filter(|(kind, _)| *kind != "securitySchemes");
    let defined: BTreeSet<_> = kinds
        .flat_map(|(kind, components)| {
            components.as_object().unwrap().keys().map(move |name| format!("#/components/{kind}/{name}"))
        })
        .collect();
    let defined = defined.iter().map(String::as_str).collect();
    let mismatched: Vec<_> = used.symmetric_difference(&defined).collect();
    assert!(mismatched.is_empty(), "{mismatched:?}");
}

#[test]
fn each_operation_has_its_own_id() {
    let document = parse_document();
    let mut ids = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in methods(item) {
            let id = item[method.to_ascii_lowercase()]["operationId"].as_str().unwrap();
            assert!(ids.insert(id), "{method} {path} has the same id as another operation: {id}");
        }
    }
    // Generated clients have these as the names of functions.
    for id in ["postSubscriptions", "putRulesByName", "postNotification2Token", "getNgsiLdV1EntitiesById"] {
        assert!(ids.contains(id), "{id}");
    }
}

#[test]
fn document_version_matches_the_crate() {
    assert_eq!(parse_document()["info"]["version"], env!("CARGO_PKG_VERSION"));
}
