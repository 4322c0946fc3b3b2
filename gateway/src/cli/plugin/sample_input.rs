//! Reads sample messages from standard input or from a test file.
//!
//! Accepts one message per line, pretty-printed messages, arrays of messages, and saved list responses of the gateway.
//! Lines are first grouped into JSON texts, and lists are then split into samples.

use std::collections::VecDeque;
use std::io;
use std::io::{BufRead, Read as _};

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;
use serde_json::value::RawValue;
use tidegate_base::json;
use tidegate_base::json::{JsonFields, JsonLimits};
use tidegate_base::text::file_kind::has_utf16_mark;
use tidegate_base::text::text_encoding::decode;
use tidegate_core::api::Api;

/// Size limit for one JSON text.
const MAX_TEXT_BYTES: usize = 64 << 20;

/// A message to run through a plugin.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct InputSample {
    /// Number of the first input line of the message, or of the list that contains it.
    pub(super) line: usize,
    /// The 1-based position in that list.
    pub(super) element: Option<usize>,
    /// The input for [`tidegate_api::plugins::samples::parse_message_or_body`].
    pub(super) text: String,
}

impl InputSample {
    /// The position in the input, for error messages.
    pub(super) fn location(&self) -> String {
        let element = self.element.map(|element| format!(", element {element}")).unwrap_or_default();
        format!("line {}{element}", self.line)
    }
}

/// Reads all of standard input as text.
pub(super) fn text_from_stdin() -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    io::stdin().take(MAX_TEXT_BYTES as u64 + 1).read_to_end(&mut bytes).context("cannot read standard input")?;
    ensure!(bytes.len() <= MAX_TEXT_BYTES, "standard input is larger than {} MiB", MAX_TEXT_BYTES >> 20);
    decode(bytes).context("standard input is not text in UTF-8")
}

/// Reads samples lazily from standard input.
pub(super) fn from_stdin() -> impl Iterator<Item = anyhow::Result<InputSample>> {
    SampleReader { texts: JsonSplitter::new(io::stdin().lock()), pending: VecDeque::new() }
}

/// Reads samples from the contents of a file.
pub(super) fn from_bytes(bytes: &[u8]) -> impl Iterator<Item = anyhow::Result<InputSample>> {
    SampleReader { texts: JsonSplitter::new(bytes), pending: VecDeque::new() }
}

/// Like [`from_stdin`], for raw messages. Also splits a saved list of an input's samples or held messages.
pub(super) fn raw_from_stdin() -> impl Iterator<Item = anyhow::Result<InputSample>> {
    from_stdin().flat_map(|sample| match sample {
        Ok(sample) => match serde_json::from_str::<RawMessageList>(&sample.text) {
            Ok(RawMessageList { messages }) => {
                let to_sample = |(message, element): (Box<RawValue>, usize)| {
                    Ok(InputSample { line: sample.line, element: Some(element), text: message.get().to_owned() })
                };
                messages.into_iter().zip(1..).map(to_sample).collect()
            }
            Err(_) => vec![Ok(sample)],
        },
        Err(error) => vec![Err(error)],
    })
}

/// The gateway's response with an input's samples or held messages.
#[derive(Deserialize)]
pub(super) struct RawMessageList {
    pub(super) messages: Vec<Box<RawValue>>,
}

struct SampleReader<R> {
    texts: JsonSplitter<R>,
    /// The remaining elements of the current list.
    pending: VecDeque<InputSample>,
}

impl<R: BufRead> Iterator for SampleReader<R> {
    type Item = anyhow::Result<InputSample>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(sample) = self.pending.pop_front() {
                return Some(Ok(sample));
            }
            let (line, text) = match self.texts.next()? {
                Ok(text) => text,
                Err(error) => return Some(Err(error)),
            };
            match list_elements(&text) {
                None => return Some(Ok(InputSample { line, element: None, text })),
                Some(list) => {
                    let sample = |(index, text)| InputSample { line, element: Some(index + 1), text };
                    self.pending = list.into_iter().enumerate().map(sample).collect();
                }
            }
        }
    }
}

/// Splits an array, or a list response such as `{"measurements": [...]}`, into messages. Returns `None` for anything
/// else.
fn list_elements(text: &str) -> Option<Vec<String>> {
    let text = text.trim();
    // Syntax errors are reported later, when the text is parsed as a message.
    let (api, array) = if text.starts_with('[') {
        serde_json::from_str::<serde::de::IgnoredAny>(text).ok()?;
        (Api::Measurements, text)
    } else {
        let fields = JsonFields::parse(text.as_bytes(), &JsonLimits::default()).ok()?;
        let list = |api: Api| {
            fields.iter().find(|field| field.name.eq_ignore_ascii_case(api.as_str())).map(|field| (api, field.raw))
        };
        let (api, array) = Api::ALL.into_iter().find_map(list)?;
        // An object with a source is a message, even if a fragment is named like a list.
        let is_list = array.starts_with('[') && fields.get("source").is_none();
        is_list.then_some((api, array))?
    };
    let mut messages = Vec::new();
    let result = json::for_each_element(array, |element| {
        messages.push(match api {
            Api::Measurements => element.to_owned(),
            _ => format!(r#"{{"api":"{}","body":{element}}}"#, api.as_str()),
        });
        Ok(())
    });
    result.ok().map(|()| messages)
}

/// Splits input into JSON texts by matching brackets. Yields each text with the number of its first line.
struct JsonSplitter<R> {
    input: R,
    /// The rest of the input as UTF-8, if it was UTF-16.
    decoded: Option<io::Cursor<Vec<u8>>>,
    /// The number of the last line read.
    line_number: usize,
    /// A line that was already read and starts the next text.
    lookahead: Option<String>,
}

impl<R: BufRead> JsonSplitter<R> {
    fn new(input: R) -> Self {
        Self { input, decoded: None, line_number: 0, lookahead: None }
    }

    /// Returns the next line with its terminator, or an empty string at the end of the input.
    fn read_line(&mut self) -> anyhow::Result<String> {
        let mut line = Vec::new();
        self.line_number += 1;
        match &mut self.decoded {
            Some(decoded) => decoded.read_until(b'\n', &mut line),
            None => self.input.read_until(b'\n', &mut line),
        }
        .context("cannot read standard input")?;
        if self.line_number > 1 {
            return String::from_utf8(line).with_context(|| format!("line {} is not UTF-8", self.line_number));
        }
        if !has_utf16_mark(&line) {
            return decode(line).context("line 1 is not UTF-8");
        }
        // UTF-16, as PowerShell writes it.
        self.input.by_ref().take(MAX_TEXT_BYTES as u64).read_to_end(&mut line).context("cannot read standard input")?;
        ensure!(
            line.len() < MAX_TEXT_BYTES,
            "standard input is in UTF-16 and longer than {} MiB",
            MAX_TEXT_BYTES >> 20
        );
        self.decoded = Some(io::Cursor::new(decode(line)?.into_bytes()));
        self.line_number = 0;
        self.read_line()
    }

    fn next_text(&mut self) -> anyhow::Result<Option<(usize, String)>> {
        let mut text = String::new();
        let mut start_line = 0;
        let mut depth = 0;
        loop {
            let line = match self.lookahead.take() {
                Some(line) => line,
                None => self.read_line()?,
            };
            if line.is_empty() {
                return Ok((!text.is_empty()).then_some((start_line, text)));
            }
            if text.is_empty() {
                if line.trim().is_empty() {
                    continue;
                }
                start_line = self.line_number;
            } else if line.starts_with('{') && !text.trim_end().ends_with([',', '[', ':']) {
                // An object cannot start here, so the previous text is truncated. End it, so that the error is not
                // attributed to the next message.
                self.lookahead = Some(line);
                return Ok(Some((start_line, text)));
            }
            depth = depth_after(&line, depth);
            text.push_str(&line);
            if depth == 0 {
                return Ok(Some((start_line, text)));
            }
            if text.len() > MAX_TEXT_BYTES {
                bail!("line {start_line}: the JSON that begins here is longer than {} MiB", MAX_TEXT_BYTES >> 20);
            }
        }
    }
}

impl<R: BufRead> Iterator for JsonSplitter<R> {
    type Item = anyhow::Result<(usize, String)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_text().transpose()
    }
}

/// Returns the bracket depth after `line`.
fn depth_after(line: &str, mut depth: usize) -> usize {
    let (mut in_string, mut escaped) = (false, false);
    for byte in line.bytes() {
        match byte {
            _ if escaped => escaped = false,
            b'\\' if in_string => escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => depth += 1,
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
    }
    // A JSON string cannot span lines, so an unterminated one ends the text.
    if in_string { 0 } else { depth }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn read(input: &[u8]) -> Vec<(String, String)> {
        let samples = from_bytes(input);
        let compact = |text: &str| text.split_whitespace().collect::<String>();
        samples.map(|sample| sample.map(|sample| (sample.location(), compact(&sample.text))).unwrap()).collect()
    }

    #[test]
    fn samples_are_found_in_any_layout() {
        let pretty = "{\n  \"a\": [\n    1,\n    \"}\\\"{\"\n  ]\n}\n";
        for (input, expected) in [
            ("{}\n\n{\"a\":1}", &[("line 1", "{}"), ("line 3", "{\"a\":1}")][..]),
            (
                &format!("{pretty}{pretty}{{}}\n"),
                &[("line 1", "{\"a\":[1,\"}\\\"{\"]}"), ("line 7", "{\"a\":[1,\"}\\\"{\"]}"), ("line 13", "{}")],
            ),
            (
                "[\n{\"a\":1},\n{\"a\":2}\n]\n",
                &[("line 1, element 1", "{\"a\":1}"), ("line 1, element 2", "{\"a\":2}")],
            ),
            ("{\"self\":\"x\",\"measurements\":[{\"a\":1}],\"statistics\":{}}", &[("line 1, element 1", "{\"a\":1}")]),
            ("{\"events\":[{\"a\":1}]}", &[("line 1, element 1", "{\"api\":\"events\",\"body\":{\"a\":1}}")]),
            ("{\"managedObjects\":[{}]}", &[("line 1, element 1", "{\"api\":\"managedobjects\",\"body\":{}}")]),
            ("{\"events\":[1],\"source\":{\"id\":\"1\"}}", &[("line 1", "{\"events\":[1],\"source\":{\"id\":\"1\"}}")]),
            ("{\"measurements\":[]}\n{}", &[("line 2", "{}")]),
            // A truncated message does not affect the next one.
            ("{\"a\":1\n{}\n", &[("line 1", "{\"a\":1"), ("line 2", "{}")]),
            ("{\"a\":\"1\n{}\n", &[("line 1", "{\"a\":\"1"), ("line 2", "{}")]),
            ("none\n", &[("line 1", "none")]),
            ("", &[]),
        ] {
            let expected: Vec<_> =
                expected.iter().map(|(location, text)| ((*location).to_owned(), (*text).to_owned())).collect();
            assert_eq!(read(input.as_bytes()), expected, "{input}");
            assert_eq!(read(format!("\u{feff}{input}").as_bytes()), expected, "with a byte order mark: {input}");
            let utf16: Vec<u8> = format!("\u{feff}{input}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            assert_eq!(read(&utf16), expected, "in UTF-16: {input}");
        }
    }

    #[test]
    fn invalid_utf8_is_rejected_with_its_line_number() {
        let mut texts = JsonSplitter::new(&b"{}\n{\"a\":\"\xe4\"}\n"[..]);
        assert!(texts.next().unwrap().is_ok());
        assert_eq!(texts.next().unwrap().unwrap_err().to_string(), "line 2 is not UTF-8");
    }
}
