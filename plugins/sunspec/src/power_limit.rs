//! Sets an inverter's power limit, which is all that this driver writes.

use modbus_client::wit::{DeviceValue, NumberRange, Settable, SettableKind, WaitingCommand};
use modbus_client::{Block, Span, settable};

use crate::catalog::{POWER_LIMIT, POWER_LIMIT_ENABLED};
use crate::model::Model;
use crate::point::Point;

const MAX_PERCENT: f64 = 100.0;

/// The power limit of model 123 or 704.
struct PowerLimit<'a> {
    model: &'a Model,
    percent: &'a Point,
    enabled: &'a Point,
}

fn limits(models: &[Model]) -> impl Iterator<Item = PowerLimit<'_>> {
    models.iter().filter_map(|model| {
        let find = |name| model.points.iter().find(|point| point.name.ends_with(name));
        Some(PowerLimit { model, percent: find(POWER_LIMIT)?, enabled: find(POWER_LIMIT_ENABLED)? })
    })
}

/// There are two if an inverter has both models.
fn limits_named<'a>(models: &'a [Model], name: &str) -> impl Iterator<Item = PowerLimit<'a>> {
    limits(models).filter(move |limit| limit.percent.name == name || limit.enabled.name == name)
}

pub(crate) fn settables(models: &[Model]) -> Vec<Settable> {
    let mut settables: Vec<Settable> = Vec::new();
    for limit in limits(models) {
        if settables.iter().all(|settable| settable.name != limit.percent.name) {
            let range = NumberRange { min: Some(0.0), max: Some(MAX_PERCENT), step: None, unit: Some("%".to_owned()) };
            settables.push(settable(&limit.percent.name, SettableKind::Number(range)));
            settables.push(settable(&limit.enabled.name, SettableKind::OnOff));
        }
    }
    settables
}

/// Returns the reads that confirm the model's address, and fetch its current scale factor.
pub(crate) fn reads(models: &[Model], name: &str, max_registers: u16) -> Vec<Span> {
    limits_named(models, name).flat_map(|limit| limit.model.reads(max_registers)).collect()
}

/// Returns the registers to write, in order.
pub(crate) fn encode(models: &[Model], command: &WaitingCommand, blocks: &[Block]) -> Result<Vec<Block>, String> {
    let mut implemented = limits_named(models, &command.name).filter_map(|limit| {
        let (_, scale_factor) = limit.model.read(limit.percent, blocks)?;
        Some((limit, scale_factor))
    });
    let (limit, scale_factor) =
        implemented.next().ok_or("the device does not implement the power limit of model 123 or 704")?;
    let block = |point: &Point, raw: u16| Block {
        span: limit.model.span(point.registers()),
        bytes: raw.to_be_bytes().to_vec(),
    };
    match command.value {
        Some(DeviceValue::OnOff(is_on)) if command.name == limit.enabled.name => {
            Ok(vec![block(limit.enabled, is_on.into())])
        }
        // Enabling comes last, so that an old percentage never takes effect. Some inverters need it for every change.
        Some(DeviceValue::Number(percent)) if command.name == limit.percent.name => {
            Ok(vec![block(limit.percent, unscale(percent, scale_factor)?), block(limit.enabled, 1)])
        }
        _ => Err(format!("`{POWER_LIMIT}` takes a number, and `{POWER_LIMIT_ENABLED}` on or off")),
    }
}

fn unscale(percent: f64, scale_factor: i16) -> Result<u16, String> {
    if !(0.0..=MAX_PERCENT).contains(&percent) {
        return Err(format!("the power limit must be from 0 to {MAX_PERCENT} %"));
    }
    let raw = (percent * 10_f64.powi((-scale_factor).into())).round();
    // The highest value means "not implemented".
    if raw >= u16::MAX.into() {
        return Err(format!("{percent} % does not fit the register with the device's scale factor {scale_factor}"));
    }
    Ok(raw as u16)
}
