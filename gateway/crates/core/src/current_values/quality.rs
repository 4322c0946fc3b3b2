//! Whether a current value still holds. Every reader takes its quality from here.
//!
//! A value is *unavailable* if its source has said so after the last good reading. It is *stale* in three cases:
//!
//! - Its reading is older than its maximum age.
//! - Its device has been offline for longer than `presence.rs` allows.
//! - It has no maximum age, and has been silent for longer than `cadence.rs` allows. `silence.rs` finds these values.
//!
//! `presence.rs` and `cadence.rs` do no I/O, so that averages and trials of rules can apply them to history.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use tidegate_base::clock::Clock;
use tidegate_base::reading::Quality;

use super::presence::{LAST_REPORTS, Presence};
use super::value::{CurrentValue, ValueData};
use crate::App;
use crate::device_data::table_mapping::id_list;
use crate::devices::descriptions::DeviceDescription;
use crate::discrete::ONLINE;
use crate::discrete::outages::Outages;

/// Orders the times of readings. Those that the gateway dated while its clock was ahead count as the oldest.
pub(crate) struct TimeOrder(Range<i64>);

impl TimeOrder {
    pub(crate) fn new(clock: &Clock) -> Self {
        Self(clock.misdated_times())
    }

    pub(crate) fn key(&self, time_ms: i64) -> (bool, i64) {
        (!self.0.contains(&time_ms), time_ms)
    }
}

/// Marks the values whose outage is not older than their reading.
pub(super) fn mark_unavailable(values: &mut [CurrentValue], outages: &Outages, order: &TimeOrder) {
    for value in values {
        let name = value.name().displayed();
        let Some(outage_ms) = outages.time_ms(&name).filter(|_| name != ONLINE) else { continue };
        if order.key(outage_ms) >= order.key(value.time_ms) {
            value.quality = Quality::Unavailable;
        }
    }
}

/// For how much longer something from `time_ms` holds. Negative once it is older than `max_age_ms`.
pub(super) fn time_left_ms(time_ms: i64, max_age_ms: i64, clock: &Clock) -> i64 {
    if clock.misdated_times().contains(&time_ms) {
        return -1;
    }
    time_ms.saturating_sub(clock.expiry_cutoff_ms(max_age_ms))
}

/// Why a device is offline.
enum Absence {
    /// Its value `online` says so.
    Reported(Presence),
    /// Its site is silent, or it has missed its required interval. Both have had their grace.
    Overdue,
}

/// What makes the values of some devices stale, apart from their maximum ages.
#[derive(Default)]
pub struct Staleness {
    absent: BTreeMap<u64, Absence>,
    /// By device and name: the time of the last reading, and for how long that has held.
    silent: BTreeMap<u64, BTreeMap<String, (i64, i64)>>,
}

impl Staleness {
    /// `offline` has those of the devices that are known to be offline.
    pub async fn load(app: &App, devices: &[u64], offline: &[u64]) -> sqlx::Result<Self> {
        let mut staleness = Self::default();
        let sql = "SELECT device, name, time, max_silence FROM silent_value
                   WHERE device IN (SELECT value FROM json_each(?))";
        let query = sqlx::query_as::<_, (u64, String, i64, i64)>(sql).bind(id_list(devices));
        for (device, name, time_ms, max_silence_ms) in query.fetch_all(&app.store).await? {
            staleness.silent.entry(device).or_default().insert(name, (time_ms, max_silence_ms));
        }
        for &device in offline {
            let is_overdue = app.device_connections.unreachable_cause(device).is_some()
                || app.availability.is_unavailable(device, &app.clock);
            let absence = if is_overdue {
                Absence::Overdue
            } else {
                let query = sqlx::query_as::<_, (i64, bool)>(LAST_REPORTS).bind(device.cast_signed()).bind(i64::MAX);
                Absence::Reported(query.fetch_all(&app.store).await?.into_iter().collect())
            };
            staleness.absent.insert(device, absence);
        }
        Ok(staleness)
    }

    /// Marks the good values of a device that no longer hold.
    pub(crate) fn mark(
        &self,
        device: u64,
        values: &mut [CurrentValue],
        description: &DeviceDescription,
        clock: &Clock,
    ) {
        for value in values.iter_mut().filter(|value| value.quality == Quality::Good) {
            if self.stale_since_ms(device, value, description, clock).is_some() {
                value.quality = Quality::Stale;
            }
        }
    }

    /// Whether any value of the device can be stale.
    pub(super) fn may_apply(&self, device: u64, description: &DeviceDescription) -> bool {
        self.absent.contains_key(&device)
            || self.silent.contains_key(&device)
            || description.values.values().any(|described| described.max_age_seconds.is_some())
    }

    /// If the value is stale, the time until which its reading counts in sums and averages.
    pub(super) fn stale_since_ms(
        &self,
        device: u64,
        value: &CurrentValue,
        description: &DeviceDescription,
        clock: &Clock,
    ) -> Option<i64> {
        let name = value.name().displayed();
        if name == ONLINE {
            return None;
        }
        let max_age_ms = match description.values.get(&*name).and_then(|described| described.max_age_seconds) {
            Some(seconds) => Some(i64::from(seconds) * 1000).filter(|ms| is_older_than(value, *ms, clock)),
            None => self.learned_max_age_ms(device, value),
        };
        let expired_ms = max_age_ms.map(|max_age_ms| value.time_ms + max_age_ms);
        // A retained value has the time at which it was found, which is no sign of life.
        let seen_ms = if value.is_retained { i64::MIN } else { value.time_ms };
        expired_ms.into_iter().chain(self.lost_since_ms(device, seen_ms, clock)).min()
    }

    /// For how long the value has held, if it has become stale by silence.
    #[must_use]
    pub fn learned_max_age_ms(&self, device: u64, value: &CurrentValue) -> Option<i64> {
        let &(time_ms, max_silence_ms) = self.silent.get(&device)?.get(&*value.name().displayed())?;
        (time_ms == value.time_ms).then_some(max_silence_ms)
    }

    /// The names of the device's values that have become stale by silence, at any time.
    pub(super) fn silent_names(&self, device: u64) -> impl Iterator<Item = &String> {
        self.silent.get(&device).into_iter().flat_map(BTreeMap::keys)
    }

    /// Whether the device is offline only because it sleeps, and is not overdue.
    #[must_use]
    pub fn is_asleep(&self, device: u64, clock: &Clock) -> bool {
        matches!(self.absent.get(&device), Some(Absence::Reported(presence)) if presence.max_sleep_ms().is_some())
            && self.lost_since_ms(device, i64::MIN, clock).is_none()
    }

    /// `seen_ms` is the time of a reading, which may have come although the device is said to be offline.
    fn lost_since_ms(&self, device: u64, seen_ms: i64, clock: &Clock) -> Option<i64> {
        let Absence::Reported(presence) = self.absent.get(&device)? else { return Some(clock.now_ms()) };
        let since_ms = presence.offline_since_ms()?.max(seen_ms);
        let is_lost = time_left_ms(since_ms, presence.grace_ms(), clock) < 0;
        is_lost.then(|| since_ms + presence.sleep_ms())
    }
}

fn is_older_than(value: &CurrentValue, max_age_ms: i64, clock: &Clock) -> bool {
    // On/off and text values are stored only when they change, so one may have been reported until the restart.
    if matches!(value.data, ValueData::Discrete(_)) && clock.monotonic_ms() <= max_age_ms {
        return false;
    }
    time_left_ms(value.time_ms, max_age_ms, clock) < 0
}

/// The devices of all tenants with a value that has had a good reading, and an outage, an announced maximum age or
/// a long silence. The series of InfluxDB's API come and go, so their silence is no problem.
pub(super) async fn devices_to_check(connection: &mut sqlx::SqliteConnection) -> sqlx::Result<BTreeSet<u64>> {
    let sql = "SELECT device FROM value_description WHERE instr(body, '\"maxAgeSeconds\"')
               UNION SELECT device FROM silent_value WHERE device NOT IN (SELECT device FROM influx_series)
               UNION SELECT source FROM unavailable_value AS outage
               WHERE EXISTS (SELECT 1 FROM discrete_value WHERE source = outage.source AND name = outage.name)
                  OR EXISTS (SELECT 1 FROM current_number WHERE device = outage.source
                             AND iif(fragment = name, name, fragment || '.' || name) = outage.name)
                  OR EXISTS (SELECT 1 FROM measurement_series WHERE source = outage.source
                             AND iif(fragment = name, name, fragment || '.' || name) = outage.name)";
    let devices: Vec<u64> = sqlx::query_scalar(sql).fetch_all(connection).await?;
    Ok(devices.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use tidegate_base::reading::DiscreteValue;

    use super::*;
    use crate::devices::descriptions::ValueDescription;

    const HOUR_MS: i64 = 3_600_000;
    const START_MS: i64 = 1_800_000_000_000;

    fn quality_of(name: &str, data: ValueData, time_ms: i64, is_offline: bool, clock: &Clock) -> Quality {
        let mut description = DeviceDescription::default();
        for name in ["expiring", ONLINE] {
            let described = ValueDescription { max_age_seconds: Some(3600), ..ValueDescription::default() };
            description.values.insert(name.to_owned(), described);
        }
        let state = CurrentValue::from_discrete(name, DiscreteValue::OnOff(true), time_ms);
        let mut values = [CurrentValue { data, ..state }];
        let mut staleness = Staleness::default();
        if is_offline {
            staleness.absent.insert(1, Absence::Reported([(START_MS, false)].into_iter().collect()));
        }
        for name in ["expiring", "silent"] {
            staleness.silent.entry(1).or_default().insert(name.to_owned(), (START_MS, HOUR_MS / 2));
        }
        staleness.mark(1, &mut values, &description, clock);
        values[0].quality
    }

    fn number() -> ValueData {
        ValueData::Number(1.into())
    }

    #[test]
    fn a_maximum_age_replaces_what_was_learned() {
        let clock = Clock::manual(START_MS);
        clock.advance(HOUR_MS);
        assert_eq!(quality_of("expiring", number(), START_MS, false, &clock), Quality::Good);
        clock.advance(1);
        assert_eq!(quality_of("expiring", number(), START_MS, false, &clock), Quality::Stale);
        assert_eq!(quality_of("door", number(), 0, false, &clock), Quality::Good);
        assert_eq!(quality_of("silent", number(), START_MS, false, &clock), Quality::Stale);
        assert_eq!(quality_of("silent", number(), START_MS + 1, false, &clock), Quality::Good, "it has reported again");
    }

    #[test]
    fn an_offline_device_and_each_of_its_readings_get_a_grace() {
        let clock = Clock::manual(START_MS);
        clock.advance(120_000);
        assert_eq!(quality_of("door", number(), 0, true, &clock), Quality::Good);
        clock.advance(1);
        assert_eq!(quality_of("door", number(), 0, true, &clock), Quality::Stale);
        assert_eq!(quality_of("door", number(), START_MS + 1, true, &clock), Quality::Good);
        assert_eq!(quality_of(ONLINE, number(), 0, true, &clock), Quality::Good);
    }

    #[test]
    fn an_unchanged_state_gets_one_maximum_age_after_a_start() {
        let clock = Clock::manual(START_MS);
        let state = || ValueData::Discrete(DiscreteValue::OnOff(true));
        assert_eq!(quality_of("expiring", state(), 0, false, &clock), Quality::Good);
        clock.advance(HOUR_MS + 1);
        assert_eq!(quality_of("expiring", state(), 0, false, &clock), Quality::Stale);
    }

    #[test]
    fn a_wrong_clock_neither_expires_a_value_nor_keeps_it_fresh() {
        let clock = Clock::manual(START_MS);
        clock.advance(1000);
        clock.jump(1000 * HOUR_MS);
        assert_eq!(quality_of("expiring", number(), START_MS, false, &clock), Quality::Good);
        let misdated_ms = clock.now_ms();
        clock.jump(-1000 * HOUR_MS);
        assert_eq!(quality_of("expiring", number(), misdated_ms, false, &clock), Quality::Stale);
    }
}
