//! A model in a device: which requests read it, and what their answers mean.
//!
//! Every read of a model includes its header, so registers that have moved are never taken for its points. Devices
//! change scale factors at any time. So if a model needs several requests, its scale factors are read before and after
//! the points, and count only if they have stayed the same.

use std::ops::Range;

use modbus_client::{Block, Gaps, Span, Table};

use crate::catalog::{self, Role};
use crate::point::{Point, Reading, SCALE_FACTORS};

/// The id and the length.
pub(crate) const HEADER_REGISTERS: u16 = 2;

pub(crate) fn holding(address: u16, count: u16) -> Span {
    Span { table: Table::Holding, address, count }
}

pub(crate) fn words(bytes: &[u8]) -> Vec<u16> {
    bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes).collect()
}

/// Where a scan has found a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) id: u16,
    pub(crate) address: u16,
    /// Without the header.
    pub(crate) length: u16,
}

impl Location {
    /// Returns the address of the next model, unless it is beyond the address space.
    pub(crate) fn end(self) -> Option<u16> {
        self.address.checked_add(HEADER_REGISTERS)?.checked_add(self.length)
    }

    pub(crate) fn contains(self, address: u16) -> bool {
        self.end().is_some_and(|end| (self.address..end).contains(&address))
    }

    pub(crate) fn is_header(self, bytes: &[u8]) -> bool {
        words(bytes).starts_with(&[self.id, self.length])
    }

    pub(crate) fn encode_all(locations: &[Self]) -> Vec<u8> {
        locations.iter().flat_map(|at| [at.id, at.address, at.length]).flat_map(u16::to_be_bytes).collect()
    }

    pub(crate) fn decode_all(bytes: &[u8]) -> Vec<Self> {
        words(bytes).as_chunks().0.iter().map(|&[id, address, length]| Self { id, address, length }).collect()
    }
}

#[derive(Debug)]
pub(crate) struct Model {
    pub(crate) location: Location,
    pub(crate) role: Role,
    pub(crate) points: Vec<Point>,
    /// Counts the equipment with this role, from 1.
    number: usize,
}

impl Model {
    /// Returns the supported models. A name depends only on earlier models, so an incomplete scan renames nothing.
    pub(crate) fn all(locations: &[Location]) -> Vec<Self> {
        let mut models = Vec::new();
        for &location in locations {
            let (Some(role), Some(end)) = (catalog::role(location.id), location.end()) else { continue };
            let number = equipment_number(&models, role, location.id);
            let mut points = catalog::points(location.id, location.length, &prefix(&models, role, number));
            // A model can be shorter than the standard says.
            let size = end - location.address;
            points.retain(|point| point.registers().end <= size && point.scale_offset.is_none_or(|at| at < size));
            models.push(Self { location, role, points, number });
        }
        models
    }

    pub(crate) fn span(&self, offsets: Range<u16>) -> Span {
        holding(self.location.address + offsets.start, offsets.end - offsets.start)
    }

    pub(crate) fn reads(&self, max_registers: u16) -> Vec<Span> {
        let scale_factors = || self.points.iter().filter_map(Point::scale_register);
        let points = || self.points.iter().map(Point::registers).chain(Some(0..HEADER_REGISTERS));
        let whole = self.merge(points().chain(scale_factors()).collect(), max_registers);
        if whole.len() == 1 {
            return whole;
        }
        let scale_reads = self.merge(scale_factors().collect(), max_registers);
        [scale_reads.clone(), self.merge(points().collect(), max_registers), scale_reads].concat()
    }

    /// Covers the ranges with few requests, without splitting one.
    fn merge(&self, mut ranges: Vec<Range<u16>>, max_registers: u16) -> Vec<Span> {
        ranges.sort_unstable_by_key(|range| range.start);
        let mut merged: Vec<Range<u16>> = Vec::new();
        for range in ranges {
            match merged.last_mut() {
                Some(last) if range.end - last.start <= max_registers => last.end = range.end,
                _ => merged.push(range),
            }
        }
        merged.into_iter().map(|range| self.span(range)).collect()
    }

    /// Returns the index of each block that has these registers, and their bytes.
    fn find<'a>(&self, offsets: Range<u16>, blocks: &'a [Block]) -> Vec<(usize, &'a [u8])> {
        let Span { address, count, .. } = self.span(offsets);
        let found = |(index, block): (usize, &'a Block)| Some((index, block.registers(address, count)?));
        blocks.iter().enumerate().filter_map(found).collect()
    }

    /// Returns a point's value and scale factor, if the device implements both and they were read consistently.
    pub(crate) fn read(&self, point: &Point, blocks: &[Block]) -> Option<(Reading, i16)> {
        let (bytes, scale_factor) = self.read_raw(point, blocks)?;
        Some((point.decode(bytes, scale_factor)?, scale_factor))
    }

    /// Returns a point's bytes and scale factor, if they were read consistently and the scale factor is valid.
    pub(crate) fn read_raw<'a>(&self, point: &Point, blocks: &'a [Block]) -> Option<(&'a [u8], i16)> {
        self.read_consistently(point, blocks).filter(|(_, scale_factor)| SCALE_FACTORS.contains(scale_factor))
    }

    /// Whether a point without a reading has merely been missed, so that the next poll may have it.
    pub(crate) fn is_pending(&self, point: &Point, blocks: &[Block], gaps: &Gaps) -> bool {
        let mut parts = [0..HEADER_REGISTERS, point.registers()].into_iter().chain(point.scale_register());
        self.read_consistently(point, blocks).is_none() && !parts.any(|part| gaps.is_unavailable(self.span(part)))
    }

    fn read_consistently<'a>(&self, point: &Point, blocks: &'a [Block]) -> Option<(&'a [u8], i16)> {
        let (_, header) = self.find(0..HEADER_REGISTERS, blocks).pop()?;
        if !self.location.is_header(header) {
            return None;
        }
        let (index, bytes) = self.find(point.registers(), blocks).pop()?;
        let scale_factor = match point.scale_register() {
            Some(register) => self.scale_factor_around(register, blocks, index)?,
            None => 0,
        };
        Some((bytes, scale_factor))
    }

    fn scale_factor_around(&self, register: Range<u16>, blocks: &[Block], index: usize) -> Option<i16> {
        let found = self.find(register, blocks);
        let (_, before) = *found.iter().rfind(|(other, _)| *other <= index)?;
        let (_, after) = *found.iter().find(|(other, _)| *other >= index)?;
        (before == after).then(|| words(before)[0].cast_signed())
    }
}

/// Different models can describe the same equipment. The next starts with a common model, or when a model repeats.
fn equipment_number(earlier: &[Model], role: Role, id: u16) -> usize {
    let Some(last) = earlier.iter().rposition(|model| model.role == role) else { return 1 };
    let number = earlier[last].number;
    let follows_common = earlier[last..].iter().any(|model| model.role == Role::Common);
    let repeats = earlier.iter().any(|model| model.location.id == id && model.number == number);
    number + usize::from(follows_common || repeats)
}

/// The unit's first inverter or meter, and its first common model, have no prefix.
fn prefix(earlier: &[Model], role: Role, number: usize) -> String {
    let main = earlier.iter().find(|model| matches!(model.role, Role::Inverter | Role::Meter));
    let is_main = main.is_none_or(|main| main.role == role);
    let (word, can_omit) = match role {
        Role::Common => ("device", true),
        Role::Inverter => ("inverter", is_main),
        Role::Meter => ("meter", is_main),
        Role::Battery => ("battery", false),
    };
    match number {
        1 if can_omit => String::new(),
        1 => format!("{word}_"),
        _ => format!("{word}{number}_"),
    }
}
