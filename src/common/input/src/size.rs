//! Numbers of bytes with a unit, such as `512MiB`.

/// The first letters of the units, in ascending order.
const PREFIXES: &str = "kmgtp";
/// Further digits of a fraction could overflow the calculation.
const DIGITS_MAX: usize = 22;

/// The reason why a text isn't a size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeError {
    /// The text isn't a decimal number followed by letters.
    Syntax,
    UnknownUnit,
    TooLarge,
}

impl SizeError {
    /// The last part of an error message, in Go's words where Go has them.
    pub const fn text(self) -> &'static str {
        match self {
            Self::Syntax => "parse error",
            Self::UnknownUnit => "unknown unit: use B, KiB, MiB, GiB, TiB, or kB, MB, GB, TB",
            Self::TooLarge => "value out of range",
        }
    }
}

/// Parses a decimal number with an optional unit in any case: `1000`, `512MiB`, `1.5 GB`, `2Gi`.
///
/// Units with an `i` are powers of 1024, and the others are powers of 1000, as in Kubernetes. A fraction needs a unit, and
/// the result is rounded down.
///
/// # Errors
/// See [`SizeError`].
pub fn parse_size(text: &str) -> Result<u64, SizeError> {
    let number = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = text[number.len()..].to_ascii_lowercase();
    let number = if unit.is_empty() { number } else { number.trim_end_matches(' ') };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    if !is_number(whole) || !is_number(fraction) || fraction.len() > DIGITS_MAX {
        return Err(SizeError::Syntax);
    }

    let factor = factor(&unit).ok_or(SizeError::UnknownUnit)?;
    if factor == 1 && number.contains('.') {
        return Err(SizeError::Syntax);
    }

    let whole: u64 = whole.parse().map_err(|_| SizeError::TooLarge)?;
    let numerator: u128 = fraction.parse().expect("a few digits");
    let bytes = u128::from(whole) * factor + numerator * factor / 10_u128.pow(fraction.len() as u32);
    bytes.try_into().map_err(|_| SizeError::TooLarge)
}

/// The number of bytes of a unit in lower case.
fn factor(unit: &str) -> Option<u128> {
    let (prefix, base) = match unit.strip_suffix('b').unwrap_or(unit).as_bytes() {
        [] => return Some(1),
        [prefix] => (*prefix, 1000_u128),
        [prefix, b'i'] => (*prefix, 1024),
        _ => return None,
    };
    Some(base.pow(PREFIXES.find(char::from(prefix))? as u32 + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_binary_or_decimal() {
        for (text, bytes) in [
            ("0", 0),
            ("7B", 7),
            ("512MiB", 512 << 20),
            ("512 mib", 512 << 20),
            ("2Gi", 2 << 30),
            ("1.5GiB", 3 << 29),
            ("0.001KiB", 1),
            ("8GB", 8_000_000_000),
            ("3k", 3000),
            ("0.9999999999999999999999PiB", (1 << 50) - 1),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn other_texts_are_rejected() {
        for text in ["", "MiB", "-1MiB", "+1", "1.5", "1.5B", "1.MiB", ".5MiB", "1,5GiB", "1MiB2", "1 ", "1e3", "1µB"]
        {
            assert_eq!(parse_size(text), Err(SizeError::Syntax), "{text}");
        }
        for text in ["1x", "1iB", "1MiBs", "1BB", "1Mbit"] {
            assert_eq!(parse_size(text), Err(SizeError::UnknownUnit), "{text}");
        }
        for text in ["18446744073709551616", "16384PiB", "18446744073709551615PiB"] {
            assert_eq!(parse_size(text), Err(SizeError::TooLarge), "{text}");
        }
    }
}
