//! Adds an output's constant tags to finished lines, which the gateway or a transform has written.

use std::collections::BTreeMap;

use tidegate_base::json::InvalidInput;

use super::line_protocol::escape_name;
use super::names;

/// Each tag as `name=` and its escaped value.
pub(super) struct ConstantTags(Vec<(String, String)>);

impl ConstantTags {
    pub(super) fn new(tags: &BTreeMap<String, String>) -> Result<Self, InvalidInput> {
        if let Some(name) = tags.keys().find(|name| names::is_fixed_column(name)) {
            let reason = "is a name that the format influx uses itself; choose another one";
            return Err(InvalidInput::new(&format!("tags.{name}"), reason));
        }
        Ok(Self(tags.iter().map(|(name, value)| (format!("{name}="), escape_name(value, ", ="))).collect()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A line's own tag wins, because InfluxDB refuses a line that has a tag twice.
    pub(super) fn add_to(&self, mut lines: &[u8]) -> Vec<u8> {
        let mut tagged = Vec::with_capacity(lines.len());
        while !lines.is_empty() {
            let line = lines.trim_ascii_start();
            tagged.extend_from_slice(&lines[..lines.len() - line.len()]);
            if line.starts_with(b"#") {
                let comment;
                (comment, lines) = line.split_at(line.iter().position(|byte| *byte == b'\n').unwrap_or(line.len()));
                tagged.extend_from_slice(comment);
                continue;
            }
            let series_end = unescaped(line).find(|(_, byte)| b" \n".contains(byte));
            let (series, rest) = line.split_at(series_end.map_or(line.len(), |(offset, _)| offset));
            tagged.extend_from_slice(series);
            if rest.starts_with(b" ") {
                self.write_missing(series, &mut tagged);
            }
            let fields;
            (fields, lines) = rest.split_at(fields_length(rest));
            tagged.extend_from_slice(fields);
        }
        tagged
    }

    fn write_missing(&self, series: &[u8], out: &mut Vec<u8>) {
        for (prefix, value) in &self.0 {
            let mut commas = unescaped(series).filter(|(_, byte)| *byte == b',');
            if !commas.any(|(offset, _)| series[offset + 1..].starts_with(prefix.as_bytes())) {
                out.push(b',');
                out.extend_from_slice(prefix.as_bytes());
                out.extend_from_slice(value.as_bytes());
            }
        }
    }
}

/// The bytes that no backslash escapes, with their offsets.
fn unescaped(text: &[u8]) -> impl Iterator<Item = (usize, u8)> {
    let mut follows_backslash = false;
    text.iter().copied().enumerate().filter(move |(_, byte)| {
        let is_escaped = follows_backslash;
        follows_backslash = !is_escaped && *byte == b'\\';
        !is_escaped
    })
}

/// The length of a line's fields and timestamp. A string field can contain line breaks.
fn fields_length(text: &[u8]) -> usize {
    let mut is_in_string = false;
    let mut previous = b' ';
    for (offset, byte) in unescaped(text) {
        match byte {
            b'\n' if !is_in_string => return offset,
            // In the name of a field, a quote is an ordinary character.
            b'"' => is_in_string = !is_in_string && previous == b'=',
            _ => {}
        }
        previous = byte;
    }
    text.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_point_gets_the_tags_once() -> Result<(), InvalidInput> {
        let tags = ConstantTags::new(&[("site".to_owned(), "a b,c=".to_owned())].into())?;
        // `@` marks where the tag belongs.
        for lines in [
            "m@ v=1\nm,device=a\\ b@ v=2 5\n",
            "# a=\"comment\n\n  m@ v=1\r\nbroken\nm@ v=1",
            "m@ text=\"one\\\"\ntwo =\",a\"b=1\nm@ text=\"\\\\\"\nm@ v=1",
            "m,site=own v=1\nm,a=b\\,site=c,website=d@ v=1",
        ] {
            let tagged = tags.add_to(lines.replace('@', "").as_bytes());
            assert_eq!(String::from_utf8_lossy(&tagged), lines.replace('@', r",site=a\ b\,c\="));
        }
        Ok(())
    }
}
