//! WebAssembly bindings that export the plugin for the `filter` world.
#![allow(unsafe_code, missing_docs, reason = "generated bindings")]

use std::cell::RefCell;

use exports::tidegate::plugin::filtering::{BodyForm, Guest, Interest, Message, MetaFields, State, Value};
use kit::Reading;
use tidegate::plugin::{body_access, source_state, units};

use crate::Threshold;

wit_bindgen::generate!({ path: "../../wit", world: "filter" });

thread_local! {
    static FILTER: RefCell<Option<Threshold>> = const { RefCell::new(None) };
}

struct Component;

impl Guest for Component {
    fn configure(settings: String) -> Result<Interest, String> {
        let filter = Threshold::parse(&settings, units::convert)?;
        let interest = Interest {
            meta: MetaFields::API,
            body: BodyForm::None,
            pointers: filter.pointers().map(str::to_owned).collect(),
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
            let passes = |(index, message): (u32, &Message)| {
                let api = message.meta.api.as_deref();
                if kit::is_states(api) {
                    return Ok(true);
                }
                let fetch = |pointer: &str| fetch_json(index, pointer);
                let value = number(message).map(|(rounded, unit)| Reading { rounded, unit, fetch: &fetch });
                if !filter.keeps_state() {
                    return filter.passes(&mut None, api, value);
                }
                kit::update_state(&source_state::get(), source_state::set, |state| filter.passes(state, api, value))
            };
            (0..).zip(&batch).map(passes).collect()
        })
    }
}

/// Returns the value at the configured pointer and its unit, if the value is a number.
fn number(message: &Message) -> Option<(f64, &str)> {
    match message.values.as_deref() {
        Some([Value::Number(number), Value::Text(unit)]) => Some((*number, unit.as_str())),
        Some([Value::Number(number), ..]) => Some((*number, "")),
        _ => None,
    }
}

/// Returns the JSON text of the object or array at `pointer` in message `index` of the current batch.
fn fetch_json(index: u32, pointer: &str) -> Option<String> {
    match body_access::get(index, pointer) {
        Value::Json(text) => Some(text),
        _ => None,
    }
}

export!(Component);
