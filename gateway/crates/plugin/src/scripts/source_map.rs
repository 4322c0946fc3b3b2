//! Finds the original position of code in a bundle, through its inline source map (ECMA-426).

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

const COMMENT: &str = "//# sourceMappingURL=data:application/json";
const DIGITS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
/// A digit has five bits of a number, and a sixth that says whether more digits follow.
const DIGIT_BITS: u32 = 5;
const CONTINUES: usize = 1 << DIGIT_BITS;

/// The mappings stay encoded, because they are only read after an error.
#[derive(Debug, Deserialize)]
pub(crate) struct SourceMap {
    sources: Vec<String>,
    mappings: String,
}

impl SourceMap {
    /// Returns the script without the comment on its last line that has the map, and the map if it is readable.
    pub(super) fn split_off(script: &str) -> (&str, Option<Self>) {
        let (code, last_line) = script.trim_end().rsplit_once('\n').unwrap_or_default();
        let Some((_, encoded)) = last_line.strip_prefix(COMMENT).and_then(|url| url.split_once("base64,")) else {
            return (script, None);
        };
        (code, STANDARD.decode(encoded).ok().and_then(|json| serde_json::from_slice(&json).ok()))
    }

    /// Returns `FILE:LINE:COLUMN`. All numbers start at 1.
    pub(super) fn locate(&self, line: u32, column: u32) -> Option<String> {
        let line_index = usize::try_from(line.checked_sub(1)?).ok()?;
        // The source, line and column of a segment are relative to those of the one before it.
        let mut original = [0_i64; 3];
        let mut found = None;
        for (index, segments) in self.mappings.split(';').take(line_index + 1).enumerate() {
            let mut generated_column = 0;
            for segment in segments.split(',').filter(|segment| !segment.is_empty()) {
                let mut digits = segment.bytes();
                generated_column += read_number(&mut digits)?;
                if digits.len() == 0 {
                    continue;
                }
                for value in &mut original {
                    *value += read_number(&mut digits)?;
                }
                // Of some errors the engine knows only the line, so the line's first segment counts in any case.
                if index == line_index && (found.is_none() || generated_column < i64::from(column)) {
                    found = Some(original);
                }
            }
        }
        let [source, line, column] = found?;
        let file = self.sources.get(usize::try_from(source).ok()?)?;
        // Sources are relative to the bundle, which is usually in a directory of its own.
        Some(format!("{}:{}:{}", file.trim_start_matches("../"), line + 1, column + 1))
    }
}

/// Reads a variable-length number, whose lowest bit is its sign.
fn read_number(digits: &mut impl Iterator<Item = u8>) -> Option<i64> {
    let mut bits = 0_i64;
    for shift in (0..u32::BITS).step_by(DIGIT_BITS as usize) {
        let character = digits.next()?;
        let digit = DIGITS.iter().position(|digit| *digit == character)?;
        bits |= i64::try_from(digit % CONTINUES).ok()? << shift;
        if digit < CONTINUES {
            return Some(if bits & 1 == 1 { -(bits >> 1) } else { bits >> 1 });
        }
    }
    None
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn positions_are_mapped_to_their_source() {
        let json = r#"{"sources":["../src/a.ts","b.ts"],"mappings":";AAEA,IAAgB;ECDhB;!"}"#;
        let script = format!("code\n{COMMENT};base64,{}\n", STANDARD.encode(json));
        let (code, map) = SourceMap::split_off(&script);
        assert_eq!(code, "code");
        let map = map.unwrap();
        for (line, column, expected) in [
            (1, 1, None),
            (2, 4, Some("src/a.ts:3:1")),
            (2, 5, Some("src/a.ts:3:17")),
            (3, 1, Some("b.ts:2:1")),
            (4, 1, None),
            (0, 1, None),
        ] {
            assert_eq!(map.locate(line, column).as_deref(), expected, "{line}:{column}");
        }
    }
}
