//! Reads numbers with either decimal mark, with thousands separators and with a unit.
//!
//! Most numbers are valid with only one mark, and so tell how to read the others, such as `1.234`.

use super::options::DecimalMark;
use super::units;

/// Besides a point and a comma.
const GROUP_SEPARATORS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

/// A cell that is a number with at least one of the decimal marks.
pub(super) struct WrittenNumber<'a> {
    with_point: Option<f64>,
    with_comma: Option<f64>,
    /// The last point or comma.
    pub(super) last_mark: Option<DecimalMark>,
    /// Whether it has a unit or thousands separators in its only valid reading.
    pub(super) is_formatted: bool,
    /// Empty if it has none.
    pub(super) unit: &'a str,
}

impl<'a> WrittenNumber<'a> {
    /// `is_unit` accepts units besides the known ones.
    pub(super) fn parse(cell: &'a str, is_unit: impl Fn(&str) -> bool) -> Option<Self> {
        let (is_negative, unsigned) = match cell.strip_prefix(['-', '−']) {
            Some(unsigned) => (true, unsigned),
            None => (false, cell.strip_prefix('+').unwrap_or(cell)),
        };
        let (digits, rest) = unsigned.split_at(digits_len(unsigned));
        let (exponent, suffix) = rest.split_at(exponent_len(rest));
        let unit = suffix.trim_start();
        let is_known_unit = || units::is_known(unit) && !units::is_ambiguous_letter(suffix);
        if digits.is_empty() || !(unit.is_empty() || is_known_unit() || is_unit(unit)) {
            return None;
        }
        let last_mark = match digits.bytes().rfind(|byte| matches!(byte, b'.' | b',')) {
            Some(b'.') => Some(DecimalMark::Point),
            Some(_) => Some(DecimalMark::Comma),
            None => None,
        };
        let text = &unsigned[..digits.len() + exponent.len()];
        let read = |mark| read(text, digits, mark).map(|number| if is_negative { -number } else { number });
        let with_point = read('.');
        let with_comma = if last_mark.is_some() { read(',') } else { with_point };
        let separator_count = digits.chars().filter(|char| !char.is_ascii_digit()).count();
        let is_formatted = !unit.is_empty() || separator_count > usize::from(last_mark.is_some());
        with_point.or(with_comma).map(|_| Self { with_point, with_comma, last_mark, is_formatted, unit })
    }

    pub(super) fn with(&self, mark: DecimalMark) -> Option<f64> {
        match mark {
            DecimalMark::Point => self.with_point,
            DecimalMark::Comma => self.with_comma,
        }
    }

    /// The number, unless it depends on the decimal mark.
    pub(super) fn unambiguous(&self) -> Option<f64> {
        match (self.with_point, self.with_comma) {
            (Some(with_point), Some(with_comma)) if with_point != with_comma => None,
            (with_point, with_comma) => with_point.or(with_comma),
        }
    }
}

fn digits_len(text: &str) -> usize {
    let is_part = |(index, char): &(usize, char)| {
        let is_before_digit = || text[index + char.len_utf8()..].starts_with(|next: char| next.is_ascii_digit());
        matches!(char, '0'..='9' | '.' | ',') || (GROUP_SEPARATORS.contains(char) && is_before_digit())
    };
    text.char_indices().find(|entry| !is_part(entry)).map_or(text.len(), |(index, _)| index)
}

fn exponent_len(text: &str) -> usize {
    let Some(signed) = text.strip_prefix(['e', 'E']) else { return 0 };
    let digits = signed.strip_prefix(['+', '-']).unwrap_or(signed);
    let rest = digits.trim_start_matches(|char: char| char.is_ascii_digit());
    if rest.len() < digits.len() { text.len() - rest.len() } else { 0 }
}

pub(super) fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// `text` is `digits` followed by the exponent, if there is one.
fn read(text: &str, digits: &str, mark: char) -> Option<f64> {
    let (whole, fraction) = digits.split_once(mark).unwrap_or((digits, ""));
    let exponent = &text[digits.len()..];
    let parsed = if !is_digits(fraction) {
        return None;
    } else if is_digits(whole) && !digits.contains(',') {
        text.parse()
    } else if is_digits(whole) || (exponent.is_empty() && is_grouped(whole)) {
        let whole: String = whole.chars().filter(char::is_ascii_digit).collect();
        format!("{whole}.{fraction}{exponent}").parse()
    } else {
        return None;
    };
    parsed.ok().filter(|number: &f64| number.is_finite())
}

/// Accepts `1,234,567`, and India's `12,34,567`.
fn is_grouped(whole: &str) -> bool {
    let Some(separator) = whole.chars().find(|char| !char.is_ascii_digit()) else { return false };
    let mut groups = whole.split(separator);
    let (Some(first), Some(last)) = (groups.next(), groups.next_back()) else { return false };
    let starts_well = (1..=3).contains(&first.len()) && !first.starts_with('0');
    let fits = |group: &str| is_digits(group) && (group.len() == 3 || (group.len() == 2 && separator == ','));
    starts_well && last.len() == 3 && is_digits(last) && groups.all(fits)
}

/// The decimal marks for which there is evidence.
#[derive(Clone, Copy, Default)]
pub(super) struct MarkSet {
    has_point: bool,
    has_comma: bool,
}

impl MarkSet {
    fn insert(&mut self, mark: DecimalMark) {
        match mark {
            DecimalMark::Point => self.has_point = true,
            DecimalMark::Comma => self.has_comma = true,
        }
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self { has_point: self.has_point || other.has_point, has_comma: self.has_comma || other.has_comma }
    }

    fn is_empty(self) -> bool {
        !self.has_point && !self.has_comma
    }

    /// The mark, if there is exactly one.
    fn only(self) -> Option<DecimalMark> {
        match (self.has_point, self.has_comma) {
            (true, false) => Some(DecimalMark::Point),
            (false, true) => Some(DecimalMark::Comma),
            _ => None,
        }
    }
}

/// What the numbers of one series say about its decimal mark.
#[derive(Default)]
pub(super) struct MarkEvidence {
    /// The marks that some number needs.
    required: MarkSet,
    /// The marks that stand before a fraction. Only these count for other series: `10.100.100.200` is no evidence.
    pub(super) shown: MarkSet,
    has_integers: bool,
}

impl MarkEvidence {
    pub(super) fn add(&mut self, number: &WrittenNumber<'_>) {
        self.has_integers |= number.last_mark.is_none();
        let required = match (number.with_point, number.with_comma) {
            (Some(_), None) => DecimalMark::Point,
            (None, Some(_)) => DecimalMark::Comma,
            _ => return,
        };
        self.required.insert(required);
        if number.last_mark == Some(required) {
            self.shown.insert(required);
        }
    }

    /// Returns the decimal mark for an ambiguous number with the character `written`. The series' own numbers decide.
    /// Without any, the other series and the separator of cells must agree.
    pub(super) fn settle(&self, written: DecimalMark, mut of_file: MarkSet, separator: u8) -> Option<DecimalMark> {
        if !self.required.is_empty() {
            return self.required.only();
        }
        match (separator, written) {
            (b',', DecimalMark::Point) => of_file.insert(written),
            // Spreadsheets use semicolons where the comma is the decimal mark. But 999 and then 1,002 may be a counter.
            (b';', DecimalMark::Comma) if !self.has_integers || !of_file.is_empty() => of_file.insert(written),
            _ => {}
        }
        of_file.only()
    }
}
