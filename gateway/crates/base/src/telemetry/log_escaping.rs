//! Prevents client-supplied text from forging log lines or controlling a terminal.
//!
//! Every field of every event passes through here, so call sites can log client text with either `%` or `?`.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::borrow::Cow;
use std::fmt::{self, Write as _};
use std::io::{self, Write as _};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// Control characters, Unicode's line separators, and the marks that reorder text on the screen.
fn needs_escape(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Makes text safe to print on one line. The escapes are also valid inside a JSON string.
pub fn escape(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            c if needs_escape(c) => {
                // Writing to a string cannot fail.
                let _ = write!(escaped, "\\u{:04x}", u32::from(c));
            }
            c => escaped.push(c),
        }
    }
    escaped.into()
}

/// Formats and escapes the fields of the text log, including the message. The colour codes around them are not
/// affected.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text))
    }
}

/// Writes the JSON log to standard error, with extra escaping: JSON itself escapes only control characters below
/// U+0020.
pub(super) struct EscapedJson;

impl io::Write for EscapedJson {
    /// The subscriber writes each event with one call.
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let line = format!("{}\n", escape(String::from_utf8_lossy(event).trim_end_matches('\n')));
        io::stderr().write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Installs a panic hook that escapes the message. A panic can quote client text too, and does not pass through the
/// subscriber.
pub(super) fn escape_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
        let mut text = format!("thread '{}' {}\n", thread.name().unwrap_or("<unnamed>"), escape(&panic.to_string()));
        if backtrace.status() == BacktraceStatus::Captured {
            text += &backtrace.to_string();
        }
        // If standard error is closed, there is nowhere to report it.
        let _ = io::stderr().write_all(text.as_bytes());
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_only_line_breaks_and_terminal_controls() {
        assert_eq!(escape("21,5 °C \"ä\" \\"), "21,5 °C \"ä\" \\");
        assert_eq!(escape("a\r\n\t\x1b[2J\x7f\u{9b}\u{2028}\u{202e}"), r"a\r\n\t\u001b[2J\u007f\u009b\u2028\u202e");
    }
}
