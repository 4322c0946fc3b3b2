//! A model of a plug, an inverter or a gate.

use tidegate_core::discrete::ONLINE;
use tidegate_plugin::{DeviceValue, TimerRequest};

use super::circuit::{Circuit, Purpose};
use super::clock::{MINUTE_MS, SECOND_MS};
use super::journal::{ChangeCause, Issuer, Observation};
use super::random::Random;
use crate::spec::Name;

pub(super) const VALUE: &str = "value";
pub(super) const ENABLED: &str = "enabled";
const POLL_INTERVAL_MS: i64 = 20 * SECOND_MS;
const TELEMETRY_INTERVAL_MS: i64 = 5 * MINUTE_MS;
const REVERT_MS: i64 = 5 * MINUTE_MS;

/// How commands get to the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Link {
    CleanSession,
    PersistentSession,
    /// A hub takes commands even while the device is away.
    Hub,
    Driver,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct DeviceModel {
    pub(super) link: Link,
    /// Whether the gateway learns when it connects and disconnects.
    pub(super) has_availability: bool,
    /// Otherwise it also answers each command, and reports regularly. All report when they connect.
    reports_only_changes: bool,
    /// `None` is its last state.
    power_on_state: Option<bool>,
    has_revert_timer: bool,
}

/// The values in one message.
pub(super) type Values = Vec<(Name, DeviceValue)>;

pub(super) struct Device {
    circuit: Circuit,
    pub(super) model: DeviceModel,
    is_on: bool,
    /// An inverter still shows a limit that it has disabled.
    is_disabled: bool,
    timer_end_ms: Option<i64>,
    pub(super) is_connected: bool,
    away_until_ms: i64,
    pub(super) commands_to_lose: i64,
    pub(super) refuses_until_ms: i64,
    next_report_ms: i64,
    /// The messages that reach the gateway in the next second.
    pub(super) in_flight: Vec<Values>,
    pub(super) observations: Vec<Observation>,
}

impl Device {
    pub(super) fn new(circuit: &Circuit, random: &mut Random) -> Self {
        let link = match circuit.purpose {
            Purpose::ExportLimit => Link::Driver,
            _ if circuit.publishes => random.pick(&[Link::CleanSession, Link::PersistentSession]),
            _ => random.pick(&[Link::CleanSession, Link::CleanSession, Link::PersistentSession, Link::Hub]),
        };
        let model = DeviceModel {
            link,
            has_availability: matches!(link, Link::Hub | Link::Driver) || !(circuit.publishes || random.one_in(3)),
            reports_only_changes: link != Link::Driver && random.one_in(2),
            power_on_state: random.pick(&[None, Some(false), Some(link != Link::Driver)]),
            has_revert_timer: link == Link::Driver && random.one_in(2),
        };
        Self {
            circuit: circuit.clone(),
            model,
            is_on: false,
            is_disabled: false,
            timer_end_ms: None,
            is_connected: false,
            away_until_ms: 0,
            commands_to_lose: 0,
            refuses_until_ms: 0,
            next_report_ms: 0,
            in_flight: Vec::new(),
            observations: Vec::new(),
        }
    }

    pub(super) fn tick(&mut self, is_gateway_running: bool, now_ms: i64) {
        if self.timer_end_ms.take_if(|end_ms| *end_ms <= now_ms).is_some() && self.is_on {
            self.is_disabled = self.model.link == Link::Driver;
            self.change(false, ChangeCause::Timer);
        }
        if !self.is_connected && is_gateway_running && now_ms >= self.away_until_ms {
            self.is_connected = true;
            self.observations.push(Observation::Connected);
            if self.model.link != Link::Driver {
                self.report_availability(true);
            }
            self.next_report_ms = now_ms;
        }
        if self.is_connected && now_ms >= self.next_report_ms {
            self.report();
            self.next_report_ms = match self.model.link {
                Link::Driver => now_ms + POLL_INTERVAL_MS,
                _ if self.model.reports_only_changes => i64::MAX,
                _ => now_ms + TELEMETRY_INTERVAL_MS,
            };
        }
    }

    pub(super) fn disconnect(&mut self, until_ms: i64) {
        self.away_until_ms = self.away_until_ms.max(until_ms);
        if self.is_connected {
            self.is_connected = false;
            self.in_flight.clear();
            self.observations.push(Observation::Disconnected);
            self.report_availability(false);
        }
    }

    /// A hub or a driver says after a start that the device is not there yet.
    pub(super) fn on_gateway_start(&mut self, until_ms: i64) {
        self.disconnect(until_ms);
        if matches!(self.model.link, Link::Hub | Link::Driver) {
            self.report_availability(false);
        }
    }

    pub(super) fn restart(&mut self, until_ms: i64) {
        self.disconnect(until_ms);
        let has_lease = self.model.link != Link::Driver && self.timer_end_ms.take().is_some();
        // A device with a lease has to power on in its safe state.
        let Some(is_on) = has_lease.then_some(false).or(self.model.power_on_state) else { return };
        if is_on != self.is_on {
            self.is_disabled = self.model.link == Link::Driver;
            self.change(is_on, ChangeCause::Restart);
        }
    }

    pub(super) fn switch_by_hand(&mut self) {
        self.is_disabled = false;
        self.change(!self.is_on, ChangeCause::Hand);
    }

    /// Returns false if the command is lost.
    pub(super) fn receive(&mut self, command: u64, issuer: Issuer, is_on: bool, now_ms: i64) -> bool {
        if self.commands_to_lose > 0 || now_ms < self.refuses_until_ms {
            self.commands_to_lose = 0.max(self.commands_to_lose - 1);
            self.observations.push(Observation::CommandLost);
            return false;
        }
        self.observations.push(Observation::Executed { command, issuer, is_on });
        self.is_disabled = false;
        if self.model.has_revert_timer {
            self.timer_end_ms = Some(now_ms + REVERT_MS);
        }
        if is_on != self.is_on && !self.circuit.is_button() {
            self.change(is_on, ChangeCause::Command(issuer));
        } else if !self.model.reports_only_changes && self.model.link != Link::Driver {
            self.report();
        }
        true
    }

    pub(super) fn set_timer(&mut self, request: TimerRequest, now_ms: i64) {
        self.timer_end_ms = match request {
            TimerRequest::Start { duration_ms } => Some(now_ms + i64::from(duration_ms)),
            TimerRequest::Cancel => None,
        };
    }

    fn change(&mut self, is_on: bool, cause: ChangeCause) {
        self.is_on = is_on;
        self.observations.push(Observation::Changed { is_on, cause });
        if self.is_connected && self.model.link != Link::Driver {
            self.report();
        }
    }

    fn report(&mut self) {
        if self.circuit.publishes || self.circuit.is_button() {
            return;
        }
        let mut values = vec![(VALUE.into(), self.circuit.value(self.is_on || self.is_disabled))];
        if self.model.link == Link::Driver {
            values.push((ENABLED.into(), DeviceValue::OnOff(!self.is_disabled)));
            values.push((ONLINE.into(), DeviceValue::OnOff(true)));
        }
        self.in_flight.push(values);
    }

    fn report_availability(&mut self, is_online: bool) {
        if self.model.has_availability {
            self.in_flight.push(vec![(ONLINE.into(), DeviceValue::OnOff(is_online))]);
        }
    }
}

/// The state that a message shows, if it shows one.
pub(super) fn reported_state(values: &Values) -> Option<bool> {
    let get = |name: &str| values.iter().find(|(own, _)| &**own == name).map(|(_, value)| Circuit::is_on(value));
    Some(get(VALUE)? && get(ENABLED) != Some(false))
}
