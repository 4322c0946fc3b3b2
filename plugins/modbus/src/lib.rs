//! The driver `modbus`, which polls and writes the registers that its settings list. See `docs/reference/modbus.md`.
//!
//! `modbus-client` handles the connection and the schedule. This crate decides what to read, and what it means. A poll
//! carries its addresses and bytes, and a value is decoded only from those, so a failed read cannot yield an old value.

mod address;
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

use crate::plan::ReadPlan;
use crate::register::Register;
use crate::settings::{Unit, Units};
use crate::value::Reading;

modbus_client::export_driver!(Modbus);

/// The limit on listed failures of one unit, so that a wrong map does not hide the problems of other units.
const MAX_PROBLEMS: usize = 5;

/// The configured driver.
#[derive(Debug)]
pub struct Modbus {
    units: Units,
    /// One for each unit.
    plans: Vec<ReadPlan>,
}

impl Modbus {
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
        let (units, setup) = settings::parse(settings)?;
        let plans = units.list.iter().map(|_| ReadPlan::default()).collect();
        Ok((Self { units, plans }, setup))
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
        let options = self.units.list[target].options;
        let bytes = register.encode(command.value.as_ref(), blocks, options.order)?;
        let block = Block { span: register.span, bytes };
        Ok(vec![Write { block, use_multiple: options.write_multiple, is_write_only: false }])
    }

    fn query(&self, request: &str, done: &[ReadResult]) -> Result<QueryStep, String> {
        test_read::advance(request, done)
    }

    fn decode(&self, poll: &Poll, _state: &mut Vec<u8>, output: &mut Output) {
        let mut settables = Vec::new();
        for (target, unit) in self.units.of(&poll.device).filter(|(_, unit)| unit.id == poll.unit) {
            // A poll says nothing about what it lacks of the device's other entries.
            let gaps = (poll.context == self.context(target)).then(|| poll.gaps());
            decode_unit(unit, &poll.blocks, gaps.as_ref(), output);
            settables.extend(unit.map.writable.iter().map(|register| register.settable()));
            let absolutes = unit.map.writable.iter().filter(|register| register.is_absolute);
            output.traits.extend(absolutes.map(|register| absolute(&register.name)));
        }
        output.settables = Some(settables);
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
    for register in &unit.map.registers {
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
