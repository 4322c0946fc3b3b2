//! Statistics of a series that can be merged, so that a long query reads summaries instead of readings.
//!
//! ```text
//! statistics = count first-time duration edge edge min max sum sum-error resets resets-error
//! edge       = float [float]                       the first or last number; after a 0, the nearest one that is not 0
//! float      = decimals:u8 digits | 255 bits       the bits of the f64 in reverse order, as a varint
//! course     = (max-interval * 2 + has-fall) area area-error
//! ```
//!
//! The course is stored apart from the statistics, because older chunks lack it.

use std::cmp::{max_by, min_by};

use super::decimal::{MAX_DECIMALS, PlainDecimal};
use super::row::MAX_CELLS;
use super::wire::{self, ChunkError, WireReader, ensure};

/// A fall below this share of the previous reading is added to `resets`. The ratio is part of the format.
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
    /// `None` if some of the readings are from a chunk that does not record it.
    pub course: Option<Course>,
    /// The oldest and the newest number other than 0. Both are 0 if there is none.
    first_nonzero: f64,
    last_nonzero: f64,
    sum: CompensatedSum,
    /// The sum of the readings that were followed by a large fall.
    resets: CompensatedSum,
}

/// How a series gets from its first reading to its last.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Course {
    /// The sum of each number times the milliseconds until the next reading.
    pub area: CompensatedSum,
    /// The longest time between two readings.
    pub max_interval_ms: i64,
    has_fall: bool,
}

impl Course {
    fn followed_by(mut self, last: Point, next: Point, later: Self) -> Self {
        let interval_ms = next.time_ms.saturating_sub(last.time_ms);
        self.area.add_product(last.number, interval_ms);
        self.area.merge(later.area);
        self.max_interval_ms = self.max_interval_ms.max(interval_ms).max(later.max_interval_ms);
        self.has_fall |= later.has_fall || next.number < last.number;
        self
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        wire::write_unsigned(self.max_interval_ms.cast_unsigned() << 1 | u64::from(self.has_fall), out);
        write_float(self.area.rounded, out);
        write_float(self.area.error, out);
    }

    pub(super) fn read(reader: &mut WireReader<'_>) -> Result<Self, ChunkError> {
        let bits = reader.unsigned()?;
        let area = CompensatedSum { rounded: read_float(reader)?, error: read_float(reader)? };
        Ok(Self { area, max_interval_ms: (bits >> 1).cast_signed(), has_fall: bits & 1 == 1 })
    }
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
            course: Some(Course { area: CompensatedSum::new(0.0), max_interval_ms: 0, has_fall: false }),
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
        if later.last_nonzero != 0.0 {
            self.last_nonzero = later.last_nonzero;
        }
        self.course = self.course.zip(later.course).map(|(own, next)| own.followed_by(self.last, later.first, next));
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

    /// Whether the readings are above 0, and never fall.
    ///
    /// Without a course, this overlooks falls of up to 10 % that stay between the first reading and the last. They do
    /// not change what a counter has counted.
    #[must_use]
    pub fn rises_steadily(&self) -> bool {
        let has_fall = self.course.is_some_and(|course| course.has_fall) || self.resets.total() != 0.0;
        !has_fall && self.min > 0.0 && self.min == self.first.number && self.max == self.last.number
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
            course: None,
            first_nonzero,
            last_nonzero,
            min: read_float(reader)?,
            max: read_float(reader)?,
            sum: CompensatedSum { rounded: read_float(reader)?, error: read_float(reader)? },
            resets: CompensatedSum { rounded: read_float(reader)?, error: read_float(reader)? },
        })
    }
}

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

    /// Includes a number that has held for some time.
    pub fn add_product(&mut self, number: f64, duration_ms: i64) {
        // Infinite terms with opposite signs would give NaN.
        self.add((number * duration_ms as f64).clamp(f64::MIN, f64::MAX));
    }

    /// Includes another sum.
    pub fn merge(&mut self, other: Self) {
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
