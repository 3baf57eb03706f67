//! The order of keys.
//!
//! The default is the order of their bytes. Numeric order is that of `LC_ALL=C sort -n`: a key counts as the number at
//! its start, which consists of optional spaces and tabs, an optional minus sign, digits, and an optional decimal point
//! with more digits. It can have any length. Exponents, plus signs and separators of thousands are not part of it. A
//! key without a number counts as 0. Keys with the same number, such as `1` and `1.0`, are in the order of their bytes.
//! So only identical keys are equal, and they alone form a group.

use std::cmp::{Ordering, Reverse};

use serde::{Deserialize, Serialize};

/// The order in which a job sorts its keys. It is a total order in which only identical keys are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOrder {
    /// By the number at the start of the key.
    pub numeric: bool,
    /// From the last key to the first.
    pub reverse: bool,
}

impl KeyOrder {
    const BYTES: Self = Self { numeric: false, reverse: false };

    /// Compares two keys.
    #[inline]
    pub fn compare(self, a: &[u8], b: &[u8]) -> Ordering {
        if self == Self::BYTES { a.cmp(b) } else { self.compare_other(a, b) }
    }

    #[inline(never)]
    fn compare_other(self, a: &[u8], b: &[u8]) -> Ordering {
        let numbers = if self.numeric { Number::parse(a).cmp(&Number::parse(b)) } else { Ordering::Equal };
        let order = numbers.then_with(|| a.cmp(b));
        if self.reverse { order.reverse() } else { order }
    }

    /// Compares parts of keys. Different texts of the same number are equal, so that the next part decides.
    pub(super) fn compare_values(self, a: &[u8], b: &[u8]) -> Ordering {
        let order = if self.numeric && a != b { Number::parse(a).cmp(&Number::parse(b)) } else { a.cmp(b) };
        if self.reverse { order.reverse() } else { order }
    }

    /// Returns a number that decides most comparisons: a key with a smaller number comes first. Keys with the same
    /// number must be compared.
    #[inline]
    pub fn prefix(self, key: &[u8]) -> u64 {
        if self == Self::BYTES { first_bytes(key) } else { self.other_prefix(key) }
    }

    #[inline(never)]
    fn other_prefix(self, key: &[u8]) -> u64 {
        let prefix = if self.numeric { Number::parse(key).prefix() } else { first_bytes(key) };
        if self.reverse { !prefix } else { prefix }
    }
}

/// Returns the first eight bytes of a key as a number with the same order.
#[inline]
fn first_bytes(key: &[u8]) -> u64 {
    match key.first_chunk::<8>() {
        Some(bytes) => u64::from_be_bytes(*bytes),
        None => {
            let mut bytes = [0; 8];
            bytes[..key.len()].copy_from_slice(key);
            u64::from_be_bytes(bytes)
        }
    }
}

/// The number at the start of a key.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Number<'a> {
    Negative(Reverse<Magnitude<'a>>),
    /// Also 0.
    Positive(Magnitude<'a>),
}

/// A number without its sign: 0.DIGITS × 10^exponent, where the first digit is not 0. The order of the fields is that
/// of the comparison: with equal exponents, the integers have equal lengths.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Magnitude<'a> {
    /// The lowest value for the number 0.
    exponent: i64,
    /// The digits before the decimal point, without leading zeros.
    integer: &'a [u8],
    /// The digits after the decimal point, without trailing zeros, and without leading zeros if there is no integer.
    fraction: &'a [u8],
}

/// The number of digits in a prefix. They need 54 bits.
const PREFIX_DIGITS: usize = 16;
/// The highest exponent in a prefix. The exponents from `-MAX_EXPONENT` to `MAX_EXPONENT` need 9 bits.
const MAX_EXPONENT: i64 = 255;

impl<'a> Number<'a> {
    fn parse(key: &'a [u8]) -> Self {
        let text = skip(key, |byte| matches!(byte, b' ' | b'\t'));
        let (is_negative, text) = match text {
            [b'-', rest @ ..] => (true, rest),
            _ => (false, text),
        };
        let rest = skip(text, |byte| byte.is_ascii_digit());
        let integer = skip(&text[..text.len() - rest.len()], is_zero);
        let fraction = match rest {
            [b'.', digits @ ..] => &digits[..digits.len() - skip(digits, |byte| byte.is_ascii_digit()).len()],
            _ => &[],
        };
        let trailing_zeros = fraction.iter().rev().take_while(|byte| is_zero(**byte)).count();
        let fraction = &fraction[..fraction.len() - trailing_zeros];
        let magnitude = if !integer.is_empty() {
            Magnitude { exponent: integer.len() as i64, integer, fraction }
        } else if !fraction.is_empty() {
            let digits = skip(fraction, is_zero);
            Magnitude { exponent: digits.len() as i64 - fraction.len() as i64, integer, fraction: digits }
        } else {
            return Self::Positive(Magnitude { exponent: i64::MIN, integer, fraction });
        };
        if is_negative { Self::Negative(Reverse(magnitude)) } else { Self::Positive(magnitude) }
    }

    /// Returns an integer with the same order, except that similar numbers may have the same one.
    fn prefix(&self) -> u64 {
        const ZERO: u64 = 1 << 63;
        match self {
            Self::Negative(Reverse(magnitude)) => ZERO - magnitude.prefix(),
            Self::Positive(magnitude) => ZERO + magnitude.prefix(),
        }
    }
}

impl Magnitude<'_> {
    /// Returns the exponent and the first digits in 63 bits.
    fn prefix(&self) -> u64 {
        if self.exponent < -MAX_EXPONENT {
            return 0;
        }
        if self.exponent > MAX_EXPONENT {
            return u64::MAX >> 1;
        }
        let digits = self.integer.iter().chain(self.fraction).chain(std::iter::repeat(&b'0'));
        let digits = digits.take(PREFIX_DIGITS).fold(0, |n, digit| 10 * n + u64::from(digit - b'0'));
        ((self.exponent + MAX_EXPONENT) as u64) << 54 | digits
    }
}

fn is_zero(byte: u8) -> bool {
    byte == b'0'
}

/// Returns the rest of the text after the first bytes for which `skipped` is true.
fn skip(text: &[u8], skipped: impl Fn(u8) -> bool) -> &[u8] {
    let start = text.iter().position(|byte| !skipped(*byte)).unwrap_or(text.len());
    &text[start..]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const ORDERS: [KeyOrder; 4] = [
        KeyOrder::BYTES,
        KeyOrder { numeric: false, reverse: true },
        KeyOrder { numeric: true, reverse: false },
        KeyOrder { numeric: true, reverse: true },
    ];

    /// Compares numbers digit by digit, after padding them with zeros to the same length.
    fn compare_padded(a: &str, b: &str) -> Ordering {
        let parse = |key: &str| {
            let text = key.trim_start_matches([' ', '\t']);
            let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
            let digits = |text: &str| text.chars().take_while(char::is_ascii_digit).collect::<String>();
            let integer = digits(text);
            let fraction = text[integer.len()..].strip_prefix('.').map(digits).unwrap_or_default();
            let padded = format!("{integer:0>1000}{fraction:0<1000}");
            if padded.contains(|digit| digit != '0') { (sign, padded) } else { (0, padded) }
        };
        let ((a_sign, a_digits), (b_sign, b_digits)) = (parse(a), parse(b));
        let digits = a_digits.cmp(&b_digits);
        a_sign.cmp(&b_sign).then(if a_sign < 0 { digits.reverse() } else { digits })
    }

    /// Keys with few different digits, so that equal numbers are frequent, and with very large and small numbers.
    fn key() -> impl Strategy<Value = String> {
        "[ \t]{0,2}[-+]?[019]{0,3}(0{250,260})?[019]{0,2}(\\.[09]?(0{250,260})?[019]{0,20})?[-.,e]?[01]?"
    }

    proptest! {
        #[test]
        fn numeric_order_is_that_of_the_padded_numbers_and_then_of_the_bytes(a in key(), b in key()) {
            let expected = compare_padded(&a, &b).then(a.cmp(&b));
            let (a, b) = (a.as_bytes(), b.as_bytes());
            for order in ORDERS.into_iter().filter(|order| order.numeric) {
                let expected = if order.reverse { expected.reverse() } else { expected };
                prop_assert_eq!(order.compare(a, b), expected);
            }
            prop_assert_eq!(KeyOrder::BYTES.compare(a, b), a.cmp(b));
            prop_assert_eq!(ORDERS[1].compare(a, b), b.cmp(a));
        }

        #[test]
        fn different_prefixes_have_the_order_of_their_keys(a in key(), b in key()) {
            for order in ORDERS {
                let prefixes = order.prefix(a.as_bytes()).cmp(&order.prefix(b.as_bytes()));
                prop_assert!(prefixes.is_eq() || prefixes == order.compare(a.as_bytes(), b.as_bytes()));
            }
        }

        #[test]
        fn arbitrary_bytes_are_compared(a in proptest::collection::vec(any::<u8>(), 0..20)) {
            for order in ORDERS {
                prop_assert_eq!(order.compare(&a, &a), Ordering::Equal);
                order.prefix(&a);
            }
        }
    }

    #[test]
    fn keys_are_sorted_as_by_sort_n() {
        let googol = format!("1{}", "0".repeat(100));
        let sorted = [
            "-12", "-9.51", "-9.5", " -3", "-.5", "-.05", "", "+7", "-", "-0", "-x5", ".", "0", "0x10", "x9",
            "0.001", ".01", "0.5", "0.50", "1", "1,000", "1.0", "1e9", "2", "9", "10", &googol,
        ];
        let mut keys = sorted;
        keys.reverse();
        keys.sort_by(|a, b| ORDERS[2].compare(a.as_bytes(), b.as_bytes()));
        assert_eq!(keys, sorted);
    }
}
