//! Suggests the part of a site file that polls the converted maps.

use std::path::Path;

use serde_json::Value;

use super::fields::text;
use super::map::{UniqueNames, UnitMap};

/// It is invalid, so the gateway refuses it until the user has replaced it.
const UNKNOWN_ADDRESS: &str = "tcp://HOST:PORT";
/// An input's name has at most 64, and may need a number to be unique.
const MAX_NAME_CHARS: usize = 58;

/// A hub of Home Assistant, or an input of Telegraf.
#[derive(Default)]
pub(super) struct Connection {
    pub(super) name: String,
    pub(super) address: Option<String>,
    pub(super) is_rtu_over_tcp: bool,
    /// Each unit's id, which can be a placeholder, and its map.
    pub(super) units: Vec<(String, UnitMap)>,
}

/// Returns a serial port's address, given the names that `entry` has for the baud rate, data bits and stop bits.
pub(super) fn serial_address(port: &str, entry: &Value, names: [&str; 3]) -> Option<String> {
    let [baud, data_bits, stop_bits] = names.map(|name| text(&entry[name]).parse::<u32>().ok());
    let parity = match entry["parity"].as_str()? {
        "N" => "none",
        "E" => "even",
        "O" => "odd",
        _ => return None,
    };
    Some(format!("serial://{port}?baud={}&parity={parity}&dataBits={}&stopBits={}", baud?, data_bits?, stop_bits?))
}

pub(super) fn lines(connections: &[Connection], folder: &Path) -> Vec<String> {
    let quote = |text: &str| toml::Value::from(text).to_string();
    let mut names = UniqueNames::default();
    let mut lines = Vec::new();
    for connection in connections.iter().filter(|connection| !connection.units.is_empty()) {
        let label: String = connection.name.chars().filter(char::is_ascii).take(MAX_NAME_CHARS).collect();
        let name = names.create(&label);
        let address = connection.address.as_deref().filter(|address| !address.contains(['!', '$', '@']));
        lines.push(format!("[inputs.{}]", name.replace('_', "-")));
        lines.push(format!("connect = {}", quote(address.unwrap_or(UNKNOWN_ADDRESS))));
        lines.push(r#"driver.plugin = "modbus""#.to_owned());
        if connection.is_rtu_over_tcp {
            lines.push(r#"driver.settings.framing = "rtu""#.to_owned());
        }
        for (_, map) in &connection.units {
            let file = quote(&map.path_in(folder).to_string_lossy());
            lines.push(format!("driver.settings.maps.{} = {{ file = {file} }}", quote(&map.name)));
        }
        lines.push("driver.settings.units = [".to_owned());
        for (id, map) in &connection.units {
            let id = id.parse::<u8>().map_or_else(|_| quote("UNIT_ID"), |id| id.to_string());
            lines.push(format!("  {{ id = {id}, device = {0}, map = {0} }},", quote(&map.name)));
        }
        lines.push("]".to_owned());
    }
    lines
}
