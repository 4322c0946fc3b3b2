//! Finds time zones by their IANA names, and that of the machine.
//!
//! The system's database comes first, because the system's updates keep it current. The copy in the binary covers
//! systems that have none, or that lack older names such as `Asia/Calcutta`, which browsers still report.

use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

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

/// The zone that the machine had when it was first asked for. UTC if that zone has no IANA name, which a site needs to
/// store and report it. `jiff` finds no name where `/etc/localtime` is a copy, as in many containers.
pub fn of_machine() -> &'static TimeZone {
    static ZONE: LazyLock<TimeZone> = LazyLock::new(|| detect(env::var("TZ").ok(), Path::new("/etc")));
    &ZONE
}

fn detect(variable: Option<String>, etc: &Path) -> TimeZone {
    let follow_link = |path: &Path| Some(fs::read_link(path).ok()?.to_str()?.to_owned());
    let setting = variable
        .map(|value| value.trim_start_matches(':').to_owned())
        .map(|value| if value.starts_with('/') { follow_link(Path::new(&value)).unwrap_or(value) } else { value })
        .or_else(|| follow_link(&etc.join("localtime")))
        .or_else(|| fs::read_to_string(etc.join("timezone")).ok())
        .unwrap_or_default();
    let name = setting.trim().rsplit("zoneinfo/").next().unwrap_or_default().trim_start_matches("posix/");
    match name.trim_start_matches("Etc/") {
        "" | "UTC" | "UCT" | "GMT" | "Universal" | "Zulu" => TimeZone::UTC,
        _ => find(name).unwrap_or(TimeZone::UTC),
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
    fn the_machines_zone_comes_from_the_variable_or_else_from_its_files() -> std::io::Result<()> {
        let etc = tempfile::tempdir()?;
        let name_with =
            |variable: Option<&str>| detect(variable.map(str::to_owned), etc.path()).iana_name().map(str::to_owned);
        assert_eq!(name_with(None).as_deref(), Some("UTC"));
        fs::write(etc.path().join("timezone"), "Europe/Oslo\n")?;
        assert_eq!(name_with(None).as_deref(), Some("Europe/Oslo"));
        std::os::unix::fs::symlink("../usr/share/zoneinfo/America/Lima", etc.path().join("localtime"))?;
        assert_eq!(name_with(None).as_deref(), Some("America/Lima"));
        let link = format!(":{}/localtime", etc.path().display());
        for (variable, name) in
            [("Asia/Tokyo", "Asia/Tokyo"), (&*link, "America/Lima"), ("Etc/UTC", "UTC"), ("", "UTC"), ("JST-9", "UTC")]
        {
            assert_eq!(name_with(Some(variable)).as_deref(), Some(name), "{variable}");
        }
        Ok(())
    }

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
