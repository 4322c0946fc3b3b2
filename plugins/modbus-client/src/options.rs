//! The settings that all Modbus drivers have.

use readings::settings::Settings;
use readings::text::excerpt;

const DEFAULT_TIMEOUT_MS: u64 = 1000;
const MIN_TIMEOUT_MS: u64 = 10;
const MAX_DELAY_MS: u64 = 60_000;
const MAX_SECONDS: f64 = 86_400.0;
const MAX_DEVICE_BYTES: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Tcp,
    Rtu,
}

/// The settings of a connection.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// `None` follows the kind of connection.
    pub(crate) framing: Option<Framing>,
    pub(crate) timeout_ms: u64,
    pub(crate) pause_ms: u64,
    pub(crate) connect_delay_ms: u64,
    pub(crate) has_echo: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self { framing: None, timeout_ms: DEFAULT_TIMEOUT_MS, pause_ms: 0, connect_delay_ms: 0, has_echo: false }
    }
}

impl Options {
    /// The fields that [`Self::read`] knows.
    pub const FIELDS: [&str; 5] = ["framing", "timeoutMs", "pauseMs", "connectDelayMs", "echo"];

    /// Reads the options from the top level of a driver's settings.
    pub fn read(settings: &Settings) -> Result<Self, String> {
        let defaults = Self::default();
        Ok(Self {
            framing: settings.text("framing", parse_framing)?,
            timeout_ms: read_delay(settings, "timeoutMs", MIN_TIMEOUT_MS)?.unwrap_or(defaults.timeout_ms),
            pause_ms: read_delay(settings, "pauseMs", 0)?.unwrap_or(defaults.pause_ms),
            connect_delay_ms: read_delay(settings, "connectDelayMs", 0)?.unwrap_or(defaults.connect_delay_ms),
            has_echo: settings.flag("echo")?.unwrap_or(defaults.has_echo),
        })
    }
}

fn parse_framing(text: &str) -> Result<Framing, String> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Ok(Framing::Tcp),
        "rtu" => Ok(Framing::Rtu),
        _ => Err(format!("{} is unknown; use `tcp`, or `rtu` for RTU and RTU over TCP", excerpt(text))),
    }
}

fn read_delay(settings: &Settings, name: &str, min: u64) -> Result<Option<u64>, String> {
    settings.read(name, |ms: f64| {
        if !(min as f64..=MAX_DELAY_MS as f64).contains(&ms) {
            return Err(format!("must be from {min} to {MAX_DELAY_MS} milliseconds"));
        }
        Ok(ms.ceil() as u64)
    })
}

/// Reads a duration of at most a day, and returns it in milliseconds.
pub fn read_seconds(settings: &Settings, name: &str, min: f64) -> Result<Option<u64>, String> {
    settings.read(name, |seconds: f64| {
        if !(min..=MAX_SECONDS).contains(&seconds) {
            return Err(format!("must be from {min} to {MAX_SECONDS} seconds"));
        }
        Ok((seconds * 1000.0).round() as u64)
    })
}

/// Checks the external id of a device.
pub fn check_device(device: &str) -> Result<String, String> {
    if device.trim().is_empty() || device.len() > MAX_DEVICE_BYTES || device.contains(char::is_control) {
        return Err(format!("must be a name of 1 to {MAX_DEVICE_BYTES} bytes without control characters"));
    }
    Ok(device.to_owned())
}
