//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State, Value};
use tidegate::plugin::source_state;

use crate::{Geofence, Position};

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

thread_local! {
    static FILTER: RefCell<Option<Geofence>> = const { RefCell::new(None) };
}

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = Geofence::parse(&settings)?;
        let interest = Interest {
            meta: MetaFields::API,
            body: BodyForm::None,
            pointers: filter.pointers().into(),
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
                if kit::is_states(api) {
                    return Ok(true);
                }
                if !filter.keeps_state() {
                    return Ok(filter.passes(&mut None, api, position(message)));
                }
                Ok(kit::update_state(&source_state::get(), source_state::set, |side| {
                    filter.passes(side, api, position(message))
                }))
            };
            batch.iter().map(passes).collect()
        })
    }
}

/// Returns the position if the message has both a numeric latitude and a numeric longitude.
fn position(message: &Message) -> Option<Position> {
    match message.values.as_deref() {
        Some(&[Value::Number(lat), Value::Number(lng)]) => Some(Position { lat, lng }),
        _ => None,
    }
}

export!(Component);
