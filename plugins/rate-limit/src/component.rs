//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State};
use tidegate::plugin::source_state;

use crate::RateLimit;

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

thread_local! {
    static FILTER: RefCell<Option<RateLimit>> = const { RefCell::new(None) };
}

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = RateLimit::parse(&settings)?;
        let interest = Interest {
            meta: MetaFields::TIME | MetaFields::API,
            body: BodyForm::None,
            pointers: Vec::new(),
            state: State::None,
        };
        source_state::enable();
        FILTER.set(Some(filter));
        Ok(interest)
    }

    fn evaluate(batch: Vec<Message>) -> Vec<Result<bool, String>> {
        FILTER.with_borrow(|filter| {
            let filter = filter.as_ref().expect("invariant: the host configures before it evaluates");
            let passes = |message: &Message| {
                Ok(filter.exempts(message.meta.api.as_deref())
                    || kit::update_state(&source_state::get(), source_state::set, |state| {
                        filter.passes(state, message.meta.time.as_deref())
                    }))
            };
            batch.iter().map(passes).collect()
        })
    }
}

export!(Component);
