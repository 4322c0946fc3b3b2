//! Which readings the gateway has acknowledged, and which of them each receiver has got.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::Value;

#[derive(Clone)]
pub(super) struct Reading {
    pub(super) device: &'static str,
    pub(super) values: Value,
}

impl Reading {
    /// Whether it passes the guide's `threshold` filter.
    pub(super) fn is_hot(&self) -> bool {
        self.values["temperature"].as_f64().is_some_and(|degrees| degrees > 30.0)
    }

    /// Whether it passes the guide's `low-battery` filter.
    pub(super) fn has_low_battery(&self) -> bool {
        self.values["battery"].as_f64().is_some_and(|percent| percent < 20.0)
    }
}

/// A sensor adds a unique value `serial` to each reading, by which the reading is recognized in any format.
#[derive(Default)]
pub(crate) struct Ledger {
    next_serial: AtomicU64,
    readings: Mutex<BTreeMap<u64, Reading>>,
    /// By `DEVICE/VALUE`.
    current_values: Mutex<BTreeMap<String, Value>>,
}

impl Ledger {
    pub(super) fn allocate_serial(&self) -> u64 {
        self.next_serial.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn next_serial(&self) -> u64 {
        self.next_serial.load(Ordering::Relaxed)
    }

    /// Call this once the gateway has acknowledged the values.
    pub(super) fn record(&self, device: &'static str, values: Value) {
        for (name, value) in values.as_object().unwrap() {
            self.current_values.lock().insert(format!("{device}/{name}"), value.clone());
        }
        if let Some(serial) = serial_in(&values) {
            self.readings.lock().insert(serial, Reading { device, values });
        }
    }

    pub(super) fn readings_from(&self, first_serial: u64) -> BTreeMap<u64, Reading> {
        self.readings.lock().range(first_serial..).map(|(serial, reading)| (*serial, reading.clone())).collect()
    }

    pub(super) fn current_values(&self) -> BTreeMap<String, Value> {
        self.current_values.lock().clone()
    }

    /// The current value of `DEVICE/VALUE`.
    pub(super) fn number(&self, address: &str) -> f64 {
        as_number(&self.current_values.lock()[address]).unwrap()
    }
}

/// Whether a receiver has asked for a reading.
pub(super) type Selection = fn(&Reading) -> bool;

/// The readings that one receiver has got. Clones share them.
#[derive(Clone)]
pub(crate) struct Inbox {
    pub(super) receiver: String,
    pub(super) selection: Selection,
    serials: Arc<Mutex<BTreeSet<u64>>>,
}

impl Inbox {
    pub(super) fn new(receiver: &str, selection: Selection) -> Self {
        Self { receiver: receiver.to_owned(), selection, serials: Arc::default() }
    }

    pub(super) fn receive(&self, message: &Value) {
        if let Some(serial) = serial_in(message) {
            self.serials.lock().insert(serial);
        }
    }

    pub(super) fn contains(&self, serial: u64) -> bool {
        self.serials.lock().contains(&serial)
    }
}

/// Finds the serial number in plain values or in a measurement.
fn serial_in(message: &Value) -> Option<u64> {
    message.as_object()?.iter().find_map(|(name, field)| {
        let number = field.get("value").unwrap_or(field).as_f64().filter(|_| name.ends_with("serial"));
        number.map(|number| number as u64).or_else(|| serial_in(field))
    })
}

/// On and off count as 1 and 0.
pub(super) fn as_number(value: &Value) -> Option<f64> {
    value.as_f64().or(value.as_bool().map(f64::from))
}
