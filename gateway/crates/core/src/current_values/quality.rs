//! Whether a current value still holds.
//!
//! A value is *unavailable* if its source has said so after the last good reading. It is *stale* if that reading is
//! older than its maximum age, or if its device is offline. Without a maximum age, silence means nothing, because many
//! sensors report only changes.

use std::collections::BTreeSet;
use std::ops::Range;

use tidegate_base::clock::Clock;
use tidegate_base::reading::Quality;

use super::value::{CurrentValue, ValueData};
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

/// Marks the good values that are too old, or whose device is offline.
pub(crate) fn mark_stale(
    values: &mut [CurrentValue],
    description: &DeviceDescription,
    is_offline: bool,
    clock: &Clock,
) {
    for value in values.iter_mut().filter(|value| value.quality == Quality::Good) {
        let name = value.name().displayed();
        let max_age_seconds = description.values.get(&*name).and_then(|described| described.max_age_seconds);
        let is_expired = max_age_seconds.is_some_and(|seconds| is_older_than(value, i64::from(seconds) * 1000, clock));
        if name != ONLINE && (is_offline || is_expired) {
            value.quality = Quality::Stale;
        }
    }
}

fn is_older_than(value: &CurrentValue, max_age_ms: i64, clock: &Clock) -> bool {
    // On/off and text values are stored only when they change, so one may have been reported until the restart.
    if matches!(value.data, ValueData::Discrete(_)) && clock.monotonic_ms() <= max_age_ms {
        return false;
    }
    value.time_ms < clock.expiry_cutoff_ms(max_age_ms) || clock.misdated_times().contains(&value.time_ms)
}

/// The devices of all tenants with a value that has had a good reading, and an outage or an announced maximum age.
pub(super) async fn devices_to_check(connection: &mut sqlx::SqliteConnection) -> sqlx::Result<BTreeSet<u64>> {
    let sql = "SELECT device FROM value_description WHERE instr(body, '\"maxAgeSeconds\"')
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
        mark_stale(&mut values, &description, is_offline, clock);
        values[0].quality
    }

    fn number() -> ValueData {
        ValueData::Number(1.into())
    }

    #[test]
    fn only_a_maximum_age_or_an_offline_device_makes_a_value_stale() {
        let clock = Clock::manual(START_MS);
        clock.advance(HOUR_MS);
        assert_eq!(quality_of("expiring", number(), START_MS, false, &clock), Quality::Good);
        clock.advance(1);
        assert_eq!(quality_of("expiring", number(), START_MS, false, &clock), Quality::Stale);
        assert_eq!(quality_of("door", number(), 0, false, &clock), Quality::Good);
        assert_eq!(quality_of("door", number(), clock.now_ms(), true, &clock), Quality::Stale);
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
