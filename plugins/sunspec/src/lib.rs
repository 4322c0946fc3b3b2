//! A driver for SunSpec inverters, meters and batteries. See `docs/reference/sunspec.md`.

mod catalog;
mod config;
mod device;
mod model;
mod point;
mod power_limit;

use modbus_client::wit::{AnnouncedValue, WaitingCommand};
use modbus_client::{
    Block, Output, Poll, Profile, QueryStep, ReadResult, Series, Setup, Span, Target, Write, WritePlan,
};
use readings::text::push_number;
use serde_json::json;

use self::catalog::Role;
use self::config::{Config, UnitConfig};
use self::device::Device;
use self::model::{Location, Model};
use self::point::{Point, Reading};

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

    fn decode(&self, poll: &Poll, output: &mut Output) {
        let models = Model::all(&Location::decode_all(&poll.context));
        let mut reported = Vec::new();
        for model in models.iter().filter(|model| !power_limit::is_superseded(model, &models, &poll.blocks)) {
            for point in &model.points {
                let Some((reading, _)) = model.read(point, &poll.blocks) else { continue };
                // Several models can have the same value.
                if let Err(index) = reported.binary_search(&&point.name) {
                    reported.insert(index, &point.name);
                    report(model.role, point, reading, output);
                }
            }
        }
        output.settables = Some(Vec::new());
        if self.writable_target(&poll.device).is_ok() {
            power_limit::declare(&models, &poll.blocks, output);
        }
    }
}

fn report(role: Role, point: &Point, reading: Reading, output: &mut Output) {
    let (unit, _) = point.unit;
    match reading {
        Reading::Number(number) => {
            let mut json = String::new();
            push_number(number, &mut json);
            output.number(&Series::new(&point.name, unit), json);
        }
        Reading::OnOff(is_on) => output.on_off(&Series::new(&point.name, unit), is_on),
        Reading::Text(text) => output.text(&point.name, text),
    }
    if role == Role::Common {
        let name = point.name.clone();
        output.descriptions.push(AnnouncedValue { name, label: None, unit: None, is_diagnostic: true, decimals: None });
    }
}
