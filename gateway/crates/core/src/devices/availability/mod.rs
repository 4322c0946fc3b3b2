//! Monitors whether devices still send data, if they opt in with `c8y_RequiredAvailability` (Cumulocity, "Device
//! availability").
//!
//! The time of a device's last message is kept in memory, so a message causes no write. The stored object is updated
//! when the status changes, and at least once an hour while messages arrive.

pub mod silence;

use std::borrow::Cow;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use sqlx::{Row as _, SqlitePool};
use tidegate_base::clock::Clock;
use tidegate_base::fast_hash::FastHashMap;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonLimits};
use tidegate_base::message::Tenant;
use tidegate_base::time::timestamps;

use crate::device_data::object::{raw_field, with_braces};
use crate::device_data::update_rules::merge;

/// The fragment that enables monitoring: `{"responseInterval": MINUTES}`.
pub(crate) const REQUIRED_AVAILABILITY: &str = "c8y_RequiredAvailability";
const RESPONSE_INTERVAL: &str = "responseInterval";
const AVAILABILITY: &str = "c8y_Availability";
const CONNECTION: &str = "c8y_Connection";
const MINUTE_MS: f64 = 60_000.0;
/// Longer intervals are clamped to this, as in Cumulocity.
const MAX_INTERVAL_MINUTES: f64 = 32_767.0;
/// A device that sends once per interval is sometimes late. The grace period is a quarter of the interval, up to this
/// limit.
const MAX_GRACE_MS: i64 = 60_000;
/// How far the stored time of the last message may lag behind the real one.
const MAX_STORED_LAG_MS: u64 = 3_600_000;
/// A time that lies further back than any interval.
const LONG_AGO_MS: i64 = i64::MIN / 2;

/// Whether a device sends data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AvailabilityStatus {
    /// The device sent a message within its interval.
    Available,
    /// The device has been silent for longer than its interval.
    Unavailable,
    /// Silence raises no alarm.
    Maintenance,
}

/// The availability that is reported for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AvailabilityState {
    /// Whether the device sends data.
    pub(crate) status: AvailabilityStatus,
    /// The wall-clock time of the last message.
    pub(crate) last_message_ms: i64,
}

#[derive(Debug)]
struct MonitoredDevice {
    tenant: Tenant,
    /// How long the device may be silent. Zero or negative in maintenance. `None` if it is no longer monitored but its
    /// alarm is still open.
    interval_ms: Option<i64>,
    /// The state in the stored object.
    stored: Option<AvailabilityState>,
    last_message_ms: AtomicI64,
    /// The time of the last message on the monotonic clock. For a device that was available, startup counts as a
    /// message, because the gateway could not receive any while it was off.
    last_seen_ms: AtomicI64,
}

/// The availability of all monitored devices.
#[derive(Debug, Default)]
pub struct AvailabilityMonitor(RwLock<FastHashMap<u64, MonitoredDevice>>);

impl AvailabilityStatus {
    const ALL: [Self; 3] = [Self::Available, Self::Unavailable, Self::Maintenance];

    fn name(self) -> &'static str {
        match self {
            Self::Available => "AVAILABLE",
            Self::Unavailable => "UNAVAILABLE",
            Self::Maintenance => "MAINTENANCE",
        }
    }

    /// Messages arrive as individual requests, so a device is never reported as connected.
    fn connection_status(self) -> &'static str {
        if self == Self::Maintenance { self.name() } else { "DISCONNECTED" }
    }
}

impl AvailabilityState {
    /// Whether the device has an unavailability alarm.
    #[must_use]
    pub(crate) fn is_unavailable(&self) -> bool {
        self.status == AvailabilityStatus::Unavailable
    }

    /// Parses the value of [`AVAILABILITY`].
    fn parse(availability: &str) -> Option<Self> {
        let text = |name| json::string(raw_field(availability, name)?, name).ok();
        let name = text("status")?;
        let status = AvailabilityStatus::ALL.into_iter().find(|status| status.name() == name)?;
        Some(Self { status, last_message_ms: timestamps::parse(&text("lastMessage")?).ok()? })
    }
}

impl MonitoredDevice {
    fn current_state(&self, clock: &Clock) -> Option<AvailabilityState> {
        let interval_ms = self.interval_ms?;
        let silent_ms = clock.monotonic_ms() - self.last_seen_ms.load(Ordering::Relaxed);
        let status = if interval_ms <= 0 {
            AvailabilityStatus::Maintenance
        } else if silent_ms > interval_ms + MAX_GRACE_MS.min(interval_ms / 4) {
            AvailabilityStatus::Unavailable
        } else {
            AvailabilityStatus::Available
        };
        Some(AvailabilityState { status, last_message_ms: self.last_message_ms.load(Ordering::Relaxed) })
    }

    fn is_outdated(&self, clock: &Clock) -> bool {
        match (self.current_state(clock), self.stored) {
            (Some(current), Some(stored)) => {
                current.status != stored.status
                    || current.last_message_ms.abs_diff(stored.last_message_ms) > MAX_STORED_LAG_MS
            }
            (current, stored) => current != stored,
        }
    }

    fn has_alarm(&self) -> bool {
        self.stored.is_some_and(|stored| stored.is_unavailable())
    }
}

impl AvailabilityMonitor {
    /// Loads the monitored devices from the store.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn load(store: &SqlitePool, clock: &Clock) -> sqlx::Result<Self> {
        let monitor = Self::default();
        // The field names in `managed_object_shape` show which objects have the fragment.
        let mut rows = sqlx::query(
            "SELECT key.tenant, key.id, body FROM managed_object_shape AS shape
             JOIN managed_object_key AS key ON key.tenant = shape.tenant AND key.shape = shape.id
             JOIN managed_object ON managed_object.id = key.id WHERE instr(shape.names, ?)",
        )
        .bind(REQUIRED_AVAILABILITY)
        .fetch(store);
        while let Some(row) = rows.try_next().await? {
            let (tenant, id): (&str, i64) = (row.try_get(0)?, row.try_get(1)?);
            monitor.on_stored(&tenant.into(), id.cast_unsigned(), row.try_get(2)?, clock);
        }
        drop(rows);
        Ok(monitor)
    }

    /// Records that these devices have sent a message.
    pub fn record_activity(&self, devices: impl IntoIterator<Item = u64>, clock: &Clock) {
        let monitored = self.read();
        if monitored.is_empty() {
            return;
        }
        for device in devices.into_iter().filter_map(|id| monitored.get(&id)) {
            device.last_message_ms.store(clock.now_ms(), Ordering::Relaxed);
            device.last_seen_ms.store(clock.monotonic_ms(), Ordering::Relaxed);
        }
    }

    /// The availability of a device, or `None` if it is not monitored.
    #[must_use]
    pub(crate) fn state(&self, id: u64, clock: &Clock) -> Option<AvailabilityState> {
        self.read().get(&id)?.current_state(clock)
    }

    /// Whether a device is in maintenance, which suppresses its alarms.
    #[must_use]
    pub fn is_in_maintenance(&self, id: u64) -> bool {
        self.read().get(&id).and_then(|device| device.interval_ms).is_some_and(|interval_ms| interval_ms <= 0)
    }

    /// Whether a device has been silent for too long, for which it gets an alarm.
    #[must_use]
    pub fn is_unavailable(&self, id: u64, clock: &Clock) -> bool {
        self.state(id, clock).is_some_and(|state| state.is_unavailable())
    }

    /// Returns the body to store for an object, with the fragments that the gateway maintains brought up to date.
    #[must_use]
    pub fn prepare_for_store(&self, id: u64, body: &Bytes, clock: &Clock) -> Bytes {
        let monitored = self.read();
        let device = monitored.get(&id);
        let Some((interval_ms, _)) = parse_object(body) else {
            let was_monitored = device.is_some_and(|device| device.interval_ms.is_some());
            return if was_monitored { with_fragments(body, None) } else { body.clone() };
        };
        let status = if device.is_some_and(MonitoredDevice::has_alarm) {
            // The status only changes together with the alarm.
            AvailabilityStatus::Unavailable
        } else if interval_ms > 0 {
            AvailabilityStatus::Available
        } else {
            AvailabilityStatus::Maintenance
        };
        let last_message_ms =
            device.map_or_else(|| clock.now_ms(), |device| device.last_message_ms.load(Ordering::Relaxed));
        with_fragments(body, Some(AvailabilityState { status, last_message_ms }))
    }

    /// Returns the stored body with the current time of the last message, or `None` if it is up to date.
    #[must_use]
    pub fn refreshed_body(&self, id: u64, body: &Bytes) -> Option<Bytes> {
        let (last_message_ms, stored) = {
            let monitored = self.read();
            let device = monitored.get(&id).filter(|device| device.interval_ms.is_some())?;
            (device.last_message_ms.load(Ordering::Relaxed), device.stored?)
        };
        (last_message_ms != stored.last_message_ms)
            .then(|| with_fragments(body, Some(AvailabilityState { last_message_ms, ..stored })))
    }

    /// Returns the response to `GET …/availability`, or `None` if the device is not monitored.
    #[must_use]
    pub fn status_json(&self, id: u64, external_id: Option<&str>, clock: &Clock) -> Option<serde_json::Value> {
        let monitored = self.read();
        let device = monitored.get(&id)?;
        let AvailabilityState { status, last_message_ms } = device.current_state(clock)?;
        let minutes = (device.interval_ms? as f64 / MINUTE_MS).ceil();
        Some(serde_json::json!({
            "deviceId": id.to_string(),
            "externalId": external_id,
            "lastMessage": timestamps::format_ms(last_message_ms),
            "interval": format!("{minutes} minutes"),
            "dataStatus": status.name(),
            "connectionStatus": status.connection_status(),
        }))
    }

    /// Updates the monitor after an object was stored with this body, or was loaded at startup.
    pub(crate) fn on_stored(&self, tenant: &Tenant, id: u64, body: &[u8], clock: &Clock) {
        let parsed = parse_object(body);
        let mut monitored = self.write();
        let Some((interval_ms, stored)) = parsed else {
            match monitored.get_mut(&id) {
                Some(device) if device.has_alarm() => device.interval_ms = None,
                _ => drop(monitored.remove(&id)),
            }
            return;
        };
        let is_silent = stored.is_some_and(|stored| stored.is_unavailable());
        let device = monitored.entry(id).or_insert_with(|| MonitoredDevice {
            tenant: tenant.clone(),
            interval_ms: Some(interval_ms),
            stored,
            last_message_ms: stored.map_or_else(|| clock.now_ms(), |stored| stored.last_message_ms).into(),
            last_seen_ms: if is_silent { LONG_AGO_MS } else { clock.monotonic_ms() }.into(),
        });
        // A device that leaves maintenance gets a full interval.
        if device.interval_ms.is_some_and(|interval_ms| interval_ms <= 0) {
            device.last_seen_ms.store(clock.monotonic_ms(), Ordering::Relaxed);
        }
        (device.interval_ms, device.stored) = (Some(interval_ms), stored);
    }

    /// Returns the devices whose stored availability is out of date.
    #[must_use]
    pub(crate) fn outdated_devices(&self, clock: &Clock) -> Vec<(Tenant, u64)> {
        let monitored = self.read();
        let outdated = monitored.iter().filter(|(_, device)| device.is_outdated(clock));
        outdated.map(|(id, device)| (device.tenant.clone(), *id)).collect()
    }

    /// Returns the devices for which an unavailability alarm has been raised, and not ended.
    #[must_use]
    pub(crate) fn devices_with_alarms(&self) -> Vec<u64> {
        self.read().iter().filter(|(_, device)| device.has_alarm()).map(|(id, _)| *id).collect()
    }

    /// Returns the stored and the current state of a device, if the stored one is out of date.
    #[must_use]
    pub(crate) fn pending_change(
        &self,
        id: u64,
        clock: &Clock,
    ) -> Option<(Option<AvailabilityState>, Option<AvailabilityState>)> {
        let monitored = self.read();
        monitored
            .get(&id)
            .filter(|device| device.is_outdated(clock))
            .map(|device| (device.stored, device.current_state(clock)))
    }

    /// Records the state that was just stored for a device.
    pub(crate) fn set_stored_state(&self, id: u64, current: Option<AvailabilityState>) {
        let mut monitored = self.write();
        match monitored.get_mut(&id) {
            Some(device) if current.is_some() => device.stored = current,
            _ => drop(monitored.remove(&id)),
        }
    }

    /// Stops monitoring a deleted device.
    pub(crate) fn forget(&self, id: u64) {
        self.set_stored_state(id, None);
    }

    fn read(&self) -> RwLockReadGuard<'_, FastHashMap<u64, MonitoredDevice>> {
        self.0.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, FastHashMap<u64, MonitoredDevice>> {
        self.0.write()
    }
}

/// Returns the interval and the stored state of an object, if it asks to be monitored.
fn parse_object(body: &[u8]) -> Option<(i64, Option<AvailabilityState>)> {
    // Most objects lack the fragment, so avoid parsing them.
    memchr::memmem::find(body, REQUIRED_AVAILABILITY.as_bytes())?;
    let object = with_braces(body);
    let object = std::str::from_utf8(&object).ok()?;
    let interval_ms = parse_interval_ms(raw_field(object, REQUIRED_AVAILABILITY)?).ok()??;
    Some((interval_ms, raw_field(object, AVAILABILITY).and_then(AvailabilityState::parse)))
}

/// Parses the value of [`REQUIRED_AVAILABILITY`]. Returns `None` if it has no interval.
///
/// # Errors
/// If the interval is not a number.
pub(crate) fn parse_interval_ms(required: &str) -> Result<Option<i64>, InvalidInput> {
    let Some(raw) = raw_field(required, RESPONSE_INTERVAL).filter(|raw| !json::is_null(raw)) else { return Ok(None) };
    let minutes: f64 = raw.parse().map_err(|_| {
        InvalidInput::unreadable(RESPONSE_INTERVAL, "must be a number of minutes").within(REQUIRED_AVAILABILITY)
    })?;
    Ok(Some((minutes.clamp(-MAX_INTERVAL_MINUTES, MAX_INTERVAL_MINUTES) * MINUTE_MS).ceil() as i64))
}

/// Returns the body with the availability fragments set to `state`, or removed if it is `None`.
pub(crate) fn with_fragments(body: &Bytes, state: Option<AvailabilityState>) -> Bytes {
    let (availability, connection) = match state {
        None => ("null".to_owned(), "null".to_owned()),
        Some(AvailabilityState { status, last_message_ms }) => {
            let availability =
                serde_json::json!({"lastMessage": timestamps::format_ms(last_message_ms), "status": status.name()});
            (availability.to_string(), serde_json::json!({"status": status.connection_status()}).to_string())
        }
    };
    // An object at its size limit is still monitored.
    let patch = [(AVAILABILITY, Cow::Owned(availability)), (CONNECTION, Cow::Owned(connection))];
    merge(body, &patch, &JsonLimits::UNLIMITED, usize::MAX, |_, _| Ok(())).unwrap_or_else(|_| body.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const MONITORED: &str = r#""a":1,"c8y_RequiredAvailability":{"responseInterval":5}"#;
    const MINUTE: i64 = 60_000;

    /// Stores an object as the request handlers do, and returns its body.
    fn put(monitor: &AvailabilityMonitor, body: &str, clock: &Clock) -> String {
        let body = monitor.prepare_for_store(7, &Bytes::copy_from_slice(body.as_bytes()), clock);
        monitor.on_stored(&"t".into(), 7, &body, clock);
        String::from_utf8(body.to_vec()).unwrap()
    }

    /// The device's pending status change.
    fn status_change(
        monitor: &AvailabilityMonitor,
        clock: &Clock,
    ) -> Option<(Option<AvailabilityStatus>, Option<AvailabilityStatus>)> {
        let change = monitor.pending_change(7, clock);
        assert_eq!(monitor.outdated_devices(clock), Vec::from_iter(change.map(|_| ("t".into(), 7))));
        change.map(|(before, current)| (before.map(|state| state.status), current.map(|state| state.status)))
    }

    #[test]
    fn silence_and_messages_change_the_status() {
        let (monitor, clock) = (AvailabilityMonitor::default(), Clock::manual(0));
        let body = put(&monitor, MONITORED, &clock);
        let fragments = r#""c8y_Availability":{"lastMessage":"1970-01-01T00:00:00.000Z","status":"AVAILABLE"},"c8y_Connection":{"status":"DISCONNECTED"}"#;
        assert_eq!(body, format!("{MONITORED},{fragments}"));
        clock.advance(6 * MINUTE);
        // The wall clock does not matter.
        clock.jump(1 << 40);
        assert_eq!(status_change(&monitor, &clock), None);
        clock.advance(1);
        assert_eq!(
            status_change(&monitor, &clock),
            Some((Some(AvailabilityStatus::Available), Some(AvailabilityStatus::Unavailable)))
        );
        monitor.set_stored_state(7, monitor.pending_change(7, &clock).unwrap().1);
        assert_eq!(status_change(&monitor, &clock), None);
        // Updating the object does not make it available, even if the client sets the status.
        let changed = put(&monitor, &format!(r#"{MONITORED},"c8y_Availability":{{"status":"AVAILABLE"}}"#), &clock);
        assert!(changed.contains(r#""status":"UNAVAILABLE""#), "{changed}");
        // Neither does a restart.
        let restarted = AvailabilityMonitor::default();
        restarted.on_stored(&"t".into(), 7, changed.as_bytes(), &clock);
        assert_eq!(status_change(&restarted, &clock), None);
        restarted.record_activity([7, 8], &clock);
        assert_eq!(
            status_change(&restarted, &clock),
            Some((Some(AvailabilityStatus::Unavailable), Some(AvailabilityStatus::Available)))
        );
        let refreshed = restarted.refreshed_body(7, &changed.into()).unwrap();
        let last = format!(r#"{{"lastMessage":"{}","status":"UNAVAILABLE"}}"#, timestamps::format_ms(clock.now_ms()));
        assert!(String::from_utf8_lossy(&refreshed).contains(&last), "{refreshed:?}");
    }

    #[test]
    fn restart_grants_a_full_interval() {
        let (monitor, clock) = (AvailabilityMonitor::default(), Clock::manual(0));
        let body = put(&monitor, MONITORED, &clock);
        clock.advance(1000 * MINUTE);
        let restarted = AvailabilityMonitor::default();
        restarted.on_stored(&"t".into(), 7, body.as_bytes(), &clock);
        assert_eq!(status_change(&restarted, &clock), None);
        clock.advance(7 * MINUTE);
        assert_eq!(
            status_change(&restarted, &clock),
            Some((Some(AvailabilityStatus::Available), Some(AvailabilityStatus::Unavailable)))
        );
        assert_eq!(restarted.pending_change(7, &clock).unwrap().1.unwrap().last_message_ms, 0);
    }

    #[test]
    fn stored_time_is_refreshed_hourly() {
        let (monitor, clock) = (AvailabilityMonitor::default(), Clock::manual(1 << 40));
        put(&monitor, MONITORED, &clock);
        for jump in [60 * MINUTE, -120 * MINUTE] {
            clock.jump(jump);
            monitor.record_activity([7], &clock);
            assert_eq!(status_change(&monitor, &clock), None);
            clock.jump(jump.signum());
            monitor.record_activity([7], &clock);
            assert_eq!(
                status_change(&monitor, &clock),
                Some((Some(AvailabilityStatus::Available), Some(AvailabilityStatus::Available)))
            );
            clock.jump(-jump.signum());
        }
    }

    #[test]
    fn monitoring_is_opt_in() {
        let (monitor, clock) = (AvailabilityMonitor::default(), Clock::manual(0));
        let client_fragment = r#""c8y_Availability":{"status":"MINE"}"#;
        for body in [
            client_fragment.to_owned(),
            format!(r#"{client_fragment},"c8y_RequiredAvailability":{{}}"#),
            format!(r#"{client_fragment},"c8y_RequiredAvailability":5"#),
            format!(r#"{client_fragment},"x":"c8y_RequiredAvailability""#),
        ] {
            assert_eq!(put(&monitor, &body, &clock), body);
            assert_eq!(monitor.status_json(7, None, &clock), None);
        }
        put(&monitor, MONITORED, &clock);
        assert_eq!(monitor.status_json(7, None, &clock).unwrap()["interval"], "5 minutes");
        assert_eq!(put(&monitor, &format!(r#"{client_fragment},"b":2"#), &clock), r#""b":2"#);
        assert_eq!((monitor.status_json(7, None, &clock), status_change(&monitor, &clock)), (None, None));
        // A device with an open alarm is kept until the alarm is cleared.
        put(&monitor, MONITORED, &clock);
        clock.advance(7 * MINUTE);
        monitor.set_stored_state(7, monitor.pending_change(7, &clock).unwrap().1);
        for expected in ["", client_fragment] {
            assert_eq!(put(&monitor, client_fragment, &clock), expected);
            assert_eq!(status_change(&monitor, &clock), Some((Some(AvailabilityStatus::Unavailable), None)));
        }
        monitor.set_stored_state(7, None);
        assert_eq!(status_change(&monitor, &clock), None);
    }

    #[test]
    fn non_positive_intervals_mean_maintenance() {
        for (raw, expected) in [
            ("0", Some(0)),
            ("-1", Some(-MINUTE)),
            ("0.01", Some(600)),
            ("1e99", Some(32_767 * MINUTE)),
            ("null", None),
        ] {
            let required = format!(r#"{{"responseInterval":{raw}}}"#);
            assert_eq!(parse_interval_ms(&required), Ok(expected), "{raw}");
        }
        for raw in ["\"5\"", "{}", "true", "\"\""] {
            let error = parse_interval_ms(&format!(r#"{{"responseInterval":{raw}}}"#)).unwrap_err();
            let reason = "c8y_RequiredAvailability.responseInterval: must be a number of minutes";
            assert_eq!((error.to_string().as_str(), error.is_unreadable), (reason, true), "{raw}");
        }
        let (monitor, clock) = (AvailabilityMonitor::default(), Clock::manual(0));
        let body = put(&monitor, r#""c8y_RequiredAvailability":{"responseInterval":0}"#, &clock);
        assert!(
            body.contains(r#""c8y_Connection":{"status":"MAINTENANCE"}"#) && monitor.is_in_maintenance(7),
            "{body}"
        );
        clock.advance(1 << 40);
        assert_eq!(status_change(&monitor, &clock), None);
        put(&monitor, MONITORED, &clock);
        assert!(!monitor.is_in_maintenance(7));
        assert_eq!(status_change(&monitor, &clock), None, "the device gets a full interval");
    }
}
