//! Turns a poll into values.
//!
//! Most devices implement only a part of their models. So a point is reported as unavailable only if it has had a
//! reading. The decoder's state has the names of those points, one per line.

use std::collections::BTreeSet;

use modbus_client::{Output, Poll, Series};
use readings::text::push_number;

use crate::catalog::Role;
use crate::model::Model;
use crate::point::{Point, Reading};
use crate::{power_factor, power_limit};

/// The gateway shows no more numbers of a device, and their names fit its limit on a state.
const MAX_REMEMBERED: usize = 1000;

/// Skips the points whose names are `taken` by plain registers.
pub(crate) fn decode(models: &[Model], taken: &BTreeSet<&str>, poll: &Poll, state: &mut Vec<u8>, output: &mut Output) {
    let gaps = poll.gaps();
    let mut reported = BTreeSet::new();
    let mut remembered = BTreeSet::new();
    let mut pending = BTreeSet::new();
    for model in models.iter().filter(|model| !power_limit::is_superseded(model, models, &poll.blocks)) {
        for point in model.points.iter().filter(|point| !taken.contains(point.name.as_str())) {
            let name = point.name.as_str();
            let Some((reading, _)) = model.read(point, &poll.blocks) else {
                if model.is_pending(point, &poll.blocks, &gaps) {
                    pending.insert(name);
                }
                continue;
            };
            // Several models can have the same value.
            if reported.insert(name) {
                report(model.role, point, power_factor::correct(reading, point, model, &poll.blocks), output);
            }
            // A failed poll does not change the serial number.
            if model.role != Role::Common {
                remembered.insert(name);
            }
        }
    }

    let previous = String::from_utf8_lossy(state).into_owned();
    let awaits_scan = models.is_empty() && !gaps.is_conclusive();
    for name in previous.lines().filter(|name| !reported.contains(name) && !taken.contains(name)) {
        if awaits_scan || pending.contains(name) {
            remembered.insert(name);
        } else {
            output.unavailable.push(name.to_owned());
        }
    }
    *state = Vec::from_iter(remembered.into_iter().take(MAX_REMEMBERED)).join("\n").into_bytes();
}

fn report(role: Role, point: &Point, reading: Reading, output: &mut Output) {
    match reading {
        Reading::Number(number) => {
            let mut json = String::new();
            push_number(number, &mut json);
            output.number(&Series::new(&point.name, point.unit.symbol), json);
        }
        Reading::OnOff(is_on) => output.on_off(&Series::new(&point.name, point.unit.symbol), is_on),
        Reading::Text(text) => output.text(&point.name, text),
    }
    output.describe(&point.name, point.unit.class, role == Role::Common);
}
