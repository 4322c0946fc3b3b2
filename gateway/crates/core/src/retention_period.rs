//! How long history is kept: measurements and the changes of on/off and text values, and also events and cleared alarms
//! unless the configuration gives them a time of their own.
//!
//! A time that an operator has set overrides the configuration, which overrides the default. Only the default gives way
//! when space runs low. `tidegate_maintenance::retention` does the deleting.

use std::ops::Range;

use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sqlx::SqlitePool;
use tidegate_base::clock::Clock;
use tidegate_base::config::{RetentionConfig, allowed_range};
use tidegate_base::time::timestamps::{DAY_MS, HOUR_MS};
use tidegate_engine::audit;
use tidegate_engine::audit::View;
use tidegate_engine::writer::{WriteError, Writer};
use tidegate_store::{Statement, StoreError, Value};
use tokio::sync::Notify;

/// The name of the setting, for messages and for looking up its range.
pub const RETENTION_KEY: &str = "retention.measurements_days";
/// Two years. Applies if neither an operator nor the configuration sets a time.
pub const DEFAULT_DAYS: u64 = 730;
/// The part of the default that is kept even if space runs low.
pub const GUARANTEED_DAYS: u64 = 60;
/// The default for events and alarms up to version 0.5. An upgrade must not delete them to meet a shorter time.
const PRE_UPGRADE_DAYS: u64 = 60;

/// The objects that can have a retention time of their own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetainedKind {
    /// With their attachments.
    Events,
    /// Open alarms never expire.
    ClearedAlarms,
}

impl RetainedKind {
    /// Every kind.
    pub const ALL: [Self; 2] = [Self::Events, Self::ClearedAlarms];
}

/// The history that is deleted early when space runs low.
#[derive(Clone, Debug, Default)]
pub struct YieldingHistory {
    /// Its timestamps. There are none unless the default time applies.
    pub ranges: Vec<Range<i64>>,
    /// What it has besides measurements and value changes.
    pub kinds: Vec<RetainedKind>,
}

/// Where a retention time comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RetentionOrigin {
    /// No time is set.
    Default,
    /// The setting `retention.measurements_days`.
    Configuration,
    /// A time that was set through the API, and is stored in the database.
    Operator,
}

/// How long history is kept, and which source has decided that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetentionPeriod {
    /// The age at which history expires.
    pub days: u64,
    /// Also decides whether history gives way when space runs low.
    pub origin: RetentionOrigin,
}

impl RetentionPeriod {
    /// Whether history beyond [`GUARANTEED_DAYS`] is deleted when space runs low.
    pub fn yields_space(self) -> bool {
        self.origin == RetentionOrigin::Default
    }

    /// The age up to which history is kept even if space runs low.
    pub fn guaranteed_days(self) -> u64 {
        if self.yields_space() { GUARANTEED_DAYS } else { self.days }
    }

    /// The timestamps that have expired.
    ///
    /// Each advance of the cutoff rewrites the oldest chunk of every device, which wears flash memory. So it advances
    /// in steps of at most a thirtieth of the period. One day needs no steps: whatever is sealed has expired entirely.
    pub fn expired_ranges(self, clock: &Clock) -> Vec<Range<i64>> {
        let step_ms = match self.days {
            0..2 => 1,
            2..30 => HOUR_MS,
            _ => DAY_MS,
        };
        let mut ranges = clock.expired_ranges(days_to_ms(self.days));
        for range in &mut ranges {
            range.end = range.end.saturating_sub(range.end.rem_euclid(step_ms));
        }
        ranges.retain(|range| !range.is_empty());
        ranges
    }
}

/// Saturates at `i64::MAX`.
pub fn days_to_ms(days: u64) -> i64 {
    i64::try_from(days).unwrap_or(i64::MAX).saturating_mul(DAY_MS)
}

/// The retention time of a running gateway.
pub struct RetentionSetting {
    config: RetentionConfig,
    /// The time of the newest event or alarm that version 0.5 or earlier has stored.
    upgrade_ms: Option<i64>,
    operator_days: Mutex<Option<u64>>,
    changed: Notify,
}

impl RetentionSetting {
    /// Reads the operator's time from the database, and warns if it overrides a different configured one.
    pub async fn load(store: &SqlitePool, config: &RetentionConfig) -> Result<Self, StoreError> {
        let query = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'retention_upgrade_time'");
        let upgrade_ms = query.fetch_optional(store).await?;
        let query = sqlx::query_scalar("SELECT v FROM meta WHERE k = 'retention_days'");
        let stored: Option<i64> = query.fetch_optional(store).await?;
        let operator_days = stored.map(i64::cast_unsigned).filter(|days| allowed_range(RETENTION_KEY).contains(days));
        if let Some((days, configured)) = operator_days.zip(config.measurements_days)
            && days != configured
        {
            tracing::warn!(
                "{RETENTION_KEY} = {configured} has no effect, because an operator has set {days} days; \
                 'tidegate retention reset' returns to the configuration"
            );
        }
        Ok(Self {
            config: config.clone(),
            upgrade_ms,
            operator_days: Mutex::new(operator_days),
            changed: Notify::new(),
        })
    }

    /// The active time: the operator's, else the configured one, else the default.
    pub fn get(&self) -> RetentionPeriod {
        self.period_with(self.operator_days())
    }

    /// `None` unless an operator has overridden the configuration.
    pub fn operator_days(&self) -> Option<u64> {
        *self.operator_days.lock()
    }

    /// The period that applies if an operator sets `operator_days`.
    pub fn period_with(&self, operator_days: Option<u64>) -> RetentionPeriod {
        match (operator_days, self.config.measurements_days) {
            (Some(days), _) => RetentionPeriod { days, origin: RetentionOrigin::Operator },
            (None, Some(days)) => RetentionPeriod { days, origin: RetentionOrigin::Configuration },
            (None, None) => RetentionPeriod { days: DEFAULT_DAYS, origin: RetentionOrigin::Default },
        }
    }

    /// The time that the configuration gives these objects instead of the common one.
    pub fn own_days(&self, kind: RetainedKind) -> Option<u64> {
        match kind {
            RetainedKind::Events => self.config.events_days,
            RetainedKind::ClearedAlarms => self.config.alarms_days,
        }
    }

    /// The kinds that have no time of their own.
    pub fn kinds_with_common_time(&self) -> Vec<RetainedKind> {
        RetainedKind::ALL.into_iter().filter(|kind| self.own_days(*kind).is_none()).collect()
    }

    /// The timestamps of the objects that have expired if the common time is `period`.
    pub fn expired_objects(&self, kind: RetainedKind, period: RetentionPeriod, clock: &Clock) -> Vec<Range<i64>> {
        if let Some(days) = self.own_days(kind) {
            return clock.expired_ranges(days_to_ms(days));
        }
        let mut ranges = period.expired_ranges(clock);
        let Some(upgrade_ms) = self.upgrade_ms.filter(|_| period.days < PRE_UPGRADE_DAYS) else { return ranges };
        let first_new_ms = upgrade_ms.saturating_add(1);
        for range in &mut ranges {
            range.start = range.start.max(first_new_ms);
        }
        let before_upgrade = clock.expired_ranges(days_to_ms(PRE_UPGRADE_DAYS));
        ranges.extend(before_upgrade.into_iter().map(|range| range.start..range.end.min(first_new_ms)));
        ranges.retain(|range| !range.is_empty());
        ranges
    }

    /// What gives way now when space runs low.
    pub fn yielding_history(&self, clock: &Clock) -> YieldingHistory {
        if !self.get().yields_space() {
            return YieldingHistory::default();
        }
        let ranges = clock.expired_ranges(days_to_ms(GUARANTEED_DAYS));
        YieldingHistory { ranges, kinds: self.kinds_with_common_time() }
    }

    /// Stores and activates an operator's time, or removes it. Calls must not overlap, and must run to completion.
    pub async fn set(&self, writer: &Writer, days: Option<u64>) -> Result<(), WriteError> {
        let statement = match days {
            Some(days) => Statement {
                sql: "INSERT OR REPLACE INTO meta(k, v) VALUES ('retention_days', ?)",
                values: vec![Value::Int(days.cast_signed())],
            },
            None => Statement { sql: "DELETE FROM meta WHERE k = 'retention_days'", values: Vec::new() },
        };
        let view = |days| Some(View::public(json!({"measurementsDays": days})));
        audit::change("retention", "settings", || (view(self.operator_days()), view(days)));
        // A full store must accept this, because a shorter time is the way to empty it.
        writer.commit_bookkeeping(vec![statement]).await?;
        *self.operator_days.lock() = days;
        self.changed.notify_one();
        Ok(())
    }

    /// Resolves once the time has been set since the last call. Supports only one caller.
    pub async fn wait_for_change(&self) {
        self.changed.notified().await;
    }
}
