//! Finds out whether a device that writes times without a zone means the site's zone or UTC.
//!
//! A message whose time is its arrival shows that, but a buffered reading does not. So the source's state remembers the
//! answer. It changes only when the device does, so an ordinary reading costs no write.

use super::plausibility::MAX_SKEW_MS;

/// In a backlog, the readings of a certain age look like live ones of the other zone. They pass sooner than this.
const MIN_CONTRARY_MS: i64 = 10 * 60_000;

/// The zone of a device's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceClock {
    /// The site's zone.
    Site,
    /// UTC.
    Utc,
}

/// The stored form is a byte for the clock, and `contrary_since` in little-endian order if there is one.
struct Learned {
    clock: DeviceClock,
    /// Since when the source's times have fitted the other clock.
    contrary_since: Option<i64>,
}

impl Learned {
    fn decode(state: &[u8]) -> Option<Self> {
        let (clock, rest) = state.split_first()?;
        let clock = if *clock == b'U' { DeviceClock::Utc } else { DeviceClock::Site };
        Some(Self { clock, contrary_since: rest.try_into().ok().map(i64::from_le_bytes) })
    }

    fn encode(&self) -> Vec<u8> {
        let mut state = vec![if self.clock == DeviceClock::Utc { b'U' } else { b'S' }];
        state.extend(self.contrary_since.into_iter().flat_map(i64::to_le_bytes));
        state
    }
}

/// Chooses the clock for a time that is the instant `at_site` or `in_utc`, and updates the source's state.
pub(super) fn choose(at_site: i64, in_utc: i64, arrival: i64, state: &mut Vec<u8>) -> DeviceClock {
    let ahead_ms = |clock| if clock == DeviceClock::Utc { in_utc - arrival } else { at_site - arrival };
    let is_future = |clock| ahead_ms(clock) > MAX_SKEW_MS;
    let fits = |clock: &DeviceClock| at_site != in_utc && ahead_ms(*clock).abs() <= MAX_SKEW_MS;
    let fitting = [DeviceClock::Site, DeviceClock::Utc].into_iter().find(fits);
    let settled = |clock| Learned { clock, contrary_since: None };
    let learned = match (Learned::decode(state), fitting) {
        (None, None) if is_future(DeviceClock::Site) && !is_future(DeviceClock::Utc) => return DeviceClock::Utc,
        (None, None) => return DeviceClock::Site,
        (Some(Learned { clock, .. }), None) | (None, Some(clock)) => settled(clock),
        (Some(Learned { clock, contrary_since }), Some(fitting)) => {
            let since = contrary_since.unwrap_or(arrival).min(arrival);
            if clock == fitting || is_future(clock) || arrival - since >= MIN_CONTRARY_MS {
                settled(fitting)
            } else {
                Learned { clock, contrary_since: Some(since) }
            }
        }
    };
    *state = learned.encode();
    learned.clock
}
