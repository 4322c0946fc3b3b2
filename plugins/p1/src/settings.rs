//! The settings of the driver.

use readings::settings::Settings;

const MAX_DEVICE_BYTES: usize = 255;
const MAX_SECONDS: u64 = 86_400;
/// Three telegrams of the slowest meters.
const DEFAULT_TIMEOUT_MS: u64 = 30_000;

/// The parsed settings.
#[derive(Debug, Clone)]
pub struct MeterSettings {
    pub(crate) device: String,
    pub(crate) requires_checksum: bool,
    /// The minimum time between two stored telegrams.
    pub(crate) interval_ms: u64,
    pub(crate) timeout_ms: u64,
}

impl MeterSettings {
    /// Parses the JSON text from the input.
    ///
    /// # Errors
    /// Names the field that is unknown or invalid.
    pub fn parse(text: &str) -> Result<Self, String> {
        let settings = Settings::parse(text, &["device", "checksum", "seconds", "timeoutSeconds"])?;
        let duration = |name, min| settings.read(name, |seconds| to_milliseconds(seconds, min));
        Ok(Self {
            device: settings.text("device", check_device)?.unwrap_or_else(|| "meter".to_owned()),
            requires_checksum: settings.flag("checksum")?.unwrap_or(true),
            interval_ms: duration("seconds", 0)?.unwrap_or(0),
            timeout_ms: duration("timeoutSeconds", 1)?.unwrap_or(DEFAULT_TIMEOUT_MS),
        })
    }
}

fn check_device(name: &str) -> Result<String, String> {
    if name.trim().is_empty() || name.len() > MAX_DEVICE_BYTES || name.contains(char::is_control) {
        return Err(format!("must be a name of 1 to {MAX_DEVICE_BYTES} bytes, without control characters"));
    }
    Ok(name.to_owned())
}

fn to_milliseconds(seconds: f64, min: u64) -> Result<u64, String> {
    if !(min as f64..=MAX_SECONDS as f64).contains(&seconds) {
        return Err(format!("must be from {min} to {MAX_SECONDS}"));
    }
    Ok((seconds * 1000.0) as u64)
}
