//! Compresses a list of integers, whose length the reader knows. An empty list takes no bytes.
//!
//! ```text
//! list = 0 number                       all are equal
//!      | 1 factor min bits              number = min + factor * packed
//!      | 2 first factor min bits        the same for the differences between neighbours
//!      | 3 [pco]                        pco's wrapped format for i64: header, chunk metadata and one page
//! bits = width:u8 byte*                 lowest bit first
//! ```
//!
//! Arithmetic wraps around. Short and regular lists are bit-packed, because pco's metadata and the set-up of its
//! decoder would cost more than it saves.

use pco::errors::PcoResult;
use pco::metadata::DeltaEncoding;
use pco::wrapped::{FileCompressor, FileDecompressor};
use pco::{ChunkConfig, DeltaSpec, ModeSpec, PagingSpec};

use super::wire::{self, ChunkError, WireReader, ensure};

const CONSTANT: u8 = 0;
const PACKED: u8 = 1;
const PACKED_DELTAS: u8 = 2;
const PCO: u8 = 3;
const MIN_PCO_NUMBERS: usize = 80;
const MIN_PCO_BYTES: usize = 48;
const PCO_LEVEL: usize = 5;

pub(super) fn write(numbers: &[i64], out: &mut Vec<u8>) {
    let Some(&first) = numbers.first() else { return };
    if numbers.iter().all(|number| *number == first) {
        out.push(CONSTANT);
        wire::write_signed(first, out);
        return;
    }
    let deltas: Vec<i64> = numbers.windows(2).map(|pair| pair[1].wrapping_sub(pair[0])).collect();
    let packing = Packing::fit(numbers);
    let delta_packing = Packing::fit(&deltas);
    let packed_bytes = numbers.len() * usize::from(packing.width.min(delta_packing.width)) / 8;
    if numbers.len() >= MIN_PCO_NUMBERS
        && packed_bytes >= MIN_PCO_BYTES
        && let Ok(compressed) = compress(numbers, packing.factor, estimate_bits(&deltas) < estimate_bits(numbers))
        && compressed.len() < packed_bytes
    {
        out.push(PCO);
        wire::write_section(&compressed, out);
    } else if delta_packing.width < packing.width {
        out.push(PACKED_DELTAS);
        wire::write_signed(first, out);
        delta_packing.write(&deltas, out);
    } else {
        out.push(PACKED);
        packing.write(numbers, out);
    }
}

pub(super) fn read(reader: &mut WireReader<'_>, count: usize) -> Result<Vec<i64>, ChunkError> {
    let mut numbers = vec![0; count];
    if count == 0 {
        return Ok(numbers);
    }
    match reader.byte()? {
        CONSTANT => numbers.fill(reader.signed()?),
        PACKED => unpack(reader, &mut numbers)?,
        PACKED_DELTAS => {
            numbers[0] = reader.signed()?;
            unpack(reader, &mut numbers[1..])?;
            for index in 1..count {
                numbers[index] = numbers[index].wrapping_add(numbers[index - 1]);
            }
        }
        PCO => decompress(reader.section()?, &mut numbers).ok_or(ChunkError::Malformed)?,
        _ => return Err(ChunkError::Malformed),
    }
    Ok(numbers)
}

/// Stores each number as `(number - min) / factor` in `width` bits.
struct Packing {
    factor: u64,
    min: i64,
    width: u8,
}

impl Packing {
    fn fit(numbers: &[i64]) -> Self {
        let min = numbers.iter().copied().min().unwrap_or(0);
        let max = numbers.iter().copied().max().unwrap_or(0);
        let mut factor = 0;
        for number in numbers {
            factor = greatest_common_divisor(number.abs_diff(min), factor);
            if factor == 1 {
                break;
            }
        }
        let factor = factor.max(1);
        Self { factor, min, width: bit_width(max.abs_diff(min) / factor) }
    }

    fn write(&self, numbers: &[i64], out: &mut Vec<u8>) {
        wire::write_unsigned(self.factor, out);
        wire::write_signed(self.min, out);
        out.push(self.width);
        let mut buffer = 0;
        let mut buffered_bits = 0;
        for number in numbers {
            buffer |= u128::from(number.abs_diff(self.min) / self.factor) << buffered_bits;
            buffered_bits += self.width;
            while buffered_bits >= 8 {
                out.push(buffer as u8);
                buffer >>= 8;
                buffered_bits -= 8;
            }
        }
        if buffered_bits > 0 {
            out.push(buffer as u8);
        }
    }
}

fn unpack(reader: &mut WireReader<'_>, numbers: &mut [i64]) -> Result<(), ChunkError> {
    let factor = reader.unsigned()?;
    let min = reader.signed()?;
    let width = reader.byte()?;
    ensure(width <= 64)?;
    let mask = (1 << width) - 1;
    let mut buffer = 0;
    let mut buffered_bits = 0;
    for number in numbers {
        while buffered_bits < width {
            buffer |= u128::from(reader.byte()?) << buffered_bits;
            buffered_bits += 8;
        }
        *number = min.wrapping_add_unsigned(factor.wrapping_mul((buffer & mask) as u64));
        buffer >>= width;
        buffered_bits -= width;
    }
    Ok(())
}

fn greatest_common_divisor(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { greatest_common_divisor(b, a % b) }
}

fn bit_width(number: u64) -> u8 {
    (u64::BITS - number.leading_zeros()) as u8
}

/// A rough measure of the compressed size: the bits of the distances between arbitrary pairs of numbers.
/// It replaces pco's own choice of a delta encoding, which compresses several times over.
fn estimate_bits(numbers: &[i64]) -> u64 {
    // Fibonacci hashing, so that the pairs do not follow a period of the data.
    let partner = |index: usize| ((index as u32).wrapping_mul(0x9e37_79b9) >> 8) as usize % numbers.len();
    let distance = |index: usize| numbers[index].abs_diff(numbers[partner(index)]);
    (0..numbers.len()).map(|index| u64::from(bit_width(distance(index)))).sum()
}

fn compress(numbers: &[i64], factor: u64, use_deltas: bool) -> PcoResult<Vec<u8>> {
    let config = ChunkConfig::default()
        .with_compression_level(PCO_LEVEL)
        .with_mode_spec(if factor > 1 { ModeSpec::TryIntMult(factor) } else { ModeSpec::Classic })
        .with_delta_spec(if use_deltas { DeltaSpec::TryConsecutive(1) } else { DeltaSpec::NoOp })
        .with_paging_spec(PagingSpec::Exact(vec![numbers.len()]));
    let file = FileCompressor::default();
    let mut chunk = file.chunk_compressor(numbers, &config)?;
    let out = file.write_header(Vec::new())?;
    let out = chunk.write_meta(out)?;
    chunk.write_page(0, out)
}

/// Accepts only the modes that [`compress`] uses. For a dictionary or a lookback window, pco allocates whatever size
/// the input states, up to 256 MB.
fn decompress(bytes: &[u8], numbers: &mut [i64]) -> Option<()> {
    const MODE_MASK: u8 = 0x0f;
    const INT_MULT_MODE: u8 = 1;
    let (file, rest) = FileDecompressor::new(bytes).ok()?;
    if rest.first()? & MODE_MASK > INT_MULT_MODE {
        return None;
    }
    let (mut chunk, rest) = file.chunk_decompressor::<i64, _>(rest).ok()?;
    if !matches!(chunk.meta().delta_encoding, DeltaEncoding::NoOp | DeltaEncoding::Consecutive { .. }) {
        return None;
    }
    let progress = chunk.page_decompressor(rest, numbers.len()).ok()?.read(numbers).ok()?;
    progress.finished.then_some(())
}
