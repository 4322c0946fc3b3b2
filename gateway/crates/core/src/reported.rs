//! How the values that devices report reach commands and rules, which are in higher crates.
//!
//! The [`ValueObserver`] sees values before their commit, and its [`Reaction`] joins that commit. So a reading and its
//! consequences are stored together or not at all, and a command waits for only one flush.

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use tidegate_base::message::Tenant;
use tidegate_base::reading::{ValueName, for_each_value};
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
    /// On/off and text values.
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

    /// Extracts the values whose displayed names `is_wanted` accepts. Returns `None` if there are none.
    pub fn extract(self, device: u64, mut is_wanted: impl FnMut(&str) -> bool) -> Option<ValueReport> {
        let mut values = Vec::new();
        let (time_ms, arrival) = match self {
            Self::Measurement(measurement) => {
                let body = ["{", str::from_utf8(&measurement.body).ok()?, "}"].concat();
                let parsed = for_each_value(&body, |value| {
                    let name = displayed(value.name);
                    if is_wanted(&name) {
                        values.push((Arc::from(name), DeviceValue::Number(value.number)));
                    }
                    Ok(())
                });
                parsed.expect("invariant: the measurement has been validated");
                (measurement.time_ms, measurement.arrival)
            }
            Self::Discrete(report) => {
                let wanted = report.values.iter().filter(|(name, _)| is_wanted(name));
                values.extend(wanted.map(|(name, value)| (Arc::from(name.as_str()), value.into())));
                (report.time_ms, report.arrival)
            }
        };
        (!values.is_empty()).then_some(ValueReport { device, time_ms, arrival, values })
    }
}

fn displayed(name: ValueName<'_>) -> Cow<'_, str> {
    if name.fragment == name.series { name.series.into() } else { [name.fragment, ".", name.series].concat().into() }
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
