//! Limits the time and memory of templates. One that reached a limit of the sandbox would hold the whole message.
//!
//! The engine charges a unit of fuel for an instruction or for 64 bytes, so fuel also bounds memory. But it shares
//! values and repeats lists lazily, so a few instructions can build one that is too large to compare, or too deep to
//! drop. Therefore a template pays for the whole size of a value each time that it uses it.

use std::collections::BTreeMap;

use minijinja::value::{Tuple, ValueKind};
use minijinja::{Error, ErrorKind, State, Value};

use super::fields::Json;
use super::trace;

/// For brackets in a template, and for the values that it builds.
pub(super) const MAX_DEPTH: usize = 16;

/// Pays for work before it is done.
pub(super) fn charge(state: &State<'_, '_>, fuel: usize) -> Result<(), Error> {
    state.consume_fuel(fuel as u64)?;
    let (used, _) = state.fuel_levels().unwrap_or_default();
    trace::with(|trace| trace.fuel_used = used);
    Ok(())
}

/// Pays for a value, and returns a copy in which nothing is lazy.
pub(super) fn weigh(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    weigh_at(state, value, 0)
}

fn weigh_at(state: &State<'_, '_>, value: &Value, depth: usize) -> Result<Value, Error> {
    if depth > MAX_DEPTH {
        return Err(Error::from(ErrorKind::OutOfFuel));
    }
    if let Some(json) = value.downcast_object_ref::<Json>() {
        charge(state, 1 + json.weight as usize / 4)?;
        return Ok(value.clone());
    }
    charge(state, 1 + value.as_str().map_or(0, str::len) / 64)?;
    match value.kind() {
        ValueKind::Seq | ValueKind::Iterable => {
            let mut items = Vec::new();
            for item in value.try_iter()?.checked() {
                items.push(weigh_at(state, &item?, depth + 1)?);
            }
            Ok(if value.is_tuple() { Value::from(Tuple::from(items)) } else { Value::from(items) })
        }
        ValueKind::Map if !value.is_kwargs() => {
            let mut entries = BTreeMap::new();
            for key in value.try_iter()? {
                let item = weigh_at(state, &value.get_item(&key)?, depth + 1)?;
                entries.insert(weigh_at(state, &key, depth + 1)?, item);
            }
            Ok(Value::from_object(entries))
        }
        _ => Ok(value.clone()),
    }
}
