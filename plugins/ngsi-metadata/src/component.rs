//! WebAssembly bindings that export the plugin for the `metadata` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::sync::OnceLock;

use exports::tidegate::plugin::describing::{Body, BodyForm, Entry, Guest, Interest, Notification};

use crate::Metadata;

wit_bindgen::generate!({ path: "../../wit", world: "metadata" });

static METADATA: OnceLock<Metadata> = OnceLock::new();

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let metadata = Metadata::parse(&settings)?;
        let body = if metadata.reads_body() { BodyForm::Text } else { BodyForm::None };
        METADATA.set(metadata).map_err(|_| "configured twice".to_owned())?;
        Ok(Interest { body })
    }

    fn describe(batch: Vec<Notification>) -> Vec<Result<Vec<Entry>, String>> {
        let metadata = METADATA.get().expect("invariant: the host configures before it asks");
        let describe = |Notification { body, proposed }| {
            let proposed = proposed.into_iter().map(|Entry { name, value }| (name, value)).collect();
            let text = if let Body::Text(text) = &body { text } else { "" };
            let entries = metadata.describe(proposed, text)?;
            Ok(entries.into_iter().map(|(name, value)| Entry { name, value }).collect())
        };
        batch.into_iter().map(describe).collect()
    }
}

export!(Component);
