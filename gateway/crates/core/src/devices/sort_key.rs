//! The order in which people expect devices: by area and name, whatever their case and accents, and 2 before 10.
//!
//! It is the same for all languages, because the tables of a full collation would add a megabyte to the binary.

use icu_normalizer::DecomposingNormalizerBorrowed;

/// Limits the memory for sorting many devices. Texts that only differ after this are equal.
const MAX_CHARS: usize = 100;

/// The position of a device in a list. Devices without an area come last.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceSortKey {
    lacks_area: bool,
    area: String,
    name: String,
}

impl DeviceSortKey {
    /// Areas that differ only in case or accents are one group.
    pub fn new(area: Option<&str>, name: &str) -> Self {
        Self { lacks_area: area.is_none(), area: text_key(area.unwrap_or_default()), name: text_key(name) }
    }
}

fn text_key(text: &str) -> String {
    let decomposed = DecomposingNormalizerBorrowed::new_nfd().normalize_iter(text.trim().chars().take(MAX_CHARS));
    let mut characters = decomposed.flat_map(char::to_lowercase).peekable();
    let mut key = String::new();
    while let Some(character) = characters.next() {
        match character {
            '0'..='9' => {
                let mut number = String::from(character);
                number.extend(std::iter::from_fn(|| characters.next_if(char::is_ascii_digit)));
                // With its length in front, a longer number sorts later.
                let digits = number.trim_start_matches('0');
                key.push('0');
                key.push(char::from(u8::try_from(digits.len()).unwrap_or(u8::MAX)));
                key.push_str(digits);
            }
            // The accents that decomposition has split off.
            '\u{300}'..='\u{36f}' => {}
            // These letters do not decompose.
            'ß' => key.push_str("ss"),
            'æ' => key.push_str("ae"),
            'œ' => key.push_str("oe"),
            'ø' => key.push('o'),
            'ł' => key.push('l'),
            'đ' => key.push('d'),
            other => key.push(other),
        }
    }
    key
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn case_accents_and_leading_zeros_do_not_count() {
        let long = "x".repeat(MAX_CHARS);
        for (left, right) in [("Küche", "kuche"), ("Straße 07", "STRASSE 7"), (&long, &format!("{long}y"))] {
            assert_eq!(text_key(left), text_key(right));
        }
        let names = ["2", "10", "door", "Éclairage", "Łazienka", "plug", "Plug 2b", "plug 10", "plug a", "Zigbee"];
        assert!(names.map(text_key).is_sorted_by(|left, right| left < right));
    }
}
