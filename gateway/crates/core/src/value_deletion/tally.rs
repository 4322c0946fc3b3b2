//! Counts what a deletion has found, and keeps a few examples.

use serde_json::Number;
use tidegate_base::reading::DiscreteValue;
use tidegate_store::chunk::Position;

use crate::current_values::ValueData;

const MAX_EXAMPLES: usize = 10;
/// Whole numbers below this are exact as floats.
const MAX_EXACT_INTEGER: f64 = (1u64 << f64::MANTISSA_DIGITS) as f64;

/// A reading or a change that is deleted.
#[derive(Clone, Debug)]
pub struct DeletedReading {
    /// Its time and id.
    pub position: Position,
    /// The number or the state.
    pub data: ValueData,
    /// Empty if it has none.
    pub unit: String,
}

/// What a deletion has deleted so far, or a preview has found.
#[derive(Clone, Debug, Default)]
pub struct DeletionTally {
    /// The numbers.
    pub readings: u64,
    /// The changes of on/off and text.
    pub changes: u64,
    /// The chunks that may have selected readings, but cannot be read.
    pub damaged_chunks: u64,
    /// The time of the newest reading or change.
    pub last_ms: Option<i64>,
    /// Sorted by position.
    oldest: Vec<DeletedReading>,
    lowest: Option<(f64, DeletedReading)>,
    highest: Option<(f64, DeletedReading)>,
}

impl DeletionTally {
    /// The oldest readings, and the lowest and the highest, because a wrong one is usually among those. Oldest first.
    pub fn examples(&self) -> Vec<&DeletedReading> {
        let extremes = [&self.lowest, &self.highest].into_iter().flatten().map(|(_, reading)| reading);
        let mut examples: Vec<&DeletedReading> = Vec::new();
        for reading in extremes.chain(&self.oldest) {
            if examples.len() < MAX_EXAMPLES && examples.iter().all(|other| other.position != reading.position) {
                examples.push(reading);
            }
        }
        examples.sort_by_key(|reading| reading.position);
        examples
    }

    pub(super) fn add_number(&mut self, position: Position, number: f64, unit: &str) {
        let reading = || DeletedReading { position, data: number_data(number), unit: unit.to_owned() };
        self.readings += 1;
        if self.lowest.as_ref().is_none_or(|(lowest, _)| number < *lowest) {
            self.lowest = Some((number, reading()));
        }
        if self.highest.as_ref().is_none_or(|(highest, _)| number > *highest) {
            self.highest = Some((number, reading()));
        }
        self.note(position, reading);
    }

    pub(super) fn add_change(&mut self, position: Position, value: DiscreteValue) {
        self.changes += 1;
        self.note(position, || DeletedReading { position, data: ValueData::Discrete(value), unit: String::new() });
    }

    fn note(&mut self, position: Position, reading: impl FnOnce() -> DeletedReading) {
        self.last_ms = self.last_ms.max(Some(position.time_ms));
        let index = self.oldest.partition_point(|other| other.position <= position);
        if index < MAX_EXAMPLES {
            self.oldest.insert(index, reading());
            self.oldest.truncate(MAX_EXAMPLES);
        }
    }
}

fn number_data(number: f64) -> ValueData {
    if number.fract() == 0.0 && number.abs() < MAX_EXACT_INTEGER {
        return ValueData::Number(Number::from(number as i64));
    }
    ValueData::Number(Number::from_f64(number).expect("invariant: readings are finite"))
}
