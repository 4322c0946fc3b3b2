//! Finds time zones by their IANA names.
//!
//! The system's database comes first, because the system's updates keep it current. The copy in the binary covers
//! systems that have none, or that lack older names such as `Asia/Calcutta`, which browsers still report.

use jiff::tz::{TimeZone, TimeZoneDatabase};

use crate::text::shorten;

const MAX_NAME_CHARS: usize = 64;

/// Ignores case. The error suggests the most similar name.
pub fn find(name: &str) -> Result<TimeZone, String> {
    match TimeZone::get(name).or_else(|_| TimeZoneDatabase::bundled().get(name)) {
        Ok(zone) if !zone.is_unknown() => Ok(zone),
        _ => {
            let name = shorten(name, MAX_NAME_CHARS);
            Err(match most_similar(&name.to_lowercase()) {
                Some(similar) => format!("{name:?} is not a time zone; did you mean {similar:?}?"),
                None => format!("{name:?} is not a time zone; use a name such as \"Europe/Berlin\""),
            })
        }
    }
}

fn most_similar(name: &str) -> Option<String> {
    let database = TimeZoneDatabase::bundled();
    let candidates = database.available().map(|known| {
        let lowercase = known.as_str().to_lowercase();
        let city = lowercase.rsplit('/').next().unwrap_or_default();
        (strsim::osa_distance(name, &lowercase).min(strsim::osa_distance(name, city)), known.to_string())
    });
    let (distance, similar) = candidates.min()?;
    (distance <= name.len() / 5).then_some(similar)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_zone_gets_a_suggestion() {
        assert!(find("asia/calcutta").is_ok());
        for name in ["America/New York", "new york", "Amerika/New_York"] {
            assert!(find(name).is_err_and(|reason| reason.ends_with("mean \"America/New_York\"?")), "{name}");
        }
        for name in ["", "+02:00", "Etc/Unknown"] {
            assert!(find(name).is_err_and(|reason| reason.contains("use a name such as")), "{name}");
        }
    }
}
