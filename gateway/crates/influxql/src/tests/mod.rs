//! Whole queries on a storage in memory. `tests/peers/influxdb/comparison.rs` compares many more with InfluxDB.

mod formats;
mod limits;
mod memory;
mod policies;
mod properties;
mod results;

use self::memory::MemoryStorage;
use crate::value::Value;
use crate::{Epoch, QueryOptions, execute, parse};

const SECOND: i64 = 1_000_000_000;

/// `m` has the fields `f`, `i` and `s`, and the tag `h`.
fn sample() -> MemoryStorage {
    let mut storage = MemoryStorage::new(2);
    for (host, second, float, integer) in [("a", 10, 1.5, 1), ("a", 20, 4.0, 7), ("a", 50, 2.0, 7), ("b", 35, 3.0, -4)]
    {
        storage.insert("m", &[("h", host)], second * SECOND, "f", Value::Float(float));
        storage.insert("m", &[("h", host)], second * SECOND, "i", Value::Integer(integer));
    }
    storage.insert("m", &[("h", "a")], 10 * SECOND, "s", Value::text("<\"é\", [x]"));
    storage
}

/// Times are in seconds, and `now()` is 59.
fn options() -> QueryOptions {
    let epoch = Epoch::from_parameter("s");
    QueryOptions { database: "d".to_owned(), now: 59 * SECOND, epoch, ..QueryOptions::default() }
}

fn response(storage: &MemoryStorage, options: &QueryOptions, text: &str) -> String {
    let mut body = Vec::new();
    execute(&parse(text, None).expect(text), options, storage, &mut body).expect("a vector takes everything");
    String::from_utf8(body).expect("UTF-8")
}

/// The error of a statement, or the values of its series as JSON.
fn outcome_with(storage: &MemoryStorage, options: &QueryOptions, text: &str) -> String {
    if let Err(error) = parse(text, None) {
        return error.0;
    }
    let body: serde_json::Value = serde_json::from_str(&response(storage, options, text)).expect("JSON");
    let result = &body["results"][0];
    match result["error"].as_str() {
        Some(error) => error.to_owned(),
        None => result["series"].as_array().into_iter().flatten().map(|series| series["values"].to_string()).collect(),
    }
}

fn outcome(storage: &MemoryStorage, text: &str) -> String {
    outcome_with(storage, &options(), text)
}

#[track_caller]
fn assert_error(storage: &MemoryStorage, text: &str, reason: &str) {
    let outcome = outcome(storage, text);
    assert!(outcome.contains(reason), "{text:.200}: {outcome:.200}");
}
