//! Passes every n-th message of each source, or all messages from a fraction of the sources. Alarms always pass.
//!
//! [`Sampling`] is plain Rust and also runs natively. On wasm32, the `component` module exports it for the `filter`
//! world.

#[cfg(target_arch = "wasm32")]
mod component;

use std::hash::Hasher as _;

use serde::Deserialize;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a JSON object")]
struct Settings {
    every: Option<u32>,
    share: Option<f64>,
}

/// The filter.
#[derive(Debug)]
pub enum Sampling {
    /// Passes every n-th message of each source, starting with the first.
    Every(u32),
    /// Passes all messages from the sources whose hash, scaled to `0..1`, is below this fraction.
    Share(f64),
}

impl Sampling {
    /// Parses the settings: `{"every": whole number}` or `{"share": number from 0 to 1}`.
    ///
    /// # Errors
    /// Returns a message for the user if the settings are invalid.
    pub fn parse(settings: &str) -> Result<Self, String> {
        let Settings { every, share } = kit::settings(settings)?;
        match (every, share) {
            (Some(every @ 1..), None) => Ok(Self::Every(every)),
            (None, Some(share @ 0.0..=1.0)) => Ok(Self::Share(share)),
            (Some(_), None) => Err("`every` must be at least 1".to_owned()),
            (None, Some(_)) => Err("`share` must be from 0 to 1".to_owned()),
            (Some(_), Some(_)) => Err("only one of `every` and `share` may be set".to_owned()),
            (None, None) => Err("either `every` or `share` is needed".to_owned()),
        }
    }

    /// Whether these settings require per-source state.
    #[must_use]
    pub fn keeps_state(&self) -> bool {
        matches!(self, Self::Every(_))
    }

    /// Returns whether the message passes, and updates `left`, the number of its source's messages to drop before the
    /// next one passes.
    pub fn passes(&self, left: &mut Option<u32>, source: &str) -> bool {
        match self {
            Self::Every(every) => {
                let passes = left.is_none();
                *left = Some(left.unwrap_or(*every).saturating_sub(1)).filter(|left| *left > 0);
                passes
            }
            Self::Share(share) => hash_to_fraction(source) < *share,
        }
    }
}

/// Hashes a source id to a number in `0..1`. The result is the same on every gateway and in every run.
fn hash_to_fraction(source: &str) -> f64 {
    // FNV-1a, followed by the MurmurHash3 finalizer. Without the finalizer, short ids differ only in the low bits.
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(source.as_bytes());
    let hash = hasher.finish();
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    let hash = (hash ^ (hash >> 33)).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
    f64::from((hash >> 32) as u32) / 2_f64.powi(32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn share_selects_that_fraction_of_sources() {
        let passing = |share| {
            let sampling = Sampling::Share(share);
            (0..10_000).filter(|source: &u32| sampling.passes(&mut None, &source.to_string())).count()
        };
        assert_eq!((passing(0.0), passing(1.0)), (0, 10_000));
        for share in [0.01, 0.1, 0.5, 0.9] {
            let (expected, passing) = (10_000.0 * share, passing(share) as f64);
            assert!((passing - expected).abs() < 4.0 * (expected * (1.0 - share)).sqrt(), "{share}: {passing}");
        }
    }

    #[test]
    fn larger_share_includes_smaller_share() {
        let passing = |share| -> Vec<u32> {
            let sampling = Sampling::Share(share);
            (0..1000).filter(|source| sampling.passes(&mut None, &source.to_string())).collect()
        };
        let larger = passing(0.3);
        assert!(passing(0.2).iter().all(|source| larger.contains(source)));
    }
}
