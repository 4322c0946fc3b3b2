//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::sync::OnceLock;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State};

use crate::TypeFilter;

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

static FILTER: OnceLock<TypeFilter> = OnceLock::new();

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = TypeFilter::parse(&settings).map_err(|error| error.to_string())?;
        FILTER.set(filter).map_err(|_| "configured twice".to_owned())?;
        arena::keep();
        let meta = MetaFields::TYPE | MetaFields::API;
        Ok(Interest { meta, body: BodyForm::None, pointers: Vec::new(), state: State::None })
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        let filter = FILTER.get().expect("invariant: the host configures before it evaluates");
        let passes = |Message { meta, .. }: &Message| {
            // Devices give their states no type, and only an output that asks for states gets them.
            let is_states = meta.api.as_deref() == Some("states");
            Ok(is_states || meta.type_.as_deref().is_some_and(|name| filter.matches(name)))
        };
        batch.iter().map(passes).collect()
    }
}

export!(Component);
