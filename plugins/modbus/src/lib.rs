//! The driver `modbus`, which polls and writes the registers that its settings list. See `docs/reference/modbus.md`.
//!
//! `modbus-client` handles the connection and the schedule. This crate decides what to read, and what it means. A poll
//! carries its addresses and bytes, and a value is decoded only from those, so a failed read cannot yield an old value.

mod access;
mod address;
mod built_in;
mod choices;
mod csv;
mod format;
mod map;
mod map_reader;
mod plan;
mod register;
mod row;
mod scaling;
mod settings;
mod test_read;
mod value;

use modbus_client::wit::WaitingCommand;
use modbus_client::{
    Block, Gaps, Output, Poll, Profile, QueryStep, ReadResult, Setup, Span, Write, WritePlan, absolute,
};
use serde_json::Value;

use crate::access::Access;
use crate::plan::ReadPlan;
use crate::register::Register;
pub use crate::settings::{MAX_WRITABLE, parse_json};
use crate::settings::{Unit, Units};
use crate::value::Reading;

#[cfg(feature = "component")]
modbus_client::export_driver!(Modbus);

/// The limit on listed failures of one unit, so that a wrong map does not hide the problems of other units.
const MAX_PROBLEMS: usize = 5;

/// The size of a poll's context, which is the index of its entry.
pub const CONTEXT_BYTES: usize = size_of::<u16>();

/// The configured driver.
#[derive(Debug)]
pub struct Modbus {
    units: Units,
    /// One for each unit.
    plans: Vec<ReadPlan>,
}

impl Modbus {
    /// Like [`Profile::configure`], for a driver that polls some entries of `units` itself, given by index.
    pub fn with_settings(settings: Value, skipped: &[usize]) -> Result<(Self, Setup), String> {
        let (units, setup) = settings::parse(settings, skipped)?;
        let plans = units.list.iter().map(|_| ReadPlan::default()).collect();
        Ok((Self { units, plans }, setup))
    }

    /// Returns the names of a device's values.
    pub fn names(&self, device: &str) -> impl Iterator<Item = &str> {
        self.units.of(device).flat_map(|(_, unit)| &unit.map.registers).map(|register| register.name.as_str())
    }

    /// Adds the values that a device can set.
    pub fn declare(&self, device: &str, output: &mut Output) {
        let settables = output.settables.get_or_insert_default();
        for register in self.units.of(device).flat_map(|(_, unit)| &unit.map.writable) {
            settables.push(register.settable());
            if register.access == Access::Absolute {
                output.traits.push(absolute(&register.name));
            }
        }
    }

    /// Adds the values of a poll.
    pub fn decode_values(&self, poll: &Poll, output: &mut Output) {
        for (target, unit) in self.units.of(&poll.device).filter(|(_, unit)| unit.id == poll.unit) {
            // Only the entry that was polled can have missing values.
            let gaps = (poll.context == self.context(target)).then(|| poll.gaps());
            decode_unit(unit, &poll.blocks, gaps.as_ref(), output);
        }
    }

    /// Prepares registers that were read for being written back, which must not repeat an earlier action.
    fn clear_triggers(&self, unit_id: u8, block: &mut Block) -> Result<(), String> {
        let span = block.span;
        for unit in self.units.list.iter().filter(|unit| unit.id == unit_id) {
            for register in unit.map.writable.iter().filter(|register| register.span.overlaps(span)) {
                match register.access {
                    Access::SelfClearing => register.clear(block, unit.options.order),
                    Access::WriteOnly => {
                        return Err(format!(
                            "nothing was written, because {span} includes the write-only `{}`",
                            register.name
                        ));
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    fn find_writable(&self, command: &WaitingCommand) -> Result<(usize, &Register), String> {
        for (target, unit) in self.units.of(&command.external_id) {
            if let Some(register) = unit.map.writable.iter().find(|register| register.name == command.name) {
                return Ok((target, register));
            }
        }
        Err(format!("the device has no register `{}` that is marked as writable", command.name))
    }
}

impl Profile for Modbus {
    fn configure(settings: &str) -> Result<(Self, Setup), String> {
        Self::with_settings(parse_json(settings)?, &[])
    }

    fn next_read(&mut self, target: usize, done: &[ReadResult]) -> Option<Span> {
        let unit = &self.units.list[target];
        self.plans[target].next(&unit.map.fields, unit.options.limits, done.last())
    }

    fn problems(&self, target: usize, done: &[ReadResult]) -> Vec<String> {
        let mut failures = done.iter().enumerate().filter_map(|(index, read)| {
            let failure = read.result.as_ref().err()?;
            (!ReadResult::was_split(done, index)).then_some((read.span, failure))
        });
        let unit = &self.units.list[target];
        let listed = failures.by_ref().take(MAX_PROBLEMS);
        let mut problems: Vec<_> =
            listed.map(|(span, failure)| format!("{}: {failure}", describe(unit, span))).collect();
        let unlisted = failures.count();
        if unlisted > 0 {
            problems.push(format!("further failed reads: {unlisted}"));
        }
        problems
    }

    fn context(&self, target: usize) -> Vec<u8> {
        (target as u16).to_be_bytes().to_vec()
    }

    fn plan_write(&self, command: &WaitingCommand) -> Result<WritePlan, String> {
        let (target, register) = self.find_writable(command)?;
        let reads = register.reads_before_write();
        if reads.is_empty() {
            // An impossible value should fail now, and not after it has waited.
            self.encode_write(command, &[])?;
        }
        Ok(WritePlan { target, interval_ms: self.units.list[target].options.write_interval_ms, reads })
    }

    fn encode_write(&self, command: &WaitingCommand, blocks: &[Block]) -> Result<Vec<Write>, String> {
        let (target, register) = self.find_writable(command)?;
        let Unit { id, options, .. } = self.units.list[target];
        let bytes = register.encode(command.value.as_ref(), blocks, options.order)?;
        let mut write = Write {
            block: Block { span: register.span, bytes },
            use_multiple: options.write_multiple,
            is_write_only: !register.access.is_read_back(),
            other_bits: Vec::new(),
        };
        if let Some(span) = register.rewritten_span() {
            let current = blocks.iter().find(|block| block.span == span);
            let mut block = current.ok_or("the rest of the register could not be read")?.clone();
            self.clear_triggers(id, &mut block)?;
            register.insert(&write.block.bytes, &mut block, options.order);
            let mut others = Block { span, bytes: vec![u8::MAX; block.bytes.len()] };
            register.clear(&mut others, options.order);
            write.block = block;
            write.other_bits = others.bytes;
        }
        Ok(vec![write])
    }

    fn query(&self, request: &str, done: &[ReadResult]) -> Result<QueryStep, String> {
        test_read::advance(request, done)
    }

    fn decode(&self, poll: &Poll, _state: &mut Vec<u8>, output: &mut Output) {
        self.decode_values(poll, output);
        self.declare(&poll.device, output);
    }
}

fn decode_unit(unit: &Unit, blocks: &[Block], gaps: Option<&Gaps>, output: &mut Output) {
    for block in blocks {
        for register in unit.map.within(block.span) {
            match register.read(block, blocks, unit.options.order) {
                Some(Reading::Number(number)) => output.number(&register.series, number),
                Some(Reading::OnOff(is_on)) => output.on_off(&register.series, is_on),
                Some(Reading::Text(text)) => output.text(&register.name, text),
                None => {
                    let is_certain = |gaps: &Gaps| !register.scale_register.is_some_and(|scale| gaps.is_pending(scale));
                    if gaps.is_some_and(is_certain) {
                        output.unavailable.push(register.name.clone());
                    }
                }
            }
        }
    }
    let Some(gaps) = gaps else { return };
    for register in &unit.map.polled {
        if gaps.is_unavailable(register.span) {
            output.unavailable.push(register.name.clone());
        }
        if let Some(class) = register.class {
            output.describe(&register.name, class, false);
        }
    }
}

/// Names what a request was for.
fn describe(unit: &Unit, span: Span) -> String {
    match unit.map.within(span) {
        [] => format!("the scale register at {span}"),
        [register] => format!("`{}` at {span}", register.name),
        [first, others @ ..] => format!("`{}` and {} more at {span}", first.name, others.len()),
    }
}
