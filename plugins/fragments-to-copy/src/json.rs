//! A JSON scanner that finds where values end without parsing them. Offsets are zero-based byte offsets. It does not
//! recurse, so deep nesting cannot overflow the stack.

/// The text is not valid JSON at `offset`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Malformed {
    pub(crate) offset: usize,
}

pub(crate) fn skip_whitespace(text: &[u8], mut at: usize) -> usize {
    while matches!(text.get(at), Some(b' ' | b'\t' | b'\n' | b'\r')) {
        at += 1;
    }
    at
}

pub(crate) fn expect(text: &[u8], offset: usize, byte: u8) -> Result<(), Malformed> {
    if text.get(offset) == Some(&byte) { Ok(()) } else { Err(Malformed { offset }) }
}

/// Checks that only whitespace follows `at`.
pub(crate) fn expect_end(text: &[u8], at: usize) -> Result<(), Malformed> {
    let offset = skip_whitespace(text, at);
    if offset == text.len() { Ok(()) } else { Err(Malformed { offset }) }
}

/// Returns the offset after the closing quote of the string at `start`.
pub(crate) fn skip_string(text: &[u8], start: usize) -> Result<usize, Malformed> {
    expect(text, start, b'"')?;
    let mut at = start + 1;
    loop {
        at = find_quote_or_backslash(text, at);
        match text.get(at) {
            Some(b'"') => return Ok(at + 1),
            Some(_) => at += 2,
            None => return Err(Malformed { offset: text.len() }),
        }
    }
}

/// Returns the offset of the first quote or backslash at or after `at`, or the end of the text. Scans eight bytes at a
/// time, because most bytes of a body are inside strings.
fn find_quote_or_backslash(text: &[u8], mut at: usize) -> usize {
    while let Some(&chunk) = text.get(at..).and_then(<[u8]>::first_chunk) {
        let word = u64::from_le_bytes(chunk);
        let found = zero_bytes(word ^ repeat(b'"')) | zero_bytes(word ^ repeat(b'\\'));
        if found != 0 {
            return at + (found.trailing_zeros() / 8) as usize;
        }
        at += 8;
    }
    while text.get(at).is_some_and(|byte| !matches!(byte, b'"' | b'\\')) {
        at += 1;
    }
    at
}

const fn repeat(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

/// Sets the top bit of the lowest zero byte in `word`. No lower byte has its top bit set in the result.
const fn zero_bytes(word: u64) -> u64 {
    word.wrapping_sub(repeat(1)) & !word & repeat(0x80)
}

/// Returns the offset after the value at `start`.
pub(crate) fn skip_value(text: &[u8], start: usize) -> Result<usize, Malformed> {
    match text.get(start) {
        Some(b'"') => skip_string(text, start),
        Some(b'{' | b'[') => skip_nested(text, start),
        _ => skip_scalar(text, start),
    }
}

/// Returns the offset after the object or array at `start`. Does not check that the bracket types match.
fn skip_nested(text: &[u8], start: usize) -> Result<usize, Malformed> {
    let mut depth = 0_usize;
    let mut at = start;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => {
                at = skip_string(text, at)?;
                continue;
            }
            b'{' | b'[' => depth += 1,
            b'}' | b']' => {
                depth -= 1;
                if depth == 0 {
                    return Ok(at + 1);
                }
            }
            _ => {}
        }
        at += 1;
    }
    Err(Malformed { offset: text.len() })
}

/// Returns the offset after the number or literal at `start`.
fn skip_scalar(text: &[u8], start: usize) -> Result<usize, Malformed> {
    let mut at = start;
    while matches!(text.get(at), Some(b'0'..=b'9' | b'a'..=b'z' | b'E' | b'-' | b'+' | b'.')) {
        at += 1;
    }
    if at == start { Err(Malformed { offset: start }) } else { Ok(at) }
}

/// Decodes a JSON string, given with its quotes. Returns `None` if it is invalid, for example if it has a lone
/// surrogate.
pub(crate) fn decode_string(quoted: &[u8]) -> Option<String> {
    let raw = quoted.strip_prefix(b"\"")?.strip_suffix(b"\"")?;
    let mut rest = std::str::from_utf8(raw).ok()?.chars();
    let mut decoded = String::with_capacity(raw.len());
    while let Some(character) = rest.next() {
        decoded.push(match character {
            '\\' => decode_escape(&mut rest)?,
            '"' | '\0'..'\x20' => return None,
            _ => character,
        });
    }
    Some(decoded)
}

/// Decodes the escape sequence that follows a backslash.
fn decode_escape(rest: &mut std::str::Chars<'_>) -> Option<char> {
    Some(match rest.next()? {
        plain @ ('"' | '\\' | '/') => plain,
        'b' => '\x08',
        'f' => '\x0c',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'u' => {
            let first = decode_hex(rest)?;
            let mut units = [first, 0];
            let length = if (0xD800..0xDC00).contains(&first) {
                (rest.next()? == '\\' && rest.next()? == 'u').then_some(())?;
                units[1] = decode_hex(rest)?;
                2
            } else {
                1
            };
            char::decode_utf16(units[..length].iter().copied()).next()?.ok()?
        }
        _ => return None,
    })
}

fn decode_hex(rest: &mut std::str::Chars<'_>) -> Option<u16> {
    (0..4).try_fold(0, |unit, _| {
        let digit = rest.next()?.to_digit(16)?;
        Some(unit << 4 | digit as u16)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_quote_or_backslash_at_any_offset() {
        for filler in [0, b'!', b'#', b'[', b']', 0x80, 0xA2, 0xDC, 0xFF] {
            for length in 0..20 {
                for at in 0..=length {
                    assert_eq!(find_quote_or_backslash(&vec![filler; length], at), length);
                    for needle in *b"\"\\" {
                        let mut text = vec![needle; length];
                        text[..at].fill(filler);
                        assert_eq!(find_quote_or_backslash(&text, 0), at, "{filler:#x} {length}");
                    }
                }
            }
        }
    }
}
