//! The `disk` line of the status: how full the store is, and how soon it will be.

use std::time::Duration;

use tidegate_base::config::{Config, FullStorePolicy};
use tidegate_base::problems::Condition;
use tidegate_base::text::format_bytes;
use tidegate_base::time::timestamps::format_duration;
use tidegate_feature::status::{NEARLY_FULL_PERCENT, StatusProblems, percent};

use crate::store_forecast::StoreUsage;

/// The warning threshold with `delete-oldest`. Eviction starts at 90 %, so this level means that nothing is left to
/// delete.
const EVICTION_FAILING_PERCENT: u64 = 93;
/// Report a store that will be full within this time, which leaves operators time to react after a weekend.
const FULL_WARNING_HORIZON: Duration = Duration::from_secs(7 * 86_400);

/// Reports the store's usage. `evicted` is the number of objects deleted early to free space.
pub(super) fn check_disk(usage: Option<StoreUsage>, config: &Config, evicted: u64) -> (String, StatusProblems) {
    let Some(StoreUsage { size, used, capacity, full_in, .. }) = usage else {
        return (String::new(), vec![(Condition::Silent, "the database did not report its size in time".to_owned())]);
    };
    let (limit, percent) = (config.store.max_bytes, percent(used, capacity));
    let mut description = format!("the database uses {} of {}", format_bytes(used), format_bytes(limit));
    if let Some(available) = size.available {
        description += &format!(", the disk has {} free", format_bytes(available));
    }
    description += &format!("; {percent} % full");
    if let Some(time) = full_in {
        description += &format!(", and full in about {} at the current growth", format_duration(time.as_secs()));
    }
    if evicted > 0 {
        description += &format!("; {evicted} of the oldest measurements and events were deleted to free space");
    }
    let capacity_advice = if capacity < limit { "free space on the disk" } else { "raise store.max_bytes" };
    let mut problems = Vec::new();
    if config.retention.when_full == FullStorePolicy::DeleteOldest {
        if percent >= EVICTION_FAILING_PERCENT {
            problems.push((
                Condition::Filling,
                format!(
                    "{description}: deleting the oldest data does not free enough space; remove abandoned consumers, \
                     or {capacity_advice}"
                ),
            ));
        }
        return (description, problems);
    }
    if size.available.is_some_and(|available| available < limit.saturating_sub(size.database)) {
        problems.push((
            Condition::Scarce,
            format!("{description}: the disk will fill up before the database reaches store.max_bytes"),
        ));
    }
    if percent >= NEARLY_FULL_PERCENT || full_in.is_some_and(|time| time <= FULL_WARNING_HORIZON) {
        let remedies = "remove unused MQTT sessions, keep less history with 'tidegate retention update', or set \
                        retention.when_full = \"delete-oldest\"";
        problems.push((Condition::Filling, format!("{description}: {capacity_advice}, {remedies}")));
    }
    (description, problems)
}

/// Reports that history was deleted early, `elapsed` ago.
pub(super) fn eviction_problem(elapsed: Duration, summary: &str) -> (Condition, String) {
    let elapsed = format_duration(elapsed.as_secs());
    let description = format!(
        "history was deleted before the end of its retention time, last {elapsed} ago; {summary}: raise \
         store.max_bytes, free space on the disk, store less, or choose a time that fits with 'tidegate retention update'"
    );
    (Condition::Evicting, description)
}

#[cfg(test)]
mod tests {
    use tidegate_store::DatabaseSize;

    use super::*;

    #[test]
    fn nearly_full_or_fast_growing_store_is_reported() {
        let mut config = Config::default();
        config.store.max_bytes = 1 << 30;
        let usage = |database, available| {
            StoreUsage::new(DatabaseSize { database, free: 100 << 20, wal: 0, available: Some(available) }, &config)
        };
        let states = |usage, config: &Config| {
            check_disk(usage, config, 0).1.into_iter().map(|(state, _)| state).collect::<Vec<_>>()
        };
        let (mostly_free, nearly_full) = (usage(200 << 20, 5 << 40), usage(1_000 << 20, 1 << 30));
        assert_eq!(states(Some(mostly_free), &config), []);
        assert_eq!(states(Some(usage(200 << 20, 800 << 20)), &config), [Condition::Scarce]);
        assert_eq!(states(Some(usage(800 << 20, 20 << 20)), &config), [Condition::Scarce, Condition::Filling]);
        assert_eq!(states(Some(nearly_full), &config), [Condition::Filling]);
        assert_eq!(
            states(Some(StoreUsage { full_in: Some(FULL_WARNING_HORIZON), ..mostly_free }), &config),
            [Condition::Filling]
        );
        assert_eq!(states(Some(StoreUsage { full_in: Some(FULL_WARNING_HORIZON * 2), ..mostly_free }), &config), []);
        assert_eq!(states(None, &config), [Condition::Silent]);
        let expected = "the database uses 100 MiB of 1.0 GiB, the disk has 5.0 TiB free; 9 % full";
        assert_eq!(check_disk(Some(mostly_free), &config, 0).0, expected);
        config.retention.when_full = FullStorePolicy::DeleteOldest;
        assert_eq!(states(Some(nearly_full), &config), []);
        assert_eq!(states(Some(StoreUsage { used: 1 << 30, ..nearly_full }), &config), [Condition::Filling]);
        assert!(check_disk(Some(nearly_full), &config, 7).0.contains("; 7 of the oldest measurements and events"));
    }
}
