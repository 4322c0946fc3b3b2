//! MQTT's rules for strings.

/// MQTT's limit on the length of a topic, user name or password.
pub const MAX_STRING_BYTES: usize = u16::MAX as usize;

/// Whether a character in a string may make a broker close the connection (MQTT 5, section 1.5.4).
pub fn is_disallowed(char: char) -> bool {
    char.is_control() || matches!(char, '\u{fdd0}'..='\u{fdef}') || u32::from(char) & 0xfffe == 0xfffe
}
