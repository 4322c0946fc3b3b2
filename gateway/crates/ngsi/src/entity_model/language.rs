//! Selects the translation of a LanguageProperty that the `lang` query parameter asks for.

use std::borrow::Cow;

use super::json::fields;
use super::parse::NONE;

/// Returns the best-matching language of a `languageMap`, and its value. `ranges` has the syntax of `Accept-Language`.
/// If nothing matches, falls back to the `@none` entry, and then to any entry.
pub(super) fn choose_language<'m>(map: &'m str, ranges: &str) -> Option<(Cow<'m, str>, &'m str)> {
    let mut texts = fields(map);
    texts.sort_unstable();
    let tags: Vec<&str> = texts.iter().map(|(tag, _)| &**tag).collect();
    let best = sort_by_weight(ranges).into_iter().find_map(|range| find_tag(&tags, range));
    let index = best.or_else(|| tags.iter().position(|tag| *tag == NONE)).unwrap_or(0);
    texts.into_iter().nth(index)
}

/// Returns the acceptable ranges, highest weight first.
fn sort_by_weight(ranges: &str) -> Vec<&str> {
    let weighted = ranges.split(',').map(|range| {
        let (range, weight) = range.split_once(';').unwrap_or((range, ""));
        (range.trim(), weight.trim().strip_prefix("q=").and_then(|weight| weight.parse().ok()).unwrap_or(1.0_f32))
    });
    let mut weighted: Vec<_> = weighted.filter(|(_, weight)| *weight > 0.0).collect();
    weighted.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    weighted.into_iter().map(|(range, _)| range).collect()
}

/// Finds the tag that equals `range`, or else a more specific one. If there is none, drops the last subtag and retries.
fn find_tag(tags: &[&str], mut range: &str) -> Option<usize> {
    loop {
        let extends = |tag: &&str| {
            tag.split_at_checked(range.len())
                .is_some_and(|(start, rest)| start.eq_ignore_ascii_case(range) && rest.starts_with('-'))
        };
        let equal = tags.iter().position(|tag| range == "*" || tag.eq_ignore_ascii_case(range));
        if let Some(found) = equal.or_else(|| tags.iter().position(extends)) {
            return Some(found);
        }
        range = range.rsplit_once('-')?.0;
    }
}
