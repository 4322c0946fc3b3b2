//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State};
use tidegate::plugin::source_state;

use crate::Sampling;

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

thread_local! {
    static FILTER: RefCell<Option<Sampling>> = const { RefCell::new(None) };
}

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = Sampling::parse(&settings)?;
        let interest = Interest {
            meta: MetaFields::SOURCE | MetaFields::API,
            body: BodyForm::None,
            pointers: Vec::new(),
            state: State::None,
        };
        if filter.keeps_state() {
            source_state::enable();
        }
        FILTER.set(Some(filter));
        Ok(interest)
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        FILTER.with_borrow(|filter| {
            let filter = filter.as_ref().expect("invariant: the host configures before it evaluates");
            let passes = |message: &Message| {
                let api = message.meta.api.as_deref();
                if kit::is_alarm(api) {
                    return Ok(true);
                }
                let source = source(message);
                // A share selects devices, and so applies to their states too.
                if !filter.keeps_state() {
                    return Ok(filter.passes(&mut None, source));
                }
                if kit::is_states(api) {
                    return Ok(true);
                }
                Ok(kit::update_state(&source_state::get(), source_state::set, |left| filter.passes(left, source)))
            };
            batch.iter().map(passes).collect()
        })
    }
}

fn source(message: &Message) -> &str {
    message.meta.source.as_deref().unwrap_or_default()
}

export!(Component);
