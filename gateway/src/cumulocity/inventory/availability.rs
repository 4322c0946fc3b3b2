//! Monitors whether devices still send data, if they opt in with `c8y_RequiredAvailability` (Cumulocity, "Device
//! availability").
//!
//! The time of a device's last message is kept in memory, so a message causes no write. The stored object is updated
//! when the status changes, and at least once an hour while messages arrive.

pub(crate) mod silence;

use std::borrow::Cow;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use futures_util::TryStreamExt as _;
use sqlx::{Row as _, SqlitePool};

use crate::base::clock::Clock;
use crate::base::fast_hash::FastHashMap;
use crate::base::json::{InvalidInput, JsonLimits};
use crate::base::message::Tenant;
use crate::base::{json, timestamps};
use crate::cumulocity::device_data::merge::merge;
use crate::cumulocity::device_data::object::{braced, member};

/// The fragment that enables monitoring: `{"responseInterval": MINUTES}`.
pub(crate) const REQUIRED: &str = "c8y_RequiredAvailability";
const INTERVAL: &str = "responseInterval";
const AVAILABILITY: &str = "c8y_Availability";
const CONNECTION: &str = "c8y_Connection";
const MINUTE_MS: f64 = 60_000.0;
/// Longer intervals are clamped to this, as in Cumulocity.
const MOST_MINUTES: f64 = 32_767.0;
/// A device that sends once per interval is sometimes late. The grace period is a quarter of the interval, up to this
/// limit.
const LATE_MS: i64 = 60_000;
/// How far the stored time of the last message may lag behind the real one.
const LAG_MS: u64 = 3_600_000;
/// A time that lies further back than any interval.
const LONG_AGO_MS: i64 = i64::MIN / 2;

/// Whether a device sends data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The device sent a message within its interval.
    Available,
    /// The device has been silent for longer than its interval.
    Unavailable,
    /// Silence raises no alarm.
    Maintenance,
}

/// The availability that is reported for a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct State {
    /// Whether the device sends data.
    pub status: Status,
    /// The wall-clock time of the last message.
    pub last_ms: i64,
}

#[derive(Debug)]
struct Device {
    tenant: Tenant,
    /// How long the device may be silent. Zero or negative in maintenance. `None` if it is no longer monitored but its
    /// alarm is still open.
    interval_ms: Option<i64>,
    /// The state in the stored object.
    stored: Option<State>,
    last_ms: AtomicI64,
    /// The time of the last message on the monotonic clock. For a device that was available, startup counts as a
    /// message, because the gateway could not receive any while it was off.
    heard_ms: AtomicI64,
}

/// The availability of all monitored devices.
#[derive(Debug, Default)]
pub struct Availability(RwLock<FastHashMap<u64, Device>>);

impl Status {
    const ALL: [Self; 3] = [Self::Available, Self::Unavailable, Self::Maintenance];

    fn name(self) -> &'static str {
        match self {
            Self::Available => "AVAILABLE",
            Self::Unavailable => "UNAVAILABLE",
            Self::Maintenance => "MAINTENANCE",
        }
    }

    /// Messages arrive as individual requests, so a device is never reported as connected.
    fn connection(self) -> &'static str {
        if self == Self::Maintenance { self.name() } else { "DISCONNECTED" }
    }
}

impl State {
    /// Whether the device has an unavailability alarm.
    #[must_use]
    pub fn is_silent(&self) -> bool {
        self.status == Status::Unavailable
    }

    /// Parses the value of [`AVAILABILITY`].
    fn parse(availability: &str) -> Option<Self> {
        let text = |name| json::string(member(availability, name)?, name).ok();
        let name = text("status")?;
        let status = Status::ALL.into_iter().find(|status| status.name() == name)?;
        Some(Self { status, last_ms: timestamps::parse(&text("lastMessage")?).ok()? })
    }
}

impl Device {
    fn state(&self, clock: &Clock) -> Option<State> {
        let interval_ms = self.interval_ms?;
        let silent_ms = clock.running_ms() - self.heard_ms.load(Ordering::Relaxed);
        let status = if interval_ms <= 0 {
            Status::Maintenance
        } else if silent_ms > interval_ms + LATE_MS.min(interval_ms / 4) {
            Status::Unavailable
        } else {
            Status::Available
        };
        Some(State { status, last_ms: self.last_ms.load(Ordering::Relaxed) })
    }

    fn is_outdated(&self, clock: &Clock) -> bool {
        match (self.state(clock), self.stored) {
            (Some(now), Some(stored)) => now.status != stored.status || now.last_ms.abs_diff(stored.last_ms) > LAG_MS,
            (now, stored) => now != stored,
        }
    }

    fn has_alarm(&self) -> bool {
        self.stored.is_some_and(|stored| stored.is_silent())
    }
}

impl Availability {
    /// Loads the monitored devices from the store.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn load(store: &SqlitePool, clock: &Clock) -> sqlx::Result<Self> {
        let watched = Self::default();
        // The field names in `managed_object_shape` show which objects have the fragment.
        let mut rows = sqlx::query(
            "SELECT key.tenant, key.id, body FROM managed_object_shape AS shape
             JOIN managed_object_key AS key ON key.tenant = shape.tenant AND key.shape = shape.id
             JOIN managed_object ON managed_object.id = key.id WHERE instr(shape.names, ?)",
        )
        .bind(REQUIRED)
        .fetch(store);
        while let Some(row) = rows.try_next().await? {
            let (tenant, id): (&str, i64) = (row.try_get(0)?, row.try_get(1)?);
            watched.stored(&tenant.into(), id.cast_unsigned(), row.try_get(2)?, clock);
        }
        drop(rows);
        Ok(watched)
    }

    /// Records that these devices have sent a message.
    pub fn heard(&self, devices: impl IntoIterator<Item = u64>, clock: &Clock) {
        let all = self.read();
        if all.is_empty() {
            return;
        }
        for device in devices.into_iter().filter_map(|id| all.get(&id)) {
            device.last_ms.store(clock.now_ms(), Ordering::Relaxed);
            device.heard_ms.store(clock.running_ms(), Ordering::Relaxed);
        }
    }

    /// Whether a device is in maintenance, which suppresses its alarms.
    #[must_use]
    pub fn is_in_maintenance(&self, id: u64) -> bool {
        self.read().get(&id).and_then(|device| device.interval_ms).is_some_and(|interval_ms| interval_ms <= 0)
    }

    /// Returns the body to store for an object, with the fragments that the gateway maintains brought up to date.
    #[must_use]
    pub fn complete(&self, id: u64, body: &Bytes, clock: &Clock) -> Bytes {
        let all = self.read();
        let device = all.get(&id);
        let Some((interval_ms, _)) = parse(body) else {
            let was_watched = device.is_some_and(|device| device.interval_ms.is_some());
            return if was_watched { with_fragments(body, None) } else { body.clone() };
        };
        let status = if device.is_some_and(Device::has_alarm) {
            // The status only changes together with the alarm.
            Status::Unavailable
        } else if interval_ms > 0 {
            Status::Available
        } else {
            Status::Maintenance
        };
        let last_ms = device.map_or_else(|| clock.now_ms(), |device| device.last_ms.load(Ordering::Relaxed));
        with_fragments(body, Some(State { status, last_ms }))
    }

    /// Returns the stored body with the current time of the last message, or `None` if it is up to date.
    #[must_use]
    pub fn present(&self, id: u64, body: &Bytes) -> Option<Bytes> {
        let (last_ms, stored) = {
            let all = self.read();
            let device = all.get(&id).filter(|device| device.interval_ms.is_some())?;
            (device.last_ms.load(Ordering::Relaxed), device.stored?)
        };
        (last_ms != stored.last_ms).then(|| with_fragments(body, Some(State { last_ms, ..stored })))
    }

    /// Returns the response to `GET …/availability`, or `None` if the device is not monitored.
    #[must_use]
    pub fn told(&self, id: u64, external_id: Option<&str>, clock: &Clock) -> Option<serde_json::Value> {
        let all = self.read();
        let device = all.get(&id)?;
        let State { status, last_ms } = device.state(clock)?;
        let minutes = (device.interval_ms? as f64 / MINUTE_MS).ceil();
        Some(serde_json::json!({
            "deviceId": id.to_string(),
            "externalId": external_id,
            "lastMessage": timestamps::format_ms(last_ms),
            "interval": format!("{minutes} minutes"),
            "dataStatus": status.name(),
            "connectionStatus": status.connection(),
        }))
    }

    /// Updates the monitor after an object was stored with this body, or was loaded at startup.
    pub fn stored(&self, tenant: &Tenant, id: u64, body: &[u8], clock: &Clock) {
        let asked = parse(body);
        let mut all = self.write();
        let Some((interval_ms, stored)) = asked else {
            match all.get_mut(&id) {
                Some(device) if device.has_alarm() => device.interval_ms = None,
                _ => drop(all.remove(&id)),
            }
            return;
        };
        let is_silent = stored.is_some_and(|stored| stored.is_silent());
        let device = all.entry(id).or_insert_with(|| Device {
            tenant: tenant.clone(),
            interval_ms: Some(interval_ms),
            stored,
            last_ms: stored.map_or_else(|| clock.now_ms(), |stored| stored.last_ms).into(),
            heard_ms: if is_silent { LONG_AGO_MS } else { clock.running_ms() }.into(),
        });
        // A device that leaves maintenance gets a full interval.
        if device.interval_ms.is_some_and(|interval_ms| interval_ms <= 0) {
            device.heard_ms.store(clock.running_ms(), Ordering::Relaxed);
        }
        (device.interval_ms, device.stored) = (Some(interval_ms), stored);
    }

    /// Returns the devices whose stored availability is out of date.
    #[must_use]
    pub fn outdated(&self, clock: &Clock) -> Vec<(Tenant, u64)> {
        let all = self.read();
        let outdated = all.iter().filter(|(_, device)| device.is_outdated(clock));
        outdated.map(|(id, device)| (device.tenant.clone(), *id)).collect()
    }

    /// Returns the stored and the current state of a device, if the stored one is out of date.
    #[must_use]
    pub fn change(&self, id: u64, clock: &Clock) -> Option<(Option<State>, Option<State>)> {
        let all = self.read();
        all.get(&id).filter(|device| device.is_outdated(clock)).map(|device| (device.stored, device.state(clock)))
    }

    /// Records the state that was just stored for a device.
    pub fn changed(&self, id: u64, now: Option<State>) {
        let mut all = self.write();
        match all.get_mut(&id) {
            Some(device) if now.is_some() => device.stored = now,
            _ => drop(all.remove(&id)),
        }
    }

    /// Stops monitoring a deleted device.
    pub fn forget(&self, id: u64) {
        self.changed(id, None);
    }

    fn read(&self) -> RwLockReadGuard<'_, FastHashMap<u64, Device>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, FastHashMap<u64, Device>> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the interval and the stored state of an object, if it asks to be monitored.
fn parse(body: &[u8]) -> Option<(i64, Option<State>)> {
    // Most objects lack the fragment, so avoid parsing them.
    memchr::memmem::find(body, REQUIRED.as_bytes())?;
    let object = braced(body);
    let object = std::str::from_utf8(&object).ok()?;
    let interval_ms = interval_ms(member(object, REQUIRED)?).ok()??;
    Some((interval_ms, member(object, AVAILABILITY).and_then(State::parse)))
}

/// Parses the value of [`REQUIRED_AVAILABILITY`]. Returns `None` if it has no interval.
///
/// # Errors
/// If the interval is not a number.
pub(crate) fn interval_ms(required: &str) -> Result<Option<i64>, InvalidInput> {
    let Some(raw) = member(required, INTERVAL).filter(|raw| !json::is_null(raw)) else { return Ok(None) };
    let minutes: f64 =
        raw.parse().map_err(|_| InvalidInput::unreadable(INTERVAL, "must be a number of minutes").within(REQUIRED))?;
    Ok(Some((minutes.clamp(-MOST_MINUTES, MOST_MINUTES) * MINUTE_MS).ceil() as i64))
}

/// Returns the body with the availability fragments set to `state`, or removed if it is `None`.
pub(crate) fn with_fragments(body: &Bytes, state: Option<State>) -> Bytes {
    let (availability, connection) = match state {
        None => ("null".to_owned(), "null".to_owned()),
        Some(State { status, last_ms }) => {
            let availability =
                serde_json::json!({"lastMessage": timestamps::format_ms(last_ms), "status": status.name()});
            (availability.to_string(), serde_json::json!({"status": status.connection()}).to_string())
        }
    };
    // An object at its size limit is still monitored.
    let unlimited = JsonLimits { depth: usize::MAX, fields: usize::MAX, elements: usize::MAX };
    let patch = [(AVAILABILITY, Cow::Owned(availability)), (CONNECTION, Cow::Owned(connection))];
    merge(body, &patch, &unlimited, usize::MAX, |_, _| Ok(())).unwrap_or_else(|_| body.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    const WATCHED: &str = r#""a":1,"c8y_RequiredAvailability":{"responseInterval":5}"#;
    const MINUTE: i64 = 60_000;

    /// Stores an object as the request handlers do, and returns its body.
    fn put(devices: &Availability, body: &str, clock: &Clock) -> String {
        let body = devices.complete(7, &Bytes::copy_from_slice(body.as_bytes()), clock);
        devices.stored(&"t".into(), 7, &body, clock);
        String::from_utf8(body.to_vec()).unwrap()
    }

    /// The device's pending status change.
    fn change(devices: &Availability, clock: &Clock) -> Option<(Option<Status>, Option<Status>)> {
        let change = devices.change(7, clock);
        assert_eq!(devices.outdated(clock), Vec::from_iter(change.map(|_| ("t".into(), 7))));
        change.map(|(before, now)| (before.map(|state| state.status), now.map(|state| state.status)))
    }

    #[test]
    fn silence_makes_unavailable_and_a_message_available() {
        let (devices, clock) = (Availability::default(), Clock::manual(0));
        let body = put(&devices, WATCHED, &clock);
        let fragments = r#""c8y_Availability":{"lastMessage":"1970-01-01T00:00:00.000Z","status":"AVAILABLE"},"c8y_Connection":{"status":"DISCONNECTED"}"#;
        assert_eq!(body, format!("{WATCHED},{fragments}"));
        clock.advance(6 * MINUTE);
        // The wall clock does not matter.
        clock.jump(1 << 40);
        assert_eq!(change(&devices, &clock), None);
        clock.advance(1);
        assert_eq!(change(&devices, &clock), Some((Some(Status::Available), Some(Status::Unavailable))));
        devices.changed(7, devices.change(7, &clock).unwrap().1);
        assert_eq!(change(&devices, &clock), None);
        // Updating the object does not make it available, even if the client sets the status.
        let changed = put(&devices, &format!(r#"{WATCHED},"c8y_Availability":{{"status":"AVAILABLE"}}"#), &clock);
        assert!(changed.contains(r#""status":"UNAVAILABLE""#), "{changed}");
        // Neither does a restart.
        let restarted = Availability::default();
        restarted.stored(&"t".into(), 7, changed.as_bytes(), &clock);
        assert_eq!(change(&restarted, &clock), None);
        restarted.heard([7, 8], &clock);
        assert_eq!(change(&restarted, &clock), Some((Some(Status::Unavailable), Some(Status::Available))));
        let present = restarted.present(7, &changed.into()).unwrap();
        let last = format!(r#"{{"lastMessage":"{}","status":"UNAVAILABLE"}}"#, timestamps::format_ms(clock.now_ms()));
        assert!(String::from_utf8_lossy(&present).contains(&last), "{present:?}");
    }

    #[test]
    fn a_start_gives_the_whole_interval() {
        let (devices, clock) = (Availability::default(), Clock::manual(0));
        let body = put(&devices, WATCHED, &clock);
        clock.advance(1000 * MINUTE);
        let restarted = Availability::default();
        restarted.stored(&"t".into(), 7, body.as_bytes(), &clock);
        assert_eq!(change(&restarted, &clock), None);
        clock.advance(7 * MINUTE);
        assert_eq!(change(&restarted, &clock), Some((Some(Status::Available), Some(Status::Unavailable))));
        assert_eq!(restarted.change(7, &clock).unwrap().1.unwrap().last_ms, 0);
    }

    #[test]
    fn the_stored_time_follows_every_hour() {
        let (devices, clock) = (Availability::default(), Clock::manual(1 << 40));
        put(&devices, WATCHED, &clock);
        for jump in [60 * MINUTE, -120 * MINUTE] {
            clock.jump(jump);
            devices.heard([7], &clock);
            assert_eq!(change(&devices, &clock), None);
            clock.jump(jump.signum());
            devices.heard([7], &clock);
            assert_eq!(change(&devices, &clock), Some((Some(Status::Available), Some(Status::Available))));
            clock.jump(-jump.signum());
        }
    }

    #[test]
    fn who_does_not_ask_is_not_watched() {
        let (devices, clock) = (Availability::default(), Clock::manual(0));
        let own = r#""c8y_Availability":{"status":"MINE"}"#;
        for body in [
            own.to_owned(),
            format!(r#"{own},"c8y_RequiredAvailability":{{}}"#),
            format!(r#"{own},"c8y_RequiredAvailability":5"#),
            format!(r#"{own},"x":"c8y_RequiredAvailability""#),
        ] {
            assert_eq!(put(&devices, &body, &clock), body);
            assert_eq!(devices.told(7, None, &clock), None);
        }
        put(&devices, WATCHED, &clock);
        assert_eq!(devices.told(7, None, &clock).unwrap()["interval"], "5 minutes");
        assert_eq!(put(&devices, &format!(r#"{own},"b":2"#), &clock), r#""b":2"#);
        assert_eq!((devices.told(7, None, &clock), change(&devices, &clock)), (None, None));
        // A device with an open alarm is kept until the alarm is cleared.
        put(&devices, WATCHED, &clock);
        clock.advance(7 * MINUTE);
        devices.changed(7, devices.change(7, &clock).unwrap().1);
        for expected in ["", own] {
            assert_eq!(put(&devices, own, &clock), expected);
            assert_eq!(change(&devices, &clock), Some((Some(Status::Unavailable), None)));
        }
        devices.changed(7, None);
        assert_eq!(change(&devices, &clock), None);
    }

    #[test]
    fn intervals_that_are_not_positive_are_maintenance() {
        for (raw, expected) in [
            ("0", Some(0)),
            ("-1", Some(-MINUTE)),
            ("0.01", Some(600)),
            ("1e99", Some(32_767 * MINUTE)),
            ("null", None),
        ] {
            let required = format!(r#"{{"responseInterval":{raw}}}"#);
            assert_eq!(interval_ms(&required), Ok(expected), "{raw}");
        }
        for raw in ["\"5\"", "{}", "true", "\"\""] {
            let refused = interval_ms(&format!(r#"{{"responseInterval":{raw}}}"#)).unwrap_err();
            let reason = "c8y_RequiredAvailability.responseInterval: must be a number of minutes";
            assert_eq!((refused.to_string().as_str(), refused.is_unreadable), (reason, true), "{raw}");
        }
        let (devices, clock) = (Availability::default(), Clock::manual(0));
        let body = put(&devices, r#""c8y_RequiredAvailability":{"responseInterval":0}"#, &clock);
        assert!(
            body.contains(r#""c8y_Connection":{"status":"MAINTENANCE"}"#) && devices.is_in_maintenance(7),
            "{body}"
        );
        clock.advance(1 << 40);
        assert_eq!(change(&devices, &clock), None);
        put(&devices, WATCHED, &clock);
        assert!(!devices.is_in_maintenance(7));
        assert_eq!(change(&devices, &clock), None, "the device gets a full interval");
    }
}
