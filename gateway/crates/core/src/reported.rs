//! How the values that devices report reach commands and rules, which are in higher crates.
//!
//! The [`ValueObserver`] sees values before their commit, and its [`Reaction`] joins that commit. So a reading and its
//! consequences are stored together or not at all, and a command waits for only one flush.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{Reading, ReadingValue, StoredReadings};
use tidegate_engine::pipeline::PipelineRequest;
use tidegate_plugin::DeviceValue;

use super::device_data::object::NewObject;
pub use super::device_data::object::{Arrival, Timing};
use super::discrete::cache::DiscreteReport;
use super::error::ApiError;
use super::parsed_object::ParsedObject;
use crate::gate::Power;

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

    pub(super) fn is_forecast(self) -> bool {
        self.arrival().timing == Timing::Forecast
    }

    /// When the values were measured, in ms since the epoch by the gateway's clock.
    #[must_use]
    pub fn time_ms(self) -> i64 {
        let dated_ms = match self {
            Self::Measurement(measurement) => measurement.time_ms,
            Self::Discrete(report) => report.time_ms,
        };
        self.arrival().current_ms(dated_ms).unwrap_or(dated_ms)
    }

    /// Calls `visit` with every reading, in the sender's order.
    pub fn for_each(self, visit: impl FnMut(Reading<'_>)) {
        match self {
            Self::Measurement(measurement) => measurement.readings().for_each(visit),
            Self::Discrete(report) => StoredReadings::Discrete(&report.values).for_each(visit),
        }
    }

    /// Extracts the readings whose displayed names `is_wanted` accepts, without units. Returns `None` if there are none.
    pub fn extract(self, device: u64, is_wanted: impl FnMut(&str) -> bool) -> Option<ValueReport> {
        self.extract_with_units(device, is_wanted, |_| false)
    }

    /// Like [`ReportedValues::extract`], and copies the units of the numbers whose names `needs_unit` accepts.
    pub fn extract_with_units(
        self,
        device: u64,
        mut is_wanted: impl FnMut(&str) -> bool,
        needs_unit: impl Fn(&str) -> bool,
    ) -> Option<ValueReport> {
        let mut readings = Vec::new();
        self.for_each(|Reading { name, value }| {
            let name = name.displayed();
            if !is_wanted(&name) {
                return;
            }
            let unit = match value {
                // A retained state can be months old.
                ReadingValue::Unavailable if self.skips_history() => return,
                ReadingValue::Number(number) if !number.unit.is_empty() && needs_unit(&name) => {
                    Some(Arc::from(&*number.unit))
                }
                _ => None,
            };
            readings.push(OwnedReading { name: name.into(), value: DeviceValue::from_reading(value), unit });
        });
        let report = ValueReport { device, time_ms: self.time_ms(), arrival: self.arrival(), readings };
        (!report.readings.is_empty()).then_some(report)
    }
}

/// A [`Reading`] that outlives its message.
#[derive(Clone, Debug, PartialEq)]
pub struct OwnedReading {
    /// In its displayed form.
    pub name: Arc<str>,
    /// `None` if the source has said that it has no value.
    pub value: Option<DeviceValue>,
    /// The unit of a number, if it has one and the receiver has asked for it.
    pub unit: Option<Arc<str>>,
}

impl OwnedReading {
    /// A good reading without a unit.
    #[must_use]
    pub fn new(name: Arc<str>, value: DeviceValue) -> Self {
        Self { name, value: Some(value), unit: None }
    }

    /// Says that the source has no value of this name.
    #[must_use]
    pub fn unavailable(name: Arc<str>) -> Self {
        Self { name, value: None, unit: None }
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
    /// In the sender's order.
    pub readings: Vec<OwnedReading>,
}

impl ValueReport {
    /// A report of good values that has not come in a message.
    #[must_use]
    pub fn new(device: u64, time_ms: i64, values: Vec<(Arc<str>, DeviceValue)>) -> Self {
        let readings = values.into_iter().map(|(name, value)| OwnedReading::new(name, value)).collect();
        Self { device, time_ms, arrival: Arrival::default(), readings }
    }

    /// The good readings, each with its name.
    pub fn values(&self) -> impl Iterator<Item = (&str, &DeviceValue)> {
        self.readings.iter().filter_map(|reading| Some((&*reading.name, reading.value.as_ref()?)))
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
    /// The reports of a deferred request that have changed only the observer's memory. While the caller keeps them, an
    /// observer that has to load the stored values again does not lose them.
    pub uncommitted: Option<Arc<Vec<ValueReport>>>,
}

/// What the observer needs of values whose commit could be deferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ObserverNeed {
    /// It does not use them.
    #[default]
    Nothing,
    /// It must see them now; see `value_preview.rs`.
    Preview,
    /// They must be committed now.
    Commit,
}

/// What a change does if rules could no longer set a value afterwards. The names are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum TargetLossPolicy {
    /// It is refused, so that the client can ask its user.
    Ask,
    /// The rules switch off first, and the change is refused unless the devices confirm that.
    #[default]
    RequireConfirmation,
    /// Like `RequireConfirmation`, for a change that nobody watches. If it may be the repair of a route that no longer
    /// works, such as a new address, it goes on without a confirmation.
    Unattended,
    /// The rules switch off first, and the change goes on whether or not the devices confirm that.
    IgnoreUnconfirmed,
}

/// The identifier of the error for a change that was not made, because equipment may still be on.
pub const TARGET_UNCONFIRMED: &str = "rule/TargetUnconfirmed";

/// See [`ValueObserver::secure_devices`].
pub type FinishSecuring = Box<dyn FnOnce() + Send>;

/// Acts on the values that devices report.
pub trait ValueObserver: Send + Sync {
    /// Whether these values can wait for a deferred commit.
    fn need(&self, tenant: &Tenant, reported: &mut ReportedIter<'_>) -> ObserverNeed;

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

    /// Runs a deletion of measurements of `source`, or of any device, and forgets the current values that it deletes.
    /// The caller must hold no object lock.
    fn observe_deletion<'a>(
        &'a self,
        tenant: &'a Tenant,
        source: Option<u64>,
        deletion: BoxFuture<'a, Result<(), ApiError>>,
    ) -> BoxFuture<'a, Result<(), ApiError>>;

    /// Called at a centre, once it has stored that a device's readings come from other hardware since `time_ms`.
    fn on_hardware_changed<'a>(&'a self, tenant: &'a Tenant, device: u64, time_ms: i64) -> BoxFuture<'a, ()>;

    /// The names of the device's values that commands can set.
    fn settable_names<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<Vec<String>, ApiError>>;

    /// Whether the tenant has, or has had, rules.
    fn has_rules(&self, tenant: &Tenant) -> bool;

    /// Sends these devices the last commands of their rules, and waits for them. Call the result once they are deleted.
    /// Until then the rules switch nothing on there; if it is dropped instead, they restore their values. The caller
    /// must hold no object lock.
    fn secure_devices<'a>(
        &'a self,
        tenant: &'a Tenant,
        devices: BTreeSet<u64>,
        policy: TargetLossPolicy,
    ) -> BoxFuture<'a, Result<FinishSecuring, ApiError>>;

    /// Called after these devices have withdrawn commands. Their old routes take safe commands until `routes` is dropped.
    fn on_commands_withdrawn(&self, tenant: &Tenant, devices: BTreeSet<u64>, routes: Box<dyn Send>);

    /// Called after a client has acknowledged an alarm of this type.
    fn on_alarm_acknowledged(&self, tenant: &Tenant, kind: &str);

    /// Called after a client has cleared or deleted an open alarm of this type.
    fn on_alarm_cleared(&self, tenant: &Tenant, device: u64, kind: &str);

    /// Whether a rule reads or sets a value of the device with this external id. A rule with `*` uses every address.
    fn uses_address(&self, tenant: &Tenant, address: &str) -> bool;

    /// What it takes to change the rules that use a selected value. `selects` gets the address and the value's name as a
    /// rule has them, and the result describes the change as `action`.
    fn powers_of_rules(&self, tenant: &Tenant, action: &str, selects: &dyn Fn(&str, &str) -> bool) -> Vec<Power>;

    /// Called between the commit and the sending of a command from a user or an uplink.
    fn on_manual_set(&self, tenant: &Tenant, device: u64, name: &str, value: &DeviceValue);
}
