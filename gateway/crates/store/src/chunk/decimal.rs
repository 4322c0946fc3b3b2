//! Numbers in plain decimal notation, which convert to and from their text without loss.

/// 10^22 is the largest power of ten that an `f64` holds exactly.
pub(super) const MAX_DECIMALS: u8 = 22;
const POWERS_OF_TEN: [f64; MAX_DECIMALS as usize + 1] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18, 1e19, 1e20,
    1e21, 1e22,
];

/// The number `digits / 10^decimals`. `1.5` and `1.50` are different values of this type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlainDecimal {
    pub(super) digits: i64,
    /// At most [`MAX_DECIMALS`].
    pub(super) decimals: u8,
}

impl PlainDecimal {
    /// Returns `None` for a text that [`Self::write`] would not restore, such as `1e3`, `-0` or twenty digits.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let is_negative = text.starts_with('-');
        let unsigned = &text.as_bytes()[usize::from(is_negative)..];
        if matches!(unsigned, [] | [b'.', ..] | [.., b'.'] | [b'0', b'0'..=b'9', ..]) {
            return None;
        }
        let mut digits: i64 = 0;
        let mut decimals = 0;
        for (index, byte) in unsigned.iter().enumerate() {
            match byte {
                b'0'..=b'9' => digits = digits.checked_mul(10)?.checked_add(i64::from(byte - b'0'))?,
                b'.' if decimals == 0 => decimals = unsigned.len() - index - 1,
                _ => return None,
            }
        }
        if decimals > usize::from(MAX_DECIMALS) || (is_negative && digits == 0) {
            return None;
        }
        Some(Self { digits: if is_negative { -digits } else { digits }, decimals: decimals as u8 })
    }

    pub(super) fn write(self, out: &mut Vec<u8>) {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.digits.unsigned_abs()).as_bytes();
        let decimals = usize::from(self.decimals);
        let (whole, fraction) = digits.split_at(digits.len().saturating_sub(decimals));
        if self.digits < 0 {
            out.push(b'-');
        }
        out.extend_from_slice(if whole.is_empty() { b"0" } else { whole });
        if decimals > 0 {
            out.push(b'.');
            out.resize(out.len() + decimals - fraction.len(), b'0');
            out.extend_from_slice(fraction);
        }
    }

    /// The same result as parsing the text.
    pub(super) fn to_f64(self) -> f64 {
        if self.digits.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS {
            // Both operands are exact, so the quotient is correctly rounded.
            return self.digits as f64 / POWERS_OF_TEN[usize::from(self.decimals)];
        }
        // 10^n is 5^n * 2^n, and dividing a float by a power of two is exact. The shift gives the quotient 63 or 64 bits.
        let magnitude = self.digits.unsigned_abs();
        let divisor = u128::from(5_u64.pow(self.decimals.into()));
        let shift = magnitude.leading_zeros() + divisor.ilog2();
        let dividend = u128::from(magnitude) << shift;
        let quotient = dividend / divisor;
        // A remainder sets the lowest bit, so that the conversion does not mistake the quotient for a tie.
        let rounded = (quotient as u64 | u64::from(quotient * divisor != dividend)) as f64;
        (rounded / (1_u64 << shift) as f64 / f64::from(1_u32 << self.decimals)).copysign(self.digits as f64)
    }

    /// Rounds to the fewest decimals that keep the error below `2^ignored_bits` halves of the float's last bit. With
    /// no ignored bits, this is how most languages print a float. Returns `None` for very large and very small numbers.
    ///
    /// Stored chunks depend on the result, so it must not come from a library that may break ties differently one day.
    pub(super) fn shortest(number: f64, ignored_bits: u32) -> Option<Self> {
        const FRACTION_BITS: u32 = f64::MANTISSA_DIGITS - 1;
        const EXPONENT_BIAS: u64 = 1023 + FRACTION_BITS as u64;
        // The magnitude is `numerator / 2^shift`.
        let bits = number.abs().to_bits();
        let shift = EXPONENT_BIAS.checked_sub(bits >> FRACTION_BITS).filter(|shift| (1..127).contains(shift))?;
        let mut numerator = u128::from(bits % (1 << FRACTION_BITS) + (1 << FRACTION_BITS));
        let mut tolerance = 1_u128 << ignored_bits;
        let half = 1 << (shift - 1);
        for decimals in 0..=MAX_DECIMALS {
            if decimals > 0 {
                numerator *= 10;
                tolerance *= 10;
            }
            // Ties round to the even neighbour.
            let odd = (numerator >> shift) & 1;
            let rounded = (numerator + half - 1 + odd) >> shift;
            if numerator.abs_diff(rounded << shift) * 2 < tolerance {
                let digits = i64::try_from(rounded).ok()?;
                return Some(Self { digits: if number < 0.0 { -digits } else { digits }, decimals });
            }
        }
        None
    }

    /// The number times `10^scale`, unless that drops decimals or overflows.
    pub(super) fn scaled(self, scale: u8) -> Option<i64> {
        let missing_decimals = scale.checked_sub(self.decimals)?;
        self.digits.checked_mul(10_i64.checked_pow(missing_decimals.into())?)
    }

    /// Removes trailing zeros, but keeps `min_decimals`.
    pub(super) fn trimmed(mut self, min_decimals: u8) -> Self {
        while self.decimals > min_decimals && self.digits % 10 == 0 {
            self.digits /= 10;
            self.decimals -= 1;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_numbers_convert_like_their_text() {
        let scattered = (1..3000_i64).map(|index| index.wrapping_mul(0x1e37_79b9_7f4a_7c15) >> (index % 11));
        let near_ties =
            [1, 5, 25, 125, 625].into_iter().flat_map(|factor| [-1, 0, 1].map(|by| ((1 << 53) + 1) * factor + by));
        for digits in scattered.chain(near_ties).chain([i64::MIN, i64::MAX]) {
            for decimals in 0..=MAX_DECIMALS {
                assert_eq!(Ok(PlainDecimal { digits, decimals }.to_f64()), format!("{digits}e-{decimals}").parse());
            }
        }
    }
}
