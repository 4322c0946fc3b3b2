//! Compresses the cells at one JSON path.
//!
//! Numbers are multiplied by the column's `10^scale`, so that similar readings become similar integers. Each cell also
//! has a *spelling*, which says how to restore its text. Most senders spell all numbers alike, which costs nothing.
//!
//! | spelling | next entry of | the cell is | example |
//! |---|---|---|---|
//! | 0 + n | `scaled` | the number, without trailing zeros beyond n decimals | `21.4`, `32.0` |
//! | 32 + n | `unscaled` | these digits with n decimals | `31.1333333333333` |
//! | 64 | `text-numbers` | that text of the chunk | `"open"`, `true`, `1e3` |
//! | 65 | `scaled` | the number as an `f32`, printed as an `f64` | `21.399999618530273` |
//! | 70 ± 4 | `scaled` | the `f64` that many steps from the number | `21.400000000000002` |

use tidegate_base::json;

use super::decimal::{MAX_DECIMALS, PlainDecimal};
use super::integers;
use super::wire::{self, ChunkError, WireReader, ensure};

const LAST_TRIMMED: i64 = MAX_DECIMALS as i64;
const UNSCALED: i64 = 32;
const LAST_UNSCALED: i64 = UNSCALED + MAX_DECIMALS as i64;
const TEXT: i64 = 64;
const WIDENED: i64 = 65;
const NEIGHBOUR: i64 = 70;
const FIRST_NEIGHBOUR: i64 = NEIGHBOUR - 4;
const LAST_NEIGHBOUR: i64 = NEIGHBOUR + 4;
/// A number with more digits may be a short one with a floating-point error.
const LONG_DIGITS: u64 = 10_000_000_000;

/// What fills one hole of one row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnCell {
    Number {
        digits: i64,
        decimals: u8,
    },
    /// An index into the texts of the chunk.
    Text(usize),
}

impl From<PlainDecimal> for ColumnCell {
    fn from(PlainDecimal { digits, decimals }: PlainDecimal) -> Self {
        // Unlike a nested struct, separate fields leave space for the tag within 16 bytes.
        Self::Number { digits, decimals }
    }
}

impl ColumnCell {
    pub(super) fn write_text(self, texts: &[Box<str>], out: &mut Vec<u8>) {
        match self {
            Self::Number { digits, decimals } => PlainDecimal { digits, decimals }.write(out),
            Self::Text(index) => out.extend_from_slice(texts[index].as_bytes()),
        }
    }

    pub(super) fn to_f64(self, texts: &[Box<str>]) -> Result<f64, ChunkError> {
        match self {
            Self::Number { digits, decimals } => Ok(PlainDecimal { digits, decimals }.to_f64()),
            Self::Text(index) => json::number(&texts[index], "").map_err(|_| ChunkError::Malformed),
        }
    }
}

/// A number that has not been scaled yet.
struct PendingNumber {
    /// The index of its cell.
    index: usize,
    written: PlainDecimal,
    /// `written` without its floating-point error, if it has one.
    short: PlainDecimal,
    /// The spelling that restores that error.
    error_spelling: Option<i64>,
}

impl PendingNumber {
    fn new(index: usize, written: PlainDecimal) -> Self {
        match remove_float_error(written) {
            Some((short, spelling)) => Self { index, written, short, error_spelling: Some(spelling) },
            None => Self { index, written, short: written, error_spelling: None },
        }
    }
}

pub(super) fn write(cells: &[ColumnCell], out: &mut Vec<u8>) {
    let mut numbers = Vec::with_capacity(cells.len());
    let mut text_numbers = Vec::new();
    for (index, cell) in cells.iter().enumerate() {
        match *cell {
            ColumnCell::Number { digits, decimals } => {
                numbers.push(PendingNumber::new(index, PlainDecimal { digits, decimals }));
            }
            ColumnCell::Text(text) => text_numbers.push(text as i64),
        }
    }
    let scale = choose_scale(&numbers);
    let mut spellings = vec![TEXT; cells.len()];
    let mut scaled = Vec::with_capacity(numbers.len());
    let mut unscaled = Vec::new();
    // This fits senders that print a fixed number of decimals, at least one, or as few as possible.
    let mut min_decimals = numbers.iter().map(|number| number.written.decimals).min().unwrap_or(0);
    for PendingNumber { index, written, short, error_spelling } in numbers {
        let Some(digits) = short.scaled(scale) else {
            spellings[index] = UNSCALED + i64::from(written.decimals);
            unscaled.push(written.digits);
            continue;
        };
        if written.decimals < min_decimals || written.trimmed(min_decimals) != written {
            min_decimals = written.decimals;
        }
        spellings[index] = error_spelling.unwrap_or(min_decimals.into());
        scaled.push(digits);
    }
    out.push(scale);
    for list in [spellings, scaled, unscaled, text_numbers] {
        integers::write(&list, out);
    }
}

/// Decodes `count` cells of a chunk that has `text_count` texts.
pub(super) fn read(bytes: &[u8], count: usize, text_count: usize) -> Result<Vec<ColumnCell>, ChunkError> {
    let reader = &mut WireReader(bytes);
    let scale = reader.byte()?;
    ensure(scale <= MAX_DECIMALS)?;
    let spellings = integers::read(reader, count)?;
    let unscaled_cells = spellings.iter().filter(|spelling| matches!(spelling, UNSCALED..=LAST_UNSCALED)).count();
    let text_cells = spellings.iter().filter(|spelling| **spelling == TEXT).count();
    let scaled = integers::read(reader, count - unscaled_cells - text_cells)?;
    let mut scaled = scaled.into_iter().map(|digits| PlainDecimal { digits, decimals: scale });
    let mut unscaled = integers::read(reader, unscaled_cells)?.into_iter();
    let mut text_numbers = integers::read(reader, text_cells)?.into_iter();
    let mut restore = |spelling| {
        Some(match spelling {
            0..=LAST_TRIMMED => scaled.next()?.trimmed(spelling as u8).into(),
            UNSCALED..=LAST_UNSCALED => {
                ColumnCell::Number { digits: unscaled.next()?, decimals: (spelling - UNSCALED) as u8 }
            }
            TEXT => ColumnCell::Text(wire::to_index(text_numbers.next()?, text_count).ok()?),
            _ => add_float_error(scaled.next()?, spelling)?.into(),
        })
    };
    let mut cells = Vec::with_capacity(count);
    for spelling in spellings {
        cells.push(restore(spelling).ok_or(ChunkError::Malformed)?);
    }
    Ok(cells)
}

/// Chooses the scale that stores the fewest digits. A rare number with many decimals stays unscaled, so that it does
/// not lengthen all the others.
fn choose_scale(numbers: &[PendingNumber]) -> u8 {
    /// In digits. An unscaled number needs its own spelling, and gains little from its neighbours.
    const UNSCALED_PENALTY: u8 = 4;
    let mut counts = [0; MAX_DECIMALS as usize + 1];
    for number in numbers {
        counts[usize::from(number.short.decimals)] += 1;
    }
    let in_use = || (0..=MAX_DECIMALS).zip(&counts).filter(|(_, count)| **count > 0);
    let total_digits = |&scale: &u8| -> usize {
        let digits = |decimals| if decimals <= scale { scale } else { decimals + UNSCALED_PENALTY };
        in_use().map(|(decimals, count)| count * usize::from(digits(decimals))).sum()
    };
    in_use().map(|(decimals, _)| decimals).min_by_key(total_digits).unwrap_or(0)
}

/// Finds a short number and a spelling from which [`add_float_error`] restores a long number.
fn remove_float_error(long: PlainDecimal) -> Option<(PlainDecimal, i64)> {
    /// Four steps in either direction.
    const NEIGHBOUR_BITS: u32 = 3;
    if long.digits.unsigned_abs() < LONG_DIGITS || long.decimals == 0 {
        return None;
    }
    let number = long.to_f64();
    let (short, spelling) = if f64::from(number as f32) == number {
        (PlainDecimal::shortest(number, f64::MANTISSA_DIGITS - f32::MANTISSA_DIGITS)?, WIDENED)
    } else {
        let short = PlainDecimal::shortest(number, NEIGHBOUR_BITS)?;
        let steps = number.to_bits().wrapping_sub(short.to_f64().to_bits()).cast_signed();
        (short, NEIGHBOUR + steps)
    };
    let is_useful = short.digits.unsigned_abs() < LONG_DIGITS && add_float_error(short, spelling) == Some(long);
    is_useful.then_some((short, spelling))
}

fn add_float_error(short: PlainDecimal, spelling: i64) -> Option<PlainDecimal> {
    let number = short.to_f64();
    let inexact = match spelling {
        WIDENED => f64::from(number as f32),
        FIRST_NEIGHBOUR..=LAST_NEIGHBOUR => f64::from_bits(number.to_bits().wrapping_add_signed(spelling - NEIGHBOUR)),
        _ => return None,
    };
    PlainDecimal::shortest(inexact, 0)
}
