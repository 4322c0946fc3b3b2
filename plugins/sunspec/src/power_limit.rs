//! Sets an inverter's power limit, which is all that this driver writes.

use modbus_client::wit::{DeviceValue, NumberRange, SettableKind, ValueTraits, WaitingCommand};
use modbus_client::{Block, Output, Span, Write, absolute, settable};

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

impl<'a> PowerLimit<'a> {
    fn of(model: &'a Model) -> Option<Self> {
        let find = |name| model.points.iter().find(|point| point.name.ends_with(name));
        Some(Self { model, percent: find(POWER_LIMIT)?, enabled: find(POWER_LIMIT_ENABLED)? })
    }

    fn shows(&self, point: &Point, blocks: &[Block]) -> bool {
        self.model.read(point, blocks).is_some()
    }
}

/// There are two if an inverter has both models.
fn limits_named<'a>(models: &'a [Model], name: &str) -> impl Iterator<Item = PowerLimit<'a>> {
    let limits = models.iter().filter_map(PowerLimit::of);
    limits.filter(move |limit| limit.percent.name == name || limit.enabled.name == name)
}

/// Returns the limit that commands write to, and its scale factor.
///
/// Some inverters implement the rest of the model, but mark the percentage as not implemented when it is read.
fn choose<'a>(models: &'a [Model], name: &str, blocks: &[Block]) -> Option<(PowerLimit<'a>, i16)> {
    let readable = limits_named(models, name).filter(|limit| limit.shows(limit.percent, blocks));
    let write_only = limits_named(models, name).filter(|limit| limit.shows(limit.enabled, blocks));
    readable.chain(write_only).find_map(|limit| {
        let (_, scale_factor) = limit.model.read_raw(limit.percent, blocks)?;
        Some((limit, scale_factor))
    })
}

/// Whether another model holds this model's limit. A percentage must not be reported with the flag of another model.
pub(crate) fn is_superseded(model: &Model, models: &[Model], blocks: &[Block]) -> bool {
    let chosen = PowerLimit::of(model).and_then(|limit| choose(models, &limit.percent.name, blocks));
    chosen.is_some_and(|(chosen, _)| chosen.model.location != model.location)
}

/// Declares the values that can be set, and their traits.
pub(crate) fn declare(models: &[Model], blocks: &[Block], output: &mut Output) {
    output.settables = Some(Vec::new());
    for PowerLimit { percent, enabled, .. } in models.iter().filter_map(PowerLimit::of) {
        if !output.settables.iter().flatten().any(|settable| settable.name == percent.name) {
            let step = choose(models, &percent.name, blocks).map(|(_, scale_factor)| resolution(scale_factor));
            declare_limit(&percent.name, &enabled.name, step, output);
        }
    }
}

/// For an inverter whose models are not known yet, so that rules for it are accepted.
pub(crate) fn declare_expected(output: &mut Output) {
    declare_limit(POWER_LIMIT, POWER_LIMIT_ENABLED, None, output);
}

fn declare_limit(percent: &str, enabled: &str, step: Option<f64>, output: &mut Output) {
    let range = NumberRange { min: Some(0.0), max: Some(MAX_PERCENT), step, unit: Some("%".to_owned()) };
    let settables = output.settables.get_or_insert_default();
    settables.push(settable(percent, SettableKind::Number(range)));
    settables.push(settable(enabled, SettableKind::OnOff));
    output.traits.push(ValueTraits { advisory_step: true, enabled_by: Some(enabled.to_owned()), ..absolute(percent) });
    output.traits.push(absolute(enabled));
}

fn resolution(scale_factor: i16) -> f64 {
    // Dividing by an exact power gives the float that is closest to a decimal fraction.
    let power = 10_f64.powi(scale_factor.abs().into());
    if scale_factor < 0 { 1.0 / power } else { power }
}

/// Returns the reads that confirm the model's address, and fetch its current scale factor.
pub(crate) fn reads(models: &[Model], name: &str, max_registers: u16) -> Vec<Span> {
    limits_named(models, name).flat_map(|limit| limit.model.reads(max_registers)).collect()
}

/// Returns the writes in order. An unchanged limit is written too, because that restarts the inverter's revert timer.
pub(crate) fn encode(
    models: &[Model],
    command: &WaitingCommand,
    blocks: &[Block],
    use_multiple: bool,
) -> Result<Vec<Write>, String> {
    let (limit, scale_factor) = choose(models, &command.name, blocks)
        .ok_or("the device does not implement the power limit of model 123 or 704")?;
    let write = |point: &Point, raw: u16| Write {
        block: Block { span: limit.model.span(point.registers()), bytes: raw.to_be_bytes().to_vec() },
        use_multiple,
        other_bits: Vec::new(),
        is_write_only: limit.model.read_raw(point, blocks).is_some() && !limit.shows(point, blocks),
    };
    match command.value {
        Some(DeviceValue::OnOff(is_on)) if command.name == limit.enabled.name => {
            Ok(vec![write(limit.enabled, is_on.into())])
        }
        // Enabling comes last, so that an old percentage never takes effect. Some inverters need it for every change.
        Some(DeviceValue::Number(percent)) if command.name == limit.percent.name => {
            Ok(vec![write(limit.percent, unscale(percent, scale_factor)?), write(limit.enabled, 1)])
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
