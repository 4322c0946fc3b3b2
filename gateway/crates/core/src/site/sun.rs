//! Sunrise and sunset, from the usual low-precision solar coordinates. They are accurate to a minute or two outside the
//! polar regions. The crate `sunrise` would add a second date library for these few lines.

const DAY_MS: f64 = 86_400_000.0;
/// Noon UTC on 1 January 2000, from which the formulas count days.
const EPOCH_MS: f64 = 946_728_000_000.0;
/// The altitude of the sun's centre when its upper edge appears to touch the horizon.
const HORIZON_DEGREES: f64 = -0.833;
const AXIAL_TILT_DEGREES: f64 = 23.436;

/// A moment at which the sun crosses the horizon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SunEvent {
    /// The upper edge of the sun appears.
    Sunrise,
    /// The upper edge of the sun disappears.
    Sunset,
}

/// Degrees north and east.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Location {
    pub(super) latitude: f64,
    pub(super) longitude: f64,
}

impl Location {
    /// The event of the solar day whose noon is nearest to `noon_ms`. `None` during the polar day or night.
    pub(super) fn time_of(self, event: SunEvent, noon_ms: i64) -> Option<i64> {
        let days_ahead = self.longitude / 360.0;
        let mean_noon = ((noon_ms as f64 - EPOCH_MS) / DAY_MS + days_ahead).round() - days_ahead;
        // The sun's coordinates change between noon and the event, so the second pass takes them at the estimate.
        let estimate = mean_noon + self.days_from_mean_noon(event, mean_noon)?;
        let day = mean_noon + self.days_from_mean_noon(event, estimate)?;
        let seconds = ((EPOCH_MS + day * DAY_MS) / 1_000.0).round() as i64;
        Some(seconds * 1_000)
    }

    fn days_from_mean_noon(self, event: SunEvent, day: f64) -> Option<f64> {
        let anomaly = (357.528 + 0.985_600_3 * day).to_radians();
        let mean_longitude = 280.460 + 0.985_647_4 * day;
        let longitude = (mean_longitude + 1.915 * anomaly.sin() + 0.020 * (2.0 * anomaly).sin()).to_radians();
        let true_noon = 0.0053 * anomaly.sin() - 0.0069 * (2.0 * longitude).sin();
        let declination = (longitude.sin() * AXIAL_TILT_DEGREES.to_radians().sin()).asin();
        let latitude = self.latitude.to_radians();
        let cos_hour_angle = (HORIZON_DEGREES.to_radians().sin() - latitude.sin() * declination.sin())
            / (latitude.cos() * declination.cos());
        if !(-1.0..=1.0).contains(&cos_hour_angle) {
            return None;
        }
        let half_of_daylight = cos_hour_angle.acos().to_degrees() / 360.0;
        Some(match event {
            SunEvent::Sunrise => true_noon - half_of_daylight,
            SunEvent::Sunset => true_noon + half_of_daylight,
        })
    }
}
