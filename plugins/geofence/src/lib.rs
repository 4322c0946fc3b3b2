//! Passes messages whose position is inside or outside a fence, or messages in which a source enters or leaves it.
//!
//! [`Geofence`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;
mod fence;

use kit::{Missing, Pointer, ValuePointer};
use serde::Deserialize;

pub use fence::{MAX_VERTICES, Position};

use fence::{Circle, Fence};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    position: Option<Pointer>,
    latitude: Option<ValuePointer>,
    longitude: Option<ValuePointer>,
    circle: Option<Circle>,
    polygon: Option<Vec<Position>>,
    pass: Pass,
    #[serde(default)]
    missing: Missing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Pass {
    /// Every message with a position inside the fence.
    Inside,
    /// Every message with a position outside the fence.
    Outside,
    /// A message inside the fence, if the source's previous position was outside or unknown.
    Enter,
    /// A message outside the fence, if the source's previous position was inside or unknown.
    Leave,
    /// The messages that either `Enter` or `Leave` would pass.
    Crossings,
}

/// The filter.
#[derive(Debug)]
pub struct Geofence {
    pointers: [String; 2],
    fence: Fence,
    pass: Pass,
    missing: Missing,
}

impl Geofence {
    /// Parses the settings, a JSON object with these fields:
    ///
    /// - Either `latitude` and `longitude`, the names of two values, or `position`, the JSON pointer to an object with
    ///   `lat` and `lng`.
    /// - Either `circle`, as `{"lat", "lng", "meters"}`, or `polygon`, as `[{"lat", "lng"}, …]`.
    /// - `pass`: `"inside"`, `"outside"`, `"enter"`, `"leave"` or `"crossings"`.
    /// - `missing`: `"drop"` or `"pass"`. By default, only alarms and events pass.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let Settings { position, latitude, longitude, circle, polygon, pass, missing } = kit::settings(settings)?;
        let pointers = match (position, latitude, longitude) {
            (Some(position), None, None) => ["lat", "lng"].map(|name| position.member(name)),
            (None, Some(latitude), Some(longitude)) => [latitude, longitude].map(|value| value.0.as_str().to_owned()),
            _ => return Err("either `latitude` and `longitude`, or `position` is needed".to_owned()),
        };
        let fence = Fence::new(circle, polygon)?;
        Ok(Self { pointers, fence, pass, missing })
    }

    /// The JSON pointers to the latitude and the longitude in the message body.
    #[must_use]
    pub fn pointers(&self) -> [String; 2] {
        self.pointers.clone()
    }

    /// Whether these settings require per-source state.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        !matches!(self.pass, Pass::Inside | Pass::Outside)
    }

    /// Returns whether the message passes, and updates `side`, which says whether its source is inside the fence.
    pub fn passes(&self, side: &mut Option<bool>, api: Option<&str>, position: Option<Position>) -> bool {
        let Some(position) = position else {
            return self.missing.passes(api);
        };
        let inside = self.fence.contains(position);
        let mut has_crossed = || side.replace(inside) != Some(inside);
        match self.pass {
            Pass::Inside => inside,
            Pass::Outside => !inside,
            Pass::Enter => has_crossed() && inside,
            Pass::Leave => has_crossed() && !inside,
            Pass::Crossings => has_crossed(),
        }
    }
}
