//! Statistics of a series that can be merged, so that a long query reads summaries instead of readings.
//!
//! ```text
//! statistics = count first-time duration edge edge min max sum sum-error resets resets-error
//! edge       = float [float]                       the first or last number; after a 0, the nearest one that is not 0
//! float      = decimals:u8 digits | 255 bits       the bits of the f64 in reverse order, as a varint
//! ```

use std::cmp::{max_by, min_by};

use super::decimal::{MAX_DECIMALS, PlainDecimal};
use super::row::MAX_CELLS;
use super::wire::{self, ChunkError, WireReader, ensure};

/// A counter that falls below this share of its previous reading has been reset.
const RESET_RATIO: f64 = 0.9;
const BINARY_FLOAT: u8 = 255;

/// The time and number of a reading.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Point {
    /// Milliseconds since 1970.
    pub time_ms: i64,
    /// Always finite.
    pub number: f64,
}

/// A summary of one or more consecutive readings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SeriesStatistics {
    /// The number of readings.
    pub count: u64,
    /// The smallest number.
    pub min: f64,
    /// The largest number.
    pub max: f64,
    /// The oldest reading.
    pub first: Point,
    /// The newest reading.
    pub last: Point,
    /// The oldest and the newest number other than 0. Both are 0 if there is none.
    first_nonzero: f64,
    last_nonzero: f64,
    sum: CompensatedSum,
    /// The sum of the readings that were followed by a reset.
    resets: CompensatedSum,
}

impl SeriesStatistics {
    /// The statistics of a single reading.
    #[must_use]
    pub fn new(point: Point) -> Self {
        let number = point.number;
        let sum = CompensatedSum::new(number);
        Self {
            count: 1,
            min: number,
            max: number,
            first: point,
            last: point,
            first_nonzero: number,
            last_nonzero: number,
            sum,
            resets: CompensatedSum::new(0.0),
        }
    }

    /// Adds a reading that follows all others.
    pub fn add(&mut self, later: Point) {
        self.merge(&Self::new(later));
    }

    /// Adds readings that follow all others.
    #[inline]
    pub fn merge(&mut self, later: &Self) {
        self.count += later.count;
        // `f64::min` leaves open whether 0 or -0 wins.
        self.min = min_by(self.min, later.min, f64::total_cmp);
        self.max = max_by(self.max, later.max, f64::total_cmp);
        self.sum.merge(later.sum);
        if is_reset(self.last_nonzero, later.first_nonzero) {
            self.resets.add(self.last_nonzero);
        }
        if self.first_nonzero == 0.0 {
            self.first_nonzero = later.first_nonzero;
        }
        self.last_nonzero = later.counter_after(Some(self.last_nonzero));
        self.resets.merge(later.resets);
        self.last = later.last;
    }

    /// The sum, which is not finite if it overflows.
    #[must_use]
    pub fn sum(&self) -> f64 {
        self.sum.total()
    }

    /// The arithmetic mean, which is not finite if the sum overflows.
    #[must_use]
    pub fn mean(&self) -> f64 {
        let mean = self.sum() / self.count as f64;
        // Rounding could move the mean of equal readings away from them.
        if mean.is_finite() { mean.max(self.min).min(self.max) } else { mean }
    }

    /// Where a counter that stood at `previous` stands after these readings.
    ///
    /// Readings of 0 do not move it, because meters report 0 while they start or sleep. A real reset shows in the next
    /// reading.
    #[must_use]
    pub fn counter_after(&self, previous: Option<f64>) -> f64 {
        if self.last_nonzero == 0.0 { previous.unwrap_or(0.0) } else { self.last_nonzero }
    }

    /// How much a counter has counted since it stood at `previous`, or else since the first of these readings.
    ///
    /// A fall of more than 10 % is a reset: the counter started again at 0. A smaller fall is jitter, which counts as
    /// negative and so cancels out with the next rise. The increases of adjacent periods add up to that of the whole.
    #[must_use]
    pub fn increase(&self, previous: Option<f64>) -> f64 {
        let start = previous.unwrap_or(self.first.number);
        let mut increase = self.resets;
        increase.add(self.counter_after(previous));
        if !is_reset(start, self.first_nonzero) {
            increase.add(-start);
        }
        increase.total()
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        wire::write_unsigned(self.count, out);
        wire::write_signed(self.first.time_ms, out);
        wire::write_signed(self.last.time_ms.wrapping_sub(self.first.time_ms), out);
        write_edge(self.first.number, self.first_nonzero, out);
        write_edge(self.last.number, self.last_nonzero, out);
        write_float(self.min, out);
        write_float(self.max, out);
        for sum in [self.sum, self.resets] {
            write_float(sum.rounded, out);
            write_float(sum.error, out);
        }
    }

    pub(super) fn read(reader: &mut WireReader<'_>) -> Result<Self, ChunkError> {
        let count = reader.count(MAX_CELLS)? as u64;
        let first_ms = reader.signed()?;
        let last_ms = first_ms.wrapping_add(reader.signed()?);
        let (first, first_nonzero) = read_edge(reader)?;
        let (last, last_nonzero) = read_edge(reader)?;
        Ok(Self {
            count,
            first: Point { time_ms: first_ms, number: first },
            last: Point { time_ms: last_ms, number: last },
            first_nonzero,
            last_nonzero,
            min: read_float(reader)?,
            max: read_float(reader)?,
            sum: CompensatedSum { rounded: read_float(reader)?, error: read_float(reader)? },
            resets: CompensatedSum { rounded: read_float(reader)?, error: read_float(reader)? },
        })
    }
}

/// A counter that restarts at 0 is never negative, so a meter that runs backwards below 0 has not been reset.
fn is_reset(previous: f64, next: f64) -> bool {
    next > 0.0 && next < previous * RESET_RATIO
}

/// Neumaier's summation, so that ten times 0.1 is 1. It has twice the precision of an `f64`, so the total does not
/// depend on how the terms were grouped, unless their magnitudes are extremely different.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct CompensatedSum {
    rounded: f64,
    /// The accumulated rounding error.
    error: f64,
}

impl CompensatedSum {
    /// Starts a sum with one term.
    pub fn new(first: f64) -> Self {
        Self { rounded: first, error: 0.0 }
    }

    /// Includes `term`, and keeps what rounding would lose.
    pub fn add(&mut self, term: f64) {
        let (large, small) = if self.rounded.abs() >= term.abs() { (self.rounded, term) } else { (term, self.rounded) };
        self.rounded = large + small;
        // After an overflow the error would be NaN, and the statistics would no longer equal themselves.
        if self.rounded.is_finite() {
            self.error += (large - self.rounded) + small;
        }
    }

    fn merge(&mut self, other: Self) {
        self.add(other.rounded);
        self.error += other.error;
    }

    /// The sum, corrected by the accumulated error.
    pub fn total(self) -> f64 {
        self.rounded + self.error
    }
}

fn write_edge(number: f64, nonzero: f64, out: &mut Vec<u8>) {
    write_float(number, out);
    if number == 0.0 {
        write_float(nonzero, out);
    }
}

fn read_edge(reader: &mut WireReader<'_>) -> Result<(f64, f64), ChunkError> {
    let number = read_float(reader)?;
    let nonzero = if number == 0.0 { read_float(reader)? } else { number };
    Ok((number, nonzero))
}

fn write_float(number: f64, out: &mut Vec<u8>) {
    const MAX_SHORT_DIGITS: u64 = 1 << 48;
    let is_usable = |short: &PlainDecimal| short.digits.unsigned_abs() < MAX_SHORT_DIGITS && short.to_f64() == number;
    if let Some(short) = PlainDecimal::shortest(number, 0).filter(is_usable) {
        out.push(short.decimals);
        wire::write_signed(short.digits, out);
    } else {
        out.push(BINARY_FLOAT);
        // Rounding errors and widened `f32`s end in many zero bits.
        wire::write_unsigned(number.to_bits().reverse_bits(), out);
    }
}

fn read_float(reader: &mut WireReader<'_>) -> Result<f64, ChunkError> {
    let decimals = reader.byte()?;
    if decimals == BINARY_FLOAT {
        return Ok(f64::from_bits(reader.unsigned()?.reverse_bits()));
    }
    ensure(decimals <= MAX_DECIMALS)?;
    Ok(PlainDecimal { digits: reader.signed()?, decimals }.to_f64())
}
