//! A model of a thermometer, a meter, a motion sensor or a bell, and of the broker at which its messages may wait.

use std::collections::VecDeque;

use super::circuit::{Circuit, HIGH, LOW, MIDDLE, UNITS};
use super::clock::MINUTE_MS;
use super::random::Random;
use super::sensor_quality::{LAST_INTERVAL_MS, SensorQuality};

const REPORT_INTERVAL_MS: i64 = 90_000;

pub(super) struct WaitingReading {
    pub(super) value: f64,
    /// The gateway's time when this run first got it, and could not store it.
    pub(super) refused_ms: Option<i64>,
}

pub(super) struct Sensor {
    /// Otherwise it sends events, which are numbered.
    has_level: bool,
    pub(super) reports_only_changes: bool,
    /// Whether another broker keeps its messages until the gateway has stored them.
    pub(super) is_bridged: bool,
    /// How far its clock is ahead, if it dates its readings.
    pub(super) clock_error_ms: Option<i64>,
    /// The unit in which it sends its numbers.
    pub(super) unit: &'static str,
    value: f64,
    next_change_ms: i64,
    next_report_ms: i64,
    /// Until then, the sensor or its bridge is not connected.
    pub(super) away_until_ms: i64,
    pub(super) waiting: VecDeque<WaitingReading>,
    /// When the gateway last had all messages.
    pub(super) caught_up_ms: i64,
    pub(super) quality: SensorQuality,
    /// When it reports again after it was offline or dead.
    pub(super) return_ms: Option<i64>,
}

impl Sensor {
    pub(super) fn new(circuit: &Circuit, random: &mut Random, now_ms: i64) -> Self {
        Self {
            has_level: circuit.has_state(),
            reports_only_changes: !circuit.has_state() || random.one_in(3),
            is_bridged: random.one_in(if circuit.is_button() { 2 } else { 4 }),
            clock_error_ms: None,
            unit: UNITS[0],
            value: 0.0,
            next_change_ms: if circuit.has_sensor() { now_ms + MINUTE_MS } else { i64::MAX },
            next_report_ms: i64::MAX,
            away_until_ms: 0,
            waiting: VecDeque::new(),
            caught_up_ms: now_ms,
            quality: SensorQuality::default(),
            return_ms: None,
        }
    }

    /// Returns the reading that it sends now, if any.
    pub(super) fn tick(&mut self, random: &mut Random, now_ms: i64) -> Option<f64> {
        if self.return_ms.take_if(|return_ms| *return_ms <= now_ms).is_some() {
            self.quality.death_ms = None;
            self.next_change_ms = now_ms;
        } else if self.return_ms.is_some() {
            let is_alive = self.quality.death_ms.is_some_and(|death_ms| now_ms < death_ms);
            return (is_alive && now_ms % LAST_INTERVAL_MS < LAST_INTERVAL_MS / 2).then_some(self.value);
        }
        if now_ms >= self.next_change_ms {
            self.value = if self.has_level { random.pick(&[LOW, LOW, MIDDLE, HIGH, HIGH]) } else { self.value + 1.0 };
            self.next_change_ms = now_ms + random.duration_ms(&[20, 600, 1_800]);
        } else if now_ms < self.next_report_ms {
            return None;
        }
        if !self.reports_only_changes {
            self.next_report_ms = now_ms + REPORT_INTERVAL_MS;
        }
        Some(self.value)
    }
}
