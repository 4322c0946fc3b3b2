//! Runs the driver against simulated units, with a simulated clock.
#![allow(clippy::unwrap_used, reason = "tests")]

mod codes;
mod maps;
mod quality;
mod requests;
mod split_counters;
mod triggers;
mod values;
mod writes;

use modbus::Modbus;
use modbus_client::Table;
use modbus_client::testing::Bench;
use serde_json::{Value, json};

/// Settings with `options`, and with `map` for unit 1, which is the device `meter` and is polled every second.
fn settings(map: impl Into<Value>, mut options: Value) -> String {
    options["maps"] = json!({"m": map.into()});
    options["units"] = json!([{"id": 1, "device": "meter", "map": "m", "seconds": 1}]);
    options.to_string()
}

/// Fills in the name `x`, the table `holding` and the address 0.
fn register(mut fields: Value) -> Value {
    for (field, default) in [("name", "x"), ("table", "holding"), ("address", "0")] {
        fields.as_object_mut().unwrap().entry(field).or_insert(default.into());
    }
    fields
}

/// A unit with one register in its map, and `words` in its holding registers.
fn single(fields: &Value, words: &[u16]) -> Bench<Modbus> {
    let mut bench = Bench::new(&settings([register(fields.clone())], json!({})));
    bench.set(1, Table::Holding, 0, words);
    bench
}

/// A map with a `u16` named `rADDRESS` at each address.
fn words_at(addresses: impl IntoIterator<Item = usize>) -> String {
    let rows: String = addresses.into_iter().map(|address| format!("r{address},holding,{address},u16\n")).collect();
    format!("name,table,address,type,scaleRegister,writable\n{rows}")
}

/// Runs for a second, and returns the values of the last poll. Only that second's requests remain.
fn poll(bench: &mut Bench<Modbus>) -> Value {
    bench.requests.clear();
    bench.polls.clear();
    bench.run(1000);
    let mut values = bench.polls.pop().unwrap().1;
    assert_eq!(values.as_object_mut().unwrap().remove("online"), Some(json!(true)));
    values
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}
