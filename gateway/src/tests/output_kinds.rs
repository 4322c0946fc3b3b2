//! Checks the schemas of all kinds of output.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use tidegate_base::spec;
use tidegate_engine::output::kinds::OutputKinds;

use crate::features::FEATURES;

fn assert_documented(path: &str, schema: &Value) {
    assert!(schema["description"].is_string(), "{path} has no doc comment");
    for name in spec::field_names(schema) {
        assert_documented(&format!("{path}.{name}"), &schema["properties"][name]);
    }
}

#[test]
fn schemas_document_each_field_and_offer_only_usable_formats() {
    for schema in FEATURES.output_kinds().schemas() {
        let title = &schema["title"];
        assert_documented(&title.to_string(), &schema);
        if title == "Home Assistant" {
            continue;
        }
        assert_eq!(schema["required"], json!(["uri"]), "{title}");
        let fields = &schema["properties"];
        assert!(fields["contentType"].is_object(), "{title}");
        assert_eq!(fields["gatewayId"].is_object(), title == "HTTP", "{title}");
        assert_eq!(fields["format"]["enum"].to_string().contains("influx"), title == "HTTP", "{title}");
    }
}

/// The reader of site files knows only the engine's kinds when it decides where a secret variable may stand.
#[test]
fn the_kinds_of_features_have_no_secrets_of_their_own() {
    let secrets = |kinds: OutputKinds| {
        let mut names = BTreeSet::new();
        for schema in kinds.schemas() {
            let fields = schema["properties"].as_object().into_iter().flatten();
            names.extend(
                fields.filter(|(_, field)| field.to_string().contains("writeOnly")).map(|(name, _)| name.clone()),
            );
        }
        names
    };
    assert_eq!(secrets(FEATURES.output_kinds()), secrets(OutputKinds::new([])));
}
