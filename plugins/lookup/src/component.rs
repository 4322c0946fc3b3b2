//! WebAssembly bindings that export the plugin for the `transform` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::sync::OnceLock;

use exports::tidegate::plugin::transforming::{Body, BodyForm, Guest, Interest, Message, MetaFields, NewBody, State};
use kit::MessageParts;
use tidegate::plugin::{source_access, source_details, tables};

use crate::Lookup;

wit_bindgen::generate!({ path: "../../wit", world: "transform" });

static TRANSFORM: OnceLock<Lookup> = OnceLock::new();

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        TRANSFORM.set(Lookup::parse(&settings)?).map_err(|_| "configured twice".to_owned())?;
        let meta = MetaFields::SOURCE | MetaFields::TYPE | MetaFields::TIME;
        Ok(Interest { meta, body: BodyForm::Text, state: State::None })
    }

    fn apply(batch: Vec<Message>) -> Vec<Result<NewBody, String>> {
        let transform = TRANSFORM.get().expect("invariant: the host configures before it applies");
        batch.iter().map(|message| add_row(transform, message)).collect()
    }
}

fn add_row(transform: &Lookup, message: &Message) -> Result<NewBody, String> {
    let parts = MessageParts {
        source: message.meta.source.as_deref().unwrap_or_default(),
        kind: message.meta.type_.as_deref(),
        time: message.meta.time.as_deref(),
        body: if let Body::Text(text) = &message.body { text } else { "" },
        external_id: source_access::external_id,
        name: source_access::name,
        area: source_details::area,
    };
    Ok(transform.apply(&parts, tables::lookup)?.map_or(NewBody::Unchanged, NewBody::Text))
}

export!(Component);
