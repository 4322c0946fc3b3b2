//! A driver for SunSpec inverters, meters and batteries. See `docs/reference/sunspec.md`.

mod catalog;
mod config;
mod device;
mod model;
mod point;
mod power_factor;
mod power_limit;
mod values;

use modbus_client::wit::WaitingCommand;
use modbus_client::{Block, Output, Poll, Profile, QueryStep, ReadResult, Setup, Span, Target, Write, WritePlan};
use serde_json::json;

use self::config::{Config, UnitConfig};
use self::device::Device;
use self::model::{Location, Model};

modbus_client::export_driver!(SunSpec);

/// The SunSpec part of the driver.
#[derive(Debug)]
pub struct SunSpec {
    config: Config,
    /// One for each unit.
    devices: Vec<Device>,
}

impl SunSpec {
    fn writable_target(&self, device: &str) -> Result<usize, &'static str> {
        let target = self.config.units.iter().position(|unit| unit.device == device && unit.is_writable);
        target.ok_or("the unit needs `writable = true` in the driver's settings")
    }
}

impl Profile for SunSpec {
    fn configure(settings: &str) -> Result<(Self, Setup), String> {
        let config = Config::parse(settings)?;
        let Config { options, interval_ms, max_registers, .. } = config;
        let to_target = |unit: &UnitConfig| Target { unit: unit.id, device: unit.device.clone(), interval_ms };
        let setup = Setup { options, targets: config.units.iter().map(to_target).collect(), warnings: Vec::new() };
        let devices = config.units.iter().map(|_| Device::new(interval_ms, max_registers)).collect();
        Ok((Self { config, devices }, setup))
    }

    fn next_read(&mut self, target: usize, done: &[ReadResult]) -> Option<Span> {
        self.devices[target].next_read(done)
    }

    fn problems(&self, target: usize, done: &[ReadResult]) -> Vec<String> {
        self.devices[target].problems(done)
    }

    fn has_values(&self, target: usize, done: &[ReadResult]) -> bool {
        self.devices[target].has_read_values(done)
    }

    fn context(&self, target: usize) -> Vec<u8> {
        Location::encode_all(&self.devices[target].locations)
    }

    fn plan_write(&self, command: &WaitingCommand) -> Result<WritePlan, String> {
        let target = self.writable_target(&command.external_id)?;
        let reads = power_limit::reads(&self.devices[target].models, &command.name, self.config.max_registers);
        Ok(WritePlan { target, interval_ms: self.config.write_interval_ms, reads })
    }

    fn encode_write(&self, command: &WaitingCommand, blocks: &[Block]) -> Result<Vec<Write>, String> {
        let target = self.writable_target(&command.external_id)?;
        power_limit::encode(&self.devices[target].models, command, blocks, self.config.write_multiple)
    }

    fn query(&self, request: &str, _done: &[ReadResult]) -> Result<QueryStep, String> {
        if serde_json::from_str(request).ok() != Some(json!({})) {
            return Err("the only query is {}, which lists the models; test reads need the driver `modbus`".to_owned());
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
        let models = Model::all(&Location::decode_all(&poll.context));
        let is_unknown = models.is_empty() && state.is_empty();
        values::decode(&models, poll, state, output);
        if self.writable_target(&poll.device).is_err() {
            output.settables = Some(Vec::new());
        } else if is_unknown {
            power_limit::declare_expected(output);
        } else if poll.is_online == Some(true) {
            power_limit::declare(&models, &poll.blocks, output);
        }
    }
}
