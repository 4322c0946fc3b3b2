//! Exact comparison of numbers as they are written, without rounding them to `f64`.
//!
//! An `f64` cannot tell 19-digit serial numbers apart. The plugin interface passes numbers as `f64`, so `threshold` and
//! `deadband` fetch the digits through `body-access` when rounding could change the result.

use std::cmp::Ordering;

/// Compares two JSON numbers by their exact values: `1.0` equals `1` and `10e-1`, `-0` equals `0`, and every digit
/// counts.
///
/// A leading `+`, leading zeros, and a point without digits on one side are accepted too, as query languages allow
/// them. The order of texts that are not numbers is unspecified.
pub fn compare_numbers(a: &str, b: &str) -> Ordering {
    let (a, b) = (Decimal::parse(a), Decimal::parse(b));
    if a.sign != b.sign || a.sign == 0 {
        return a.sign.cmp(&b.sign);
    }
    let magnitude = a.compare_scale(&b).then_with(|| a.digits().cmp(b.digits()));
    if a.sign < 0 { magnitude.reverse() } else { magnitude }
}

/// The number `sign * 0.DIGITS * 10^(exponent + shift)`, borrowed from its text.
struct Decimal<'a> {
    /// -1, 0 or 1.
    sign: i8,
    /// From the first to the last digit that is not 0. May contain the decimal point.
    significant: &'a [u8],
    shift: i128,
    exponent_sign: i8,
    /// Kept as text, because JSON does not limit the length of an exponent.
    exponent: &'a [u8],
}

impl<'a> Decimal<'a> {
    fn parse(text: &'a str) -> Self {
        let (sign, text) = split_sign(text.as_bytes());
        let (mantissa, exponent) = match text.iter().position(|byte| matches!(byte, b'e' | b'E')) {
            Some(index) => (&text[..index], &text[index + 1..]),
            None => (text, &[][..]),
        };
        let (exponent_sign, exponent) = split_sign(exponent);
        let is_significant = |byte: &u8| matches!(byte, b'1'..=b'9');
        let (Some(first), Some(last)) =
            (mantissa.iter().position(is_significant), mantissa.iter().rposition(is_significant))
        else {
            return Self { sign: 0, significant: &[], shift: 0, exponent_sign, exponent };
        };
        let point = mantissa.iter().position(|&byte| byte == b'.').unwrap_or(mantissa.len());
        let shift = point as i128 - first as i128 + i128::from(first > point);
        Self { sign, significant: &mantissa[first..=last], shift, exponent_sign, exponent }
    }

    fn digits(&self) -> impl Iterator<Item = &u8> {
        self.significant.iter().filter(|&&byte| byte != b'.')
    }

    /// Compares `exponent + shift` of two numbers, by subtracting the exponents digit by digit.
    fn compare_scale(&self, other: &Self) -> Ordering {
        // A shift is smaller than the length of the text, so a difference this large decides the order, whatever digits
        // follow.
        const DECISIVE: i128 = 1 << 70;
        let mut difference = 0;
        for power in (0..self.exponent.len().max(other.exponent.len())).rev() {
            difference = difference * 10 + self.exponent_digit(power) - other.exponent_digit(power);
            if difference.abs() > DECISIVE {
                break;
            }
        }
        (difference + self.shift).cmp(&other.shift)
    }

    /// The exponent's digit for `10^power`, with the exponent's sign.
    fn exponent_digit(&self, power: usize) -> i128 {
        let digit =
            self.exponent.len().checked_sub(power + 1).map_or(0, |index| self.exponent[index].wrapping_sub(b'0'));
        i128::from(digit) * i128::from(self.exponent_sign)
    }
}

fn split_sign(text: &[u8]) -> (i8, &[u8]) {
    match text {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] => (1, rest),
        _ => (1, text),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_are_ordered_by_their_exact_values() {
        // Each group is one value, and the groups ascend.
        let groups: &[&[&str]] = &[
            &["-1e400"],
            &["-8949020000012345686"],
            &["-8949020000012345678"],
            &["-1", "-1.0", "-0.1E1"],
            &["-1e-400"],
            &["0", "-0", "0.000", "-0e99", "+0"],
            &["1e-100000000000000000000000000000000000000000001"],
            &["1e-400"],
            &["0.1", ".1", "1e-1"],
            &["0.10000000000000000001"],
            &["1", "1.0", "10e-1", "0.001e+3", "+1", "01", "1.", "1e000000000000000000000000000000000000000000000"],
            &["10.5", "105e-1"],
            &["8949020000012345678", "8.949020000012345678e18"],
            &["8949020000012345686"],
            &["1e400"],
            &["1e100000000000000000000000000000000000000000000", "10e99999999999999999999999999999999999999999999"],
            &["1e100000000000000000000000000000000000000000001"],
        ];
        let ranked = || groups.iter().enumerate().flat_map(|(rank, group)| group.iter().map(move |text| (rank, *text)));
        for (rank_a, a) in ranked() {
            for (rank_b, b) in ranked() {
                assert_eq!(compare_numbers(a, b), rank_a.cmp(&rank_b), "{a} and {b}");
            }
        }
    }

    /// Writes `value * 10^power` with `decimals` digits after the point and `zeros` more zeros at the end.
    fn format_decimal(value: i128, power: i32, (decimals, zeros): (u8, u8)) -> String {
        let digits = format!("{:01$}", value.abs(), usize::from(decimals) + 1);
        let (whole, fraction) = digits.split_at(digits.len() - usize::from(decimals));
        let fraction = format!("{fraction}{}", "0".repeat(zeros.into()));
        let (sign, point) = (if value < 0 { "-" } else { "" }, if fraction.is_empty() { "" } else { "." });
        match power + i32::from(decimals) {
            0 => format!("{sign}{whole}{point}{fraction}"),
            exponent => format!("{sign}{whole}{point}{fraction}e{exponent}"),
        }
    }

    proptest! {
        #[test]
        fn any_notation_compares_like_the_integers(
            a in prop_oneof![any::<i128>().prop_map(|value| value / 4), -200_i128..200],
            step in prop_oneof![-2_i128..=2, any::<i128>().prop_map(|value| value / 4)],
            power in prop_oneof![-40..5, -1000..1000],
            formats in [(0_u8..45, 0_u8..3), (0_u8..45, 0_u8..3)],
        ) {
            let (text_a, text_b) = (format_decimal(a, power, formats[0]), format_decimal(a + step, power, formats[1]));
            prop_assert_eq!(compare_numbers(&text_a, &text_b), 0.cmp(&step), "{} and {}", text_a, text_b);
        }

        #[test]
        fn other_text_does_not_panic(a in "[-+.eE0-9xé]{0,60}", b in "[-+.eE0-9xé]{0,60}") {
            prop_assert_eq!(compare_numbers(&a, &b), compare_numbers(&b, &a).reverse());
        }
    }
}
