//! Writes the routes that describe themselves, and their schemas, to `docs/openapi.json`.
#![allow(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use tidegate_base::generated_docs::check_file;
use tidegate_feature::routes::DeclaredPath;
use tidegate_server::http::openapi::{SchemaBuilder, SchemaSource};
use tidegate_server::http::routes::RouteDescription;

use super::document_text::{retain_entries, set_entries};
use super::portable_schemas::to_portable;
use super::spec_schemas;
use super::type_schemas::TypeSchemas;
use crate::features::FEATURES;

/// The generated schemas that the other APIs refer to. No type may replace any other schema of theirs.
const SHARED_SCHEMAS: [&str; 2] = ["NewPluginUse", "PluginUse"];
/// The parts of `components.schemas` that `site_file::schema` reads.
const SITE_FILE_SCHEMAS: [&str; 7] = [
    "/NewMqttPermissions/properties",
    "/NewSubscriptionExtension/properties",
    "/NewSubscriptionFilter/properties",
    "/Site/properties/plugins/additionalProperties/properties/file",
    "/Site/properties/plugins/additionalProperties/properties/world",
    "/StreamSettings/properties",
    "/TopicSettings/properties",
];

#[test]
#[cfg_attr(not(debug_assertions), ignore = "release builds drop the descriptions of routes")]
fn openapi_document_is_up_to_date() {
    check_file("docs/openapi.json", regenerate);
}

fn regenerate(text: &str) -> String {
    let mut types = TypeSchemas::new();
    let paths = generate_paths(&mut |contract, source: &SchemaSource| to_portable(types.build(&contract, source)));
    let mut schemas = types.into_named();
    for (name, schema) in spec_schemas::schemas() {
        assert!(schemas.insert(name.clone(), schema).is_none(), "two types have the schema name {name}");
    }
    check_foreign_schemas_are_kept(&serde_json::from_str(text).unwrap(), &schemas);

    let mut text = text.to_owned();
    set_entries(&mut text, &["info"], [("version", json!(env!("CARGO_PKG_VERSION")))]);
    set_entries(&mut text, &["paths"], paths.clone());
    set_entries(&mut text, &["components", "schemas"], schemas);
    set_ids_and_security(&mut text);
    rewrite_unportable_schemas(&mut text);

    let document: Value = serde_json::from_str(&text).unwrap();
    for (path, item) in &paths {
        check_path_parameters(&document, path, item);
    }
    let used = used_components(&document, vec![&document["paths"]]);
    for kind in ["parameters", "responses", "schemas"] {
        retain_entries(&mut text, &["components", kind], |name| used.contains(&*format!("/components/{kind}/{name}")));
    }
    check_site_file_schemas(&serde_json::from_str(&text).unwrap());
    text
}

fn generate_paths(build: &mut SchemaBuilder<'_>) -> Map<String, Value> {
    let mut paths = Map::new();
    for DeclaredPath { path, methods, description } in declared_paths() {
        let RouteDescription { parameters, operations } = description;
        if operations.is_empty() {
            assert!(
                !path.starts_with("/tidegate/v1/"),
                "declare {path} with `HttpRoute::new`, and describe its methods"
            );
            continue;
        }
        let mut item = json!({});
        if !parameters.is_empty() {
            item["parameters"] = parameters.iter().map(|describe| describe().render(build)).collect();
        }
        for (method, describe) in operations {
            item[method.to_ascii_lowercase()] = describe().render(build);
        }
        for (method, access) in methods {
            let operation = &mut item[method.to_ascii_lowercase()];
            operation["operationId"] = operation_id(method, &path).into();
            operation["security"] = access.to_openapi();
        }
        paths.insert(path, item);
    }
    paths
}

/// Builds an `operationId` such as `getRulesByName` from the method and the path, so that it is as stable as the path.
fn operation_id(method: &str, path: &str) -> String {
    let path = path.strip_prefix("/tidegate/v1").unwrap_or(path).replace('{', "by/");
    let mut id = method.to_ascii_lowercase();
    for word in path.split(|char: char| !char.is_ascii_alphanumeric()).filter(|word| !word.is_empty()) {
        id += &word[..1].to_ascii_uppercase();
        id += &word[1..];
    }
    id
}

/// Gives the operations that are described by hand their ids, and the access that their routes declare.
fn set_ids_and_security(text: &mut String) {
    let document: Value = serde_json::from_str(text).unwrap();
    let mut set_field = |path: &str, method: &str, name: &str, value: Value| {
        if document["paths"][path][method][name] != value {
            set_entries(text, &["paths", path, method], [(name, value)]);
        }
    };
    for (path, item) in document["paths"].as_object().unwrap() {
        for method in item.as_object().unwrap().keys().filter(|name| *name != "parameters") {
            set_field(path, method, "operationId", operation_id(method, path).into());
        }
    }
    let declared = declared_paths();
    for DeclaredPath { path, methods, .. } in declared.filter(|route| document["paths"].get(&route.path).is_some()) {
        for (method, access) in methods {
            set_field(&path, &method.to_ascii_lowercase(), "security", access.to_openapi());
        }
    }
}

/// Applies `to_portable` to the named schemas. Only changed ones are written, so hand-written ones keep their layout.
fn rewrite_unportable_schemas(text: &mut String) {
    let document: Value = serde_json::from_str(text).unwrap();
    let schemas = &document["components"]["schemas"];
    let portable = schemas.as_object().unwrap().iter().map(|(name, schema)| (name, to_portable(schema.clone())));
    set_entries(text, &["components", "schemas"], portable.filter(|(name, schema)| schemas[*name] != *schema));
}

/// Returns the JSON pointers of the components that the `pending` values refer to, directly or through others.
fn used_components<'d>(document: &'d Value, mut pending: Vec<&'d Value>) -> BTreeSet<&'d str> {
    let mut used = BTreeSet::new();
    while let Some(value) = pending.pop() {
        if let Some(pointer) = reference_pointer(value)
            && used.insert(pointer)
        {
            pending.push(resolve(document, value));
        }
        match value {
            Value::Array(elements) => pending.extend(elements),
            Value::Object(fields) => pending.extend(fields.values()),
            _ => {}
        }
    }
    used
}

fn reference_pointer(value: &Value) -> Option<&str> {
    value["$ref"].as_str()?.strip_prefix('#')
}

/// Returns the target of a reference. Any other value is returned unchanged.
pub(super) fn resolve<'d>(document: &'d Value, value: &'d Value) -> &'d Value {
    let Some(pointer) = reference_pointer(value) else { return value };
    document.pointer(pointer).unwrap_or_else(|| panic!("{pointer} does not resolve"))
}

fn check_foreign_schemas_are_kept(document: &Value, generated: &Map<String, Value>) {
    let paths = document["paths"].as_object().unwrap();
    let foreign = paths.iter().filter(|(path, _)| !path.starts_with("/tidegate/v1/")).map(|(_, item)| item);
    let used = used_components(document, foreign.collect());
    for name in generated.keys().filter(|name| !SHARED_SCHEMAS.contains(&name.as_str())) {
        assert!(!used.contains(&*format!("/components/schemas/{name}")), "another API has a schema called {name}");
    }
}

fn check_path_parameters(document: &Value, path: &str, item: &Value) {
    let placeholders = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let parameters = item["parameters"].as_array().into_iter().flatten().map(|parameter| resolve(document, parameter));
    let described = parameters.filter(|parameter| parameter["in"] == "path");
    let described: Vec<_> = described.map(|parameter| parameter["name"].as_str().unwrap()).collect();
    assert_eq!(described, placeholders.collect::<Vec<_>>(), "the parameters of {path}");
}

fn check_site_file_schemas(document: &Value) {
    for pointer in SITE_FILE_SCHEMAS {
        assert!(document["components"]["schemas"].pointer(pointer).is_some(), "the site file's schema needs {pointer}");
    }
}

/// The paths of all features.
pub(super) fn declared_paths() -> impl Iterator<Item = DeclaredPath> {
    FEATURES.iter().flat_map(|feature| feature.routes().http).flat_map(|group| group.paths)
}
