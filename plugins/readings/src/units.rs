//! Recognizes the units that devices write beside their numbers.

use crate::document::Value;

/// Common units. Other text beside a number is often not a unit, as in `2nd`, or names a setting, as in `metric`.
/// `plugins/script-runner/values.js` has the same list.
const COMMON: &str = "°C °F ºC ºF ℃ ℉ degC degF C F K % %RH ppm ppb µg/m³ μg/m³ ug/m3 lx lux dB dBm dBA rpm ° \
                      mW W kW MW Wh kWh MWh J kJ MJ GJ VA kVA var kvar mV V kV µA mA A mAh Ah Hz kHz MHz W/m² \
                      Pa hPa kPa MPa mbar bar psi mmHg inHg mm cm m km in ft mg g kg lb ms s min h d \
                      mL ml L l m³ m3 ft³ gal L/min l/min L/h l/h m³/h m3/h mm/h m/s km/h mph kn";

/// Returns the common units.
pub fn common() -> impl Iterator<Item = &'static str> {
    COMMON.split(' ')
}

/// Whether the text is a common unit.
#[must_use]
pub fn is_common(text: &str) -> bool {
    common().any(|unit| unit == text)
}

/// The units that a Tasmota message names once for all its sensors.
#[derive(Debug, Default)]
pub struct TasmotaUnits {
    temperature: Option<&'static str>,
    pressure: Option<&'static str>,
    speed: Option<&'static str>,
}

impl TasmotaUnits {
    /// Reads them from the payload.
    #[must_use]
    pub fn read(payload: Value<'_>) -> Self {
        let read = |name| match &*payload.field(name)?.text() {
            "C" => Some("°C"),
            "F" => Some("°F"),
            text => common().find(|unit| *unit == text),
        };
        Self { temperature: read("TempUnit"), pressure: read("PressureUnit"), speed: read("SpeedUnit") }
    }

    /// Returns the unit of the numbers in the field `key`.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&'static str> {
        self.temperature.or(self.pressure).or(self.speed)?;
        match key.trim_end_matches(|char: char| char.is_ascii_digit()) {
            "Temperature" | "DewPoint" | "HeatIndex" => self.temperature,
            "Pressure" | "SeaPressure" => self.pressure,
            "Speed" => self.speed,
            _ => None,
        }
    }
}
