//! Decides whether a tenant's rows are sealed before they are a day old.
//!
//! Two days of rows from a few Telegraf hosts would fill the store, and rows are slow to query. But each early pass
//! rewrites the newest chunk of every source that has sent something. So a tenant is *busy* only if its fast sources
//! add enough rows to outweigh that.

use std::collections::BTreeMap;
use std::ops::Range;

use tidegate_base::time::timestamps::HOUR_MS;

/// Leaves time for retried and buffered data, which would otherwise rewrite a chunk.
const MIN_AGE_MS: i64 = HOUR_MS;
/// A busy tenant's rows are sealed in periods of this length. The numbers below apply to one period.
const PERIOD_MS: i64 = 2 * HOUR_MS;
/// A fast source sends about every 30 seconds, or more often.
const FAST_SOURCE_ROWS: u64 = 230;
const MIN_FAST_ROWS: u64 = 2000;
const MIN_FAST_ROWS_PER_SOURCE: u64 = 64;

/// The newest period that is old enough to be sealed.
pub(super) fn due_period(now_ms: i64) -> Range<i64> {
    let end_ms = (now_ms - MIN_AGE_MS).div_euclid(PERIOD_MS) * PERIOD_MS;
    end_ms - PERIOD_MS..end_ms
}

pub(super) fn is_busy(rows_by_source: &BTreeMap<u64, u64>) -> bool {
    let fast_rows: u64 = rows_by_source.values().filter(|rows| **rows >= FAST_SOURCE_ROWS).sum();
    fast_rows >= MIN_FAST_ROWS.max(MIN_FAST_ROWS_PER_SOURCE * rows_by_source.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_devices_never_make_a_tenant_busy() {
        let site = |every_ten_seconds, every_minute| {
            let rows = [vec![720; every_ten_seconds], vec![120; every_minute]].concat();
            is_busy(&(0..).zip(rows).collect())
        };
        assert!(site(3, 0) && site(40, 300));
        assert!(!site(2, 0) && !site(0, 10_000) && !site(40, 1000));
    }
}
