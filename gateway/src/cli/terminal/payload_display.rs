//! Formats payloads and other text from devices and endpoints for a terminal.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use tidegate_api::dead_letters::StoredMessage;
use tidegate_base::telemetry::escape_controls;

/// Enough for a LoRaWAN uplink with its metadata.
const MAX_PAYLOAD_CHARS: usize = 2_000;
const MAX_HEX_BYTES: usize = 512;

/// Formats a payload, which a response has either as text or in Base64. `field` is its label.
pub(crate) fn payload_line(field: &str, text: Option<&str>, base64: Option<&str>) -> String {
    let shortened = |bytes: usize| format!("… ({bytes} bytes; --json prints all)");
    if let Some(payload) = text {
        return match payload.char_indices().nth(MAX_PAYLOAD_CHARS) {
            Some((end, _)) => format!("{field}: {}{}", &payload[..end], shortened(payload.len())),
            None => format!("{field}: {payload}"),
        };
    }
    let bytes = STANDARD.decode(base64.unwrap_or_default()).unwrap_or_default();
    let hex: Vec<_> = bytes.iter().take(MAX_HEX_BYTES).map(|byte| format!("{byte:02x}")).collect();
    let rest = if bytes.len() > MAX_HEX_BYTES { shortened(bytes.len()) } else { String::new() };
    format!("{field} (hex): {}{rest}", hex.join(" "))
}

/// Devices, plugins and endpoints choose these texts, so they must not be able to control the terminal.
pub(crate) fn escape_lines(lines: &[String]) -> Vec<String> {
    lines.iter().map(|line| escape_controls(line).into_owned()).collect()
}

/// A heading for a dead letter or a held message, its error if it has one, and its body.
pub(crate) fn message_lines(
    message: &StoredMessage,
    time: &str,
    device: Option<&str>,
    error: Option<&str>,
) -> Vec<String> {
    let StoredMessage { message_id, action, notification, body, body_base64, .. } = message;
    let mut lines = vec![format!("message {message_id}: {time} {action} {notification}")];
    lines.extend(device.map(|device| format!("  device: {device}")));
    lines.extend(error.map(|error| format!("  error: {error}")));
    lines.push(format!("  {}", payload_line("body", body.as_deref(), body_base64.as_deref())));
    escape_lines(&lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_payloads_are_shortened() {
        let line = payload_line("payload", Some(&"ä".repeat(MAX_PAYLOAD_CHARS + 1)), None);
        assert_eq!(line, format!("payload: {}… (4002 bytes; --json prints all)", "ä".repeat(MAX_PAYLOAD_CHARS)));
        let line = payload_line("body", None, Some(&STANDARD.encode([0xff; MAX_HEX_BYTES + 1])));
        assert!(line.matches("ff").count() == MAX_HEX_BYTES && line.contains("(513 bytes;"), "{line}");
    }
}
