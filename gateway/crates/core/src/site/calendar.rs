//! The site's time zone and location, and the conversions between instants and local dates.

use jiff::Timestamp;
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use tidegate_base::json::InvalidInput;
use tidegate_base::time::time_zones;

use super::settings::{SiteSettings, UTC};
use super::sun::{Location, SunEvent};

const NOON: Time = jiff::civil::time(12, 0, 0, 0);

/// Validated [`SiteSettings`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Calendar {
    zone: Option<TimeZone>,
    location: Option<Location>,
}

impl Calendar {
    /// Fails for an invalid name, an unknown time zone, and coordinates that are incomplete or out of range.
    pub fn new(settings: &SiteSettings) -> Result<Self, InvalidInput> {
        if settings.name.as_deref().is_some_and(|name| name.trim() != name || name.contains(char::is_control)) {
            return Err(InvalidInput::new("name", "must have no control characters, and no spaces at its ends"));
        }
        let find = |field: &str, name: Option<&str>| {
            name.map(time_zones::find).transpose().map_err(|reason| InvalidInput::new(field, reason))
        };
        let default_zone = find("defaultTimeZone", settings.default_time_zone.as_deref().filter(|name| *name != UTC))?;
        let zone = find("timeZone", settings.time_zone.as_deref())?.or(default_zone);
        let location = match (settings.latitude, settings.longitude) {
            (None, None) => None,
            (latitude, longitude) => Some(Location {
                latitude: check_degrees("latitude", latitude, 90.0)?,
                longitude: check_degrees("longitude", longitude, 180.0)?,
            }),
        };
        Ok(Self { zone, location })
    }

    /// UTC if the settings name none.
    pub fn zone(&self) -> &TimeZone {
        static FALLBACK: TimeZone = TimeZone::UTC;
        self.zone.as_ref().unwrap_or(&FALLBACK)
    }

    /// The IANA name of the zone.
    pub fn zone_name(&self) -> &str {
        self.zone().iana_name().unwrap_or(UTC)
    }

    /// False if the zone is UTC only because nobody has chosen another, for the site or for its machine.
    pub fn has_zone(&self) -> bool {
        self.zone.is_some()
    }

    /// Whether the site has coordinates, which sunrise and sunset need.
    pub fn has_location(&self) -> bool {
        self.location.is_some()
    }

    /// The start of the next local day.
    pub fn next_midnight(&self, time_ms: i64) -> i64 {
        let tomorrow = self.date_at(time_ms).and_then(|today| today.tomorrow().ok());
        tomorrow.and_then(|date| self.instant_of(date, Time::midnight())).unwrap_or(i64::MAX)
    }

    /// The start of the local day.
    pub fn last_midnight(&self, time_ms: i64) -> i64 {
        self.date_at(time_ms).and_then(|today| self.instant_of(today, Time::midnight())).unwrap_or(time_ms)
    }

    /// The local date.
    pub fn date_at(&self, time_ms: i64) -> Option<Date> {
        Some(self.zone().to_datetime(Timestamp::from_millisecond(time_ms).ok()?).date())
    }

    /// A time that daylight saving repeats means its first occurrence. A skipped time means the end of the gap.
    pub fn instant_of(&self, date: Date, time: Time) -> Option<i64> {
        let local = date.to_datetime(time);
        let earlier = self.zone().to_ambiguous_timestamp(local).earlier().ok()?;
        if self.zone().to_datetime(earlier) == local {
            return Some(earlier.as_millisecond());
        }
        Some(self.zone().following(earlier).next()?.timestamp().as_millisecond())
    }

    /// `None` without a location, and during the polar day or night.
    pub fn sun_event(&self, date: Date, event: SunEvent) -> Option<i64> {
        self.location?.time_of(event, self.instant_of(date, NOON)?)
    }
}

fn check_degrees(field: &str, degrees: Option<f64>, max: f64) -> Result<f64, InvalidInput> {
    match degrees {
        Some(degrees) if degrees.abs() <= max => Ok(degrees),
        Some(_) => Err(InvalidInput::new(field, format!("must be from -{max} to {max} degrees"))),
        None => Err(InvalidInput::new(field, "is missing; a location needs both latitude and longitude")),
    }
}
