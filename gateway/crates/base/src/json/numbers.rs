//! Finds the numbers in a JSON text, with their positions.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::ops::Range;

use super::scan::{literal_len, scalar_len};

/// A number as it appears in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NumberToken<'a> {
    /// The number's digits, sign, decimal point and exponent.
    pub text: &'a str,
    /// The number's byte range in the text.
    pub range: Range<usize>,
    /// A hash of the names and indices that lead to the number. Numbers at the same path in different texts have the
    /// same hash.
    pub path: u64,
}

/// Returns all numbers outside strings, in order. In invalid JSON, it returns whatever looks like a number.
#[must_use]
pub fn find_numbers(text: &str) -> Vec<NumberToken<'_>> {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let (bytes, mut offset) = (text.as_bytes(), 0);
    let mut numbers = Vec::new();
    // For each open object or array: the hash of its path, and the name or index of its next value.
    let mut open_containers = vec![(0, 0)];
    while offset < bytes.len() {
        let path = open_containers.last().copied().unwrap_or_default();
        let length = match bytes[offset] {
            b'"' => literal_len(&bytes[offset..]),
            b'-' | b'0'..=b'9' => scalar_len(&bytes[offset..]),
            _ => 1,
        };
        let range = offset..offset + length;
        offset = range.end;
        match bytes[range.start] {
            b'{' | b'[' => open_containers.push((hasher.hash_one(path), 0)),
            b'}' | b']' => {
                open_containers.pop();
            }
            b'"' => set_next(&mut open_containers, hasher.hash_one(&text[range])),
            b',' => set_next(&mut open_containers, path.1.wrapping_add(1)),
            b'-' | b'0'..=b'9' => {
                numbers.push(NumberToken { text: &text[range.clone()], range, path: hasher.hash_one(path) });
            }
            _ => {}
        }
    }
    numbers
}

fn set_next(open_containers: &mut [(u64, u64)], next: u64) {
    if let Some(innermost) = open_containers.last_mut() {
        innermost.1 = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn path_is_independent_of_position() {
        let first = r#"{"a":-1.5e3,"b":["12",2,{"c":3}],"d":{"c":4}}"#;
        let second = r#"{ "d": { "c" : 4 }, "x":[5], "b":["12", 2,{"c":3 }] ,"a": -1.5e3 }"#;
        let [first, second] = [first, second].map(find_numbers);
        assert_eq!(first.iter().map(|number| number.text).collect::<Vec<_>>(), ["-1.5e3", "2", "3", "4"]);
        for number in &first {
            let same: Vec<_> = second
                .iter()
                .filter(|candidate| candidate.path == number.path)
                .map(|candidate| candidate.text)
                .collect();
            assert_eq!(same, [number.text]);
        }
        assert_eq!(find_numbers("a,12\n\"\\é 3").len(), 1);
        assert!(find_numbers("]}],\"").is_empty());
    }
}
