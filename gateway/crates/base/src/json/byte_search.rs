//! Searches short texts eight bytes at a time (SWAR). Most names and values are too short for a SIMD search to pay off.

const ONES: u64 = u64::MAX / 255;
const HIGH_BITS: u64 = ONES << 7;

/// Eight bytes in little-endian order.
///
/// Each test sets the high bit of every matching byte. Borrows and carries may also mark other bytes, but only after
/// the first match.
#[derive(Clone, Copy)]
pub(super) struct Word(u64);

impl Word {
    /// Marks bytes below `limit`, which must be at most 128.
    #[inline]
    pub(super) fn bytes_below(self, limit: u8) -> u64 {
        self.0.wrapping_sub(ONES * u64::from(limit)) & !self.0
    }

    #[inline]
    pub(super) fn bytes_equal_to(self, byte: u8) -> u64 {
        Self(self.0 ^ (ONES * u64::from(byte))).bytes_below(1)
    }

    /// Marks DEL and non-ASCII bytes.
    #[inline]
    pub(super) fn bytes_above_printable(self) -> u64 {
        self.0.wrapping_add(ONES) | self.0
    }

    #[inline]
    pub(super) fn quotes_or_backslashes(self) -> u64 {
        self.bytes_equal_to(b'"') | self.bytes_equal_to(b'\\')
    }
}

/// The index of the first byte that passes the test.
#[inline]
pub(super) fn find_byte(bytes: &[u8], test: impl Fn(Word) -> u64) -> Option<usize> {
    let first_match = |word: u64| {
        let marks = test(Word(word)) & HIGH_BITS;
        (marks != 0).then(|| marks.trailing_zeros() as usize / 8)
    };
    let mut rest = bytes;
    while let Some((word, tail)) = rest.split_first_chunk() {
        if let Some(index) = first_match(u64::from_le_bytes(*word)) {
            return Some(bytes.len() - rest.len() + index);
        }
        rest = tail;
    }
    match bytes.last_chunk() {
        // The last word overlaps bytes that are already known not to match.
        Some(last) => first_match(u64::from_le_bytes(*last)).map(|index| bytes.len() - 8 + index),
        None => first_match(bytes.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)))
            .filter(|index| *index < bytes.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_any_byte_at_any_position() {
        let check = |text: &[u8]| {
            let first_match = |test: fn(u8) -> bool| text.iter().position(|byte| test(*byte));
            assert_eq!(find_byte(text, |word| word.bytes_below(0x20)), first_match(|byte| byte < 0x20), "{text:?}");
            assert_eq!(find_byte(text, Word::bytes_above_printable), first_match(|byte| byte >= 0x7f), "{text:?}");
            assert_eq!(
                find_byte(text, Word::quotes_or_backslashes),
                first_match(|byte| b"\"\\".contains(&byte)),
                "{text:?}"
            );
        };
        check(b"");
        for (length, position) in (1..=17).flat_map(|length| (0..length).map(move |position| (length, position))) {
            for byte in 0..=u8::MAX {
                for next in [0, 0x20, b'"', b'#', 0x7e, 0xff] {
                    let mut text = vec![b'a'; length];
                    text[position..].fill(next);
                    text[position] = byte;
                    check(&text);
                }
            }
        }
    }
}
