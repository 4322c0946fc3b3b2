//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::sync::OnceLock;

use exports::tidegate::plugin::filtering::{Body, BodyForm, Guest, Interest, Message, MetaFields, State};
use kit::MessageParts;
use tidegate::plugin::{keys, source_access, source_details};

use crate::Dedup;

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

static FILTER: OnceLock<Dedup> = OnceLock::new();

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = Dedup::parse(&settings)?;
        let body = if filter.reads_body() { BodyForm::Text } else { BodyForm::None };
        FILTER.set(filter).map_err(|_| "configured twice".to_owned())?;
        keys::enable();
        let meta = MetaFields::API | MetaFields::SOURCE | MetaFields::TYPE | MetaFields::TIME;
        Ok(Interest { meta, body, pointers: Vec::new(), state: State::None })
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        let filter = FILTER.get().expect("invariant: the host configures before it evaluates");
        batch.iter().map(|message| Ok(is_first(filter, message))).collect()
    }
}

fn is_first(filter: &Dedup, message: &Message) -> bool {
    // A state message has the source and the time of the measurement that came with it, and each change of an alarm has
    // those of the alarm's beginning.
    let api = message.meta.api.as_deref();
    if kit::is_states(api) || kit::is_alarm(api) {
        return true;
    }
    let parts = MessageParts {
        source: message.meta.source.as_deref().unwrap_or_default(),
        kind: message.meta.type_.as_deref(),
        time: message.meta.time.as_deref(),
        body: if let Body::Text(text) = &message.body { text } else { "" },
        external_id: source_access::external_id,
        name: source_access::name,
        area: source_details::area,
    };
    let Some(key) = filter.key(&parts) else { return true };
    let is_first = keys::get(&key).is_none();
    if is_first {
        keys::set(&key, &[], Some(filter.seconds));
    }
    is_first
}

export!(Component);
