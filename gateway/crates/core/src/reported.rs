//! How the values that devices report reach commands and rules, which are in higher crates.
//!
//! The [`ValueObserver`] sees values before their commit, and its [`Reaction`] joins that commit. So a reading and its
//! consequences are stored together or not at all, and a command waits for only one flush.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{Reading, ReadingValue, StoredReadings};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_plugin::DeviceValue;

pub use super::device_data::object::Arrival;
use super::device_data::object::NewObject;
use super::discrete::cache::DiscreteReport;
use super::error::ApiError;
use super::parsed_object::ParsedObject;

/// Values of one device and time, in the form in which they are stored.
#[derive(Clone, Copy)]
pub enum ReportedValues<'a> {
    /// Numeric readings.
    Measurement(&'a NewObject),
    /// On/off and text values, and those that are unavailable.
    Discrete(&'a DiscreteReport),
}

impl ReportedValues<'_> {
    /// When and how their message reached the gateway.
    #[must_use]
    pub fn arrival(self) -> Arrival {
        match self {
            Self::Measurement(measurement) => measurement.arrival,
            Self::Discrete(report) => report.arrival,
        }
    }

    pub(super) fn skips_history(self) -> bool {
        self.arrival().skips_history
    }

    /// When the values were measured, in ms since the epoch.
    #[must_use]
    pub fn time_ms(self) -> i64 {
        match self {
            Self::Measurement(measurement) => measurement.time_ms,
            Self::Discrete(report) => report.time_ms,
        }
    }

    /// Calls `visit` with every reading, in the sender's order.
    pub fn for_each(self, visit: impl FnMut(Reading<'_>)) {
        match self {
            Self::Measurement(measurement) => StoredReadings::Measurement(&measurement.body).for_each(visit),
            Self::Discrete(report) => StoredReadings::Discrete(&report.values).for_each(visit),
        }
    }

    /// Extracts the values whose displayed names `is_wanted` accepts. Returns `None` if there are none.
    pub fn extract(self, device: u64, mut is_wanted: impl FnMut(&str) -> bool) -> Option<ValueReport> {
        let mut report =
            ValueReport { arrival: self.arrival(), ..ValueReport::new(device, self.time_ms(), Vec::new()) };
        self.for_each(|reading| {
            let name = reading.name.displayed();
            if !is_wanted(&name) {
                return;
            }
            let name = Arc::<str>::from(name);
            if let ReadingValue::Number(number) = reading.value
                && !number.unit.is_empty()
            {
                report.units.push((name.clone(), Arc::from(&*number.unit)));
            }
            match DeviceValue::from_reading(reading.value) {
                Some(value) => report.values.push((name, value)),
                // A retained state can be months old.
                None if self.skips_history() => {}
                None => report.unavailable.push(name),
            }
        });
        (!report.values.is_empty() || !report.unavailable.is_empty()).then_some(report)
    }
}

/// Reported values, each with the id of its device.
pub type ReportedIter<'a> = dyn Iterator<Item = (u64, ReportedValues<'a>)> + 'a;

/// The values of one message that the observer has selected.
#[derive(Clone)]
pub struct ValueReport {
    /// The id of the managed object that they belong to.
    pub device: u64,
    /// When they were measured.
    pub time_ms: i64,
    /// When and how the message reached the gateway.
    pub arrival: Arrival,
    /// Each with its name.
    pub values: Vec<(Arc<str>, DeviceValue)>,
    /// The names for which the source has said that it has no value.
    pub unavailable: Vec<Arc<str>>,
    /// The name and the unit of each number that has one.
    pub units: Vec<(Arc<str>, Arc<str>)>,
}

impl ValueReport {
    /// A report of good values that has not come in a message.
    #[must_use]
    pub fn new(device: u64, time_ms: i64, values: Vec<(Arc<str>, DeviceValue)>) -> Self {
        Self { device, time_ms, arrival: Arrival::default(), values, unavailable: Vec::new(), units: Vec::new() }
    }
}

/// What the observer adds to a commit, besides rows and messages. It does not count as activity of the devices.
#[derive(Default)]
pub struct Reaction {
    /// An alarm replaces the text and severity of the open alarm of its type.
    pub objects: Vec<(u64, ParsedObject)>,
    /// On/off and text values to store, each with the id of its device.
    pub reports: Vec<(u64, DiscreteReport)>,
    /// Dropped once the request is queued, so that reactions are committed in the order in which they were decided.
    pub order_guard: Option<Box<dyn Send + Sync>>,
}

/// Acts on the values that devices report.
pub trait ValueObserver: Send + Sync {
    /// Whether these values must not wait for a deferred commit.
    fn awaits(&self, tenant: &Tenant, reported: &mut ReportedIter<'_>) -> bool;

    /// Sees all reported values, and returns those for [`ValueObserver::react`].
    fn observe(&self, tenant: &Tenant, reported: &mut ReportedIter<'_>) -> Vec<ValueReport>;

    /// Decides what follows from the values of `request`. The caller must hold no object lock.
    fn react<'a>(
        &'a self,
        tenant: &'a Tenant,
        reports: Vec<ValueReport>,
        request: &'a mut PipelineRequest,
    ) -> BoxFuture<'a, Result<Reaction, ApiError>>;

    /// Acts from memory on values that the store cannot take. Call it in the order of arrival. The same values may be
    /// shown again, here or to [`ValueObserver::react`].
    fn react_unstored<'a>(&'a self, tenant: &'a Tenant, reports: Vec<ValueReport>) -> BoxFuture<'a, ()>;

    /// Called after a client has acknowledged or cleared an alarm of this type.
    fn on_alarm_acknowledged(&self, tenant: &Tenant, kind: &str);

    /// Called between the commit and the sending of a command from a user or an uplink.
    fn on_manual_set(&self, tenant: &Tenant, device: u64, name: &str, value: &DeviceValue);
}
