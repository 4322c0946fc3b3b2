//! The schemas of request and response types.

use schemars::SchemaGenerator;
use schemars::generate::{Contract, SchemaSettings};
use serde_json::{Map, Value};
use tidegate_base::spec;
use tidegate_server::http::openapi::SchemaSource;

/// Builds schemas, and collects the named ones.
pub(super) struct TypeSchemas {
    requests: SchemaGenerator,
    responses: SchemaGenerator,
}

impl TypeSchemas {
    pub(super) fn new() -> Self {
        let mut settings = SchemaSettings::draft2020_12();
        settings.definitions_path = "/components/schemas".into();
        Self {
            requests: settings.clone().for_deserialize().into_generator(),
            responses: settings.for_serialize().into_generator(),
        }
    }

    pub(super) fn build(&mut self, contract: &Contract, source: &SchemaSource) -> Value {
        let generator = if contract.is_serialize() { &mut self.responses } else { &mut self.requests };
        simplify(source.build(generator), contract)
    }

    /// Returns the entries for `components.schemas`.
    pub(super) fn into_named(mut self) -> Map<String, Value> {
        let requests = take_definitions(&mut self.requests);
        let mut named = Map::new();
        for (name, schema) in take_definitions(&mut self.responses) {
            assert!(
                requests.get(&name).is_none_or(|request| *request == schema),
                "{name} has different schemas in a request and a response; use two names, or `#[schemars(inline)]`"
            );
            named.insert(name, simplify(schema, &Contract::Serialize));
        }
        for (name, schema) in requests {
            named.insert(name, simplify(schema, &Contract::Deserialize));
        }
        named
    }
}

fn take_definitions(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let definitions = generator.take_definitions(false);
    for name in definitions.keys() {
        // This is how schemars renames the second type of a name.
        assert!(!definitions.contains_key(&format!("{name}2")), "two types have the schema name {name}");
    }
    definitions
}

fn simplify(mut schema: Value, contract: &Contract) -> Value {
    spec::transform(&mut schema, |keywords| {
        if contract.is_serialize() {
            adapt_response_fields(keywords);
        }
        spec::remove_messages(keywords);
        remove_number_format(keywords);
        merge_variants(keywords);
        if let Some(Value::String(description)) = keywords.get_mut("description") {
            let paragraphs: Vec<_> = description.split("\n\n").map(|lines| lines.replace('\n', " ")).collect();
            *description = paragraphs.join("\n\n");
        }
    });
    schema
}

/// A field that a response may leave out is not also null, unless it has `"x-nullable" = true`. A field that is always
/// there has a default only so that the command line can read older responses.
fn adapt_response_fields(keywords: &mut Map<String, Value>) {
    // schemars adds this for `skip_deserializing`, which only means that the command line does not read the field.
    keywords.remove("readOnly");
    let required = keywords.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
    for (name, field) in keywords.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
        let Value::Object(field) = field else { continue };
        if required.iter().any(|required| required == name) {
            field.remove("default");
        } else if !field.contains_key("x-nullable") {
            spec::remove_null(field);
        }
    }
}

/// The format of a number is the name of a Rust type.
fn remove_number_format(keywords: &mut Map<String, Value>) {
    let Some(Value::String(format)) = keywords.get("format") else { return };
    if ["int", "uint", "float", "double"].contains(&format.trim_end_matches(char::is_numeric)) {
        keywords.remove("format");
    }
}

/// Turns an enum with a schema for each variant into a list of names. The variants' descriptions follow the enum's.
fn merge_variants(keywords: &mut Map<String, Value>) {
    let Some(Value::Array(variants)) = keywords.get("oneOf") else { return };
    let description = keywords.get("description").and_then(Value::as_str);
    let mut sentences: Vec<_> = description.map(str::to_owned).into_iter().collect();
    let mut names = Vec::new();
    for variant in variants {
        let (Some(name), Some(description)) = (variant["const"].as_str(), variant["description"].as_str()) else {
            return;
        };
        sentences.push(format!("`{name}`: {description}"));
        names.push(name.to_owned());
    }
    keywords.remove("oneOf");
    keywords.insert("type".to_owned(), "string".into());
    keywords.insert("enum".to_owned(), names.into());
    keywords.insert("description".to_owned(), sentences.join(" ").into());
}
