//! A driver for SunSpec inverters, meters and batteries. See `docs/reference/sunspec.md`.
//!
//! Plain registers are left to the crate `modbus`. They are further targets on the same connection.

mod catalog;
mod config;
mod device;
mod model;
mod point;
mod power_factor;
mod power_limit;
mod values;

use modbus::Modbus;
use modbus_client::wit::WaitingCommand;
use modbus_client::{Block, Output, Poll, Profile, QueryStep, ReadResult, Setup, Span, Write, WritePlan};
use serde_json::json;

use self::config::Config;
use self::device::Device;
use self::model::{Location, Model};

modbus_client::export_driver!(SunSpec);

/// The SunSpec part of the driver.
#[derive(Debug)]
pub struct SunSpec {
    config: Config,
    /// One for each unit.
    devices: Vec<Device>,
    plain: Modbus,
}

impl SunSpec {
    /// Returns the index that `plain` has for a target, unless it is a SunSpec unit.
    fn plain_target(&self, target: usize) -> Option<usize> {
        target.checked_sub(self.devices.len())
    }

    fn is_sunspec(&self, device: &str) -> bool {
        self.config.units.iter().any(|unit| unit.device == device)
    }

    fn is_plain(&self, command: &WaitingCommand) -> bool {
        !self.is_sunspec(&command.external_id)
            || self.plain.names(&command.external_id).any(|name| name == command.name)
    }

    fn writable_target(&self, device: &str) -> Result<usize, &'static str> {
        let target = self.config.units.iter().position(|unit| unit.device == device && unit.is_writable);
        target.ok_or("the unit needs `writable = true` in the driver's settings")
    }
}

impl Profile for SunSpec {
    fn configure(settings: &str) -> Result<(Self, Setup), String> {
        let (config, plain, setup) = Config::parse(settings)?;
        let devices = config.units.iter().map(|_| Device::new(config.interval_ms, config.max_registers)).collect();
        Ok((Self { config, devices, plain }, setup))
    }

    fn next_read(&mut self, target: usize, done: &[ReadResult]) -> Option<Span> {
        match self.plain_target(target) {
            Some(target) => self.plain.next_read(target, done),
            None => self.devices[target].next_read(done),
        }
    }

    fn problems(&self, target: usize, done: &[ReadResult]) -> Vec<String> {
        match self.plain_target(target) {
            Some(target) => self.plain.problems(target, done),
            None => self.devices[target].problems(done),
        }
    }

    fn has_values(&self, target: usize, done: &[ReadResult]) -> bool {
        match self.plain_target(target) {
            Some(target) => self.plain.has_values(target, done),
            None => self.devices[target].has_read_values(done),
        }
    }

    fn context(&self, target: usize) -> Vec<u8> {
        match self.plain_target(target) {
            Some(target) => self.plain.context(target),
            None => Location::encode_all(&self.devices[target].locations),
        }
    }

    fn plan_write(&self, command: &WaitingCommand) -> Result<WritePlan, String> {
        if self.is_plain(command) {
            let plan = self.plain.plan_write(command)?;
            return Ok(WritePlan { target: self.devices.len() + plan.target, ..plan });
        }
        let target = self.writable_target(&command.external_id)?;
        let reads = power_limit::reads(&self.devices[target].models, &command.name, self.config.max_registers);
        Ok(WritePlan { target, interval_ms: self.config.write_interval_ms, reads })
    }

    fn encode_write(&self, command: &WaitingCommand, blocks: &[Block]) -> Result<Vec<Write>, String> {
        if self.is_plain(command) {
            return self.plain.encode_write(command, blocks);
        }
        let target = self.writable_target(&command.external_id)?;
        power_limit::encode(&self.devices[target].models, command, blocks, self.config.write_multiple)
    }

    fn query(&self, request: &str, done: &[ReadResult]) -> Result<QueryStep, String> {
        if serde_json::from_str(request).ok() != Some(json!({})) {
            return self.plain.query(request, done);
        }
        let mut models = Vec::new();
        for (unit, device) in self.config.units.iter().zip(&self.devices) {
            for &Location { id, address, length } in &device.locations {
                let is_read = catalog::role(id).is_some();
                models.push(json!({"unit": unit.id, "id": id, "address": address, "length": length, "read": is_read}));
            }
        }
        Ok(QueryStep::Answer(json!({"models": models})))
    }

    fn decode(&self, poll: &Poll, state: &mut Vec<u8>, output: &mut Output) {
        // A list of models has six bytes for each, so it never has this size.
        if poll.context.len() == modbus::CONTEXT_BYTES {
            self.plain.decode_values(poll, output);
            // A declaration replaces the last one, and only the polls of the models know the power limit.
            if self.writable_target(&poll.device).is_err() {
                self.plain.declare(&poll.device, output);
            }
            return;
        }
        let models = Model::all(&Location::decode_all(&poll.context));
        let is_unknown = models.is_empty() && state.is_empty();
        values::decode(&models, &self.plain.names(&poll.device).collect(), poll, state, output);
        if self.writable_target(&poll.device).is_err() {
            output.settables = Some(Vec::new());
        } else if is_unknown {
            power_limit::declare_expected(output);
        } else if poll.is_online == Some(true) {
            power_limit::declare(&models, &poll.blocks, output);
        }
        if output.settables.is_some() {
            self.plain.declare(&poll.device, output);
        }
    }
}
