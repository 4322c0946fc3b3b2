//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State};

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
            state: if filter.keeps_state() { State::PerSource } else { State::None },
        };
        FILTER.set(Some(filter));
        Ok(interest)
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        FILTER.with_borrow_mut(|filter| {
            let filter = filter.as_mut().expect("invariant: the host configures before it evaluates");
            // A share selects devices, and so applies to their states too.
            let counts_messages = filter.keeps_state();
            let passes = |message: &Message| {
                Ok((counts_messages && kit::is_states(message.meta.api.as_deref())) || filter.passes(source(message)))
            };
            batch.iter().map(passes).collect()
        })
    }
}

fn source(message: &Message) -> &str {
    message.meta.source.as_deref().unwrap_or_default()
}

export!(Component);
