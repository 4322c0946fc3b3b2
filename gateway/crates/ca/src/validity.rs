//! The dates of the server's certificate. Clients check them against their own clocks, and the gateway's may be wrong.

use tidegate_base::clock::RELEASE_MS;
use tidegate_base::time::timestamps::DAY_MS;

/// Apple's systems refuse more than 825 days, even from a private CA.
const LIFETIME_DAYS: u32 = 820;
/// Most of the lifetime lies ahead, because a clock without a battery falls behind.
const MARGIN_DAYS: u32 = 90;
const RENEWAL_DAYS: u32 = 30;
/// In the year 9910. X.509 has four digits for the year.
const MAX_DAY: i64 = 2_900_000;

/// In days since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Validity {
    pub(crate) first_day: u32,
    pub(crate) last_day: u32,
}

impl Validity {
    /// `distrusted_ms` is a system time that the gateway distrusts because its last run was later. That run's clock
    /// may have been the wrong one, so the result covers both times, even if that exceeds the usual lifetime.
    pub(crate) fn around(now_ms: i64, distrusted_ms: Option<i64>) -> Self {
        let to_day = |ms: i64| (ms.max(RELEASE_MS) / DAY_MS).min(MAX_DAY) as u32;
        let earliest_ms = distrusted_ms.filter(|ms| (RELEASE_MS..now_ms).contains(ms)).unwrap_or(now_ms);
        let first_day = to_day(earliest_ms) - MARGIN_DAYS;
        Self { first_day, last_day: (first_day + LIFETIME_DAYS).max(to_day(now_ms) + MARGIN_DAYS) }
    }

    /// Whether a certificate with these dates need not be replaced by one with the `other` dates.
    pub(crate) fn is_close_to(self, other: Self) -> bool {
        let has_same_length = self.last_day - self.first_day == other.last_day - other.first_day;
        has_same_length && self.first_day.abs_diff(other.first_day) < RENEWAL_DAYS
    }
}
