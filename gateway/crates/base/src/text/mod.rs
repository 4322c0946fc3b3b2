//! Formats text for messages, logs and the status.

pub mod csv;
pub mod file_kind;
pub mod text_encoding;

use std::borrow::Cow;
use std::fmt::Display;

/// Returns the first `max_chars` characters of `text`, followed by `…` if there are more.
pub fn shorten(text: &str, max_chars: usize) -> Cow<'_, str> {
    if text.len() <= max_chars {
        return Cow::Borrowed(text);
    }
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => Cow::Owned(format!("{}…", &text[..end])),
        None => Cow::Borrowed(text),
    }
}

/// Writes a count with its noun, as in `1 day` and `2 days`.
pub fn pluralize(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Formats a size with a binary unit.
pub fn format_bytes(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let Some((bits, unit)) = units.into_iter().find(|(bits, _)| bytes >> bits > 0) else {
        return format!("{bytes} bytes");
    };
    let tenths = (bytes >> (bits - 10)) * 10 / 1024;
    if tenths < 100 { format!("{}.{} {unit}", tenths / 10, tenths % 10) } else { format!("{} {unit}", tenths / 10) }
}

/// Lists the alternatives for an error message, as in `a, b or c`.
pub fn join_with_or<'a>(names: impl Iterator<Item = &'a str>) -> String {
    match names.collect::<Vec<_>>().as_slice() {
        [others @ .., last] if !others.is_empty() => format!("{} or {last}", others.join(", ")),
        only => only.concat(),
    }
}

/// The end of an error message about a misspelled `word`, as in `; did you mean 'when'?`. Empty if nothing is similar.
pub fn suggestion<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let word = word.to_lowercase();
    let max_distance = (word.len() / 3).clamp(1, 3);
    let of_similar_length = known.into_iter().filter(|name| name.len().abs_diff(word.len()) <= max_distance);
    let nearest = of_similar_length.map(|name| (strsim::osa_distance(&word, &name.to_lowercase()), name)).min();
    match nearest {
        Some((distance, name)) if distance <= max_distance => format!("; did you mean '{name}'?"),
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_similar_name_is_suggested() {
        let known = ["then", "when", "POWER"];
        assert_eq!(suggestion("wehn", known), "; did you mean 'when'?");
        assert_eq!(suggestion("powr", known), "; did you mean 'POWER'?");
        assert_eq!(suggestion("level", known), "");
    }

    #[test]
    fn the_limit_counts_characters_and_a_cut_is_marked() {
        assert_eq!(shorten("abc", 3), "abc");
        assert_eq!(shorten("äöü", 3), "äöü");
        assert_eq!(shorten("äöüß", 3), "äöü…");
    }
}
