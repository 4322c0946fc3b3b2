//! The unit of the timestamps in a request.

/// InfluxDB reserves the times beyond this one, in both directions.
const MAX_TIME_NS: i64 = i64::MAX - 1;

/// A unit of time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Precision {
    unit_ns: i64,
}

impl Precision {
    /// The default.
    pub const NANOSECONDS: Self = Self { unit_ns: 1 };

    /// Parses the names of versions 1 and 2.
    pub fn parse(name: &str) -> Result<Self, &'static str> {
        let unit_ns = match name {
            "n" | "ns" => 1,
            "u" | "us" | "µ" | "µs" => 1_000,
            "ms" => 1_000_000,
            "s" => 1_000_000_000,
            "m" => 60_000_000_000,
            "h" => 3_600_000_000_000,
            _ => return Err("invalid precision; use ns, us, ms, s, m or h"),
        };
        Ok(Self { unit_ns })
    }

    /// Rounds a time down to this unit.
    #[must_use]
    pub fn truncate(self, time_ns: i64) -> i64 {
        time_ns - time_ns.rem_euclid(self.unit_ns)
    }

    pub(crate) fn to_nanoseconds(self, timestamp: i64) -> Option<i64> {
        timestamp.checked_mul(self.unit_ns).filter(|time_ns| (-MAX_TIME_NS..=MAX_TIME_NS).contains(time_ns))
    }
}
