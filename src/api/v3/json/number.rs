//! Whole numbers with a fraction or an exponent, such as `60.0` and `6e1`.
//!
//! They are converted as text, because an `f64` would change the last digits of a lease ID.

/// Number of digits of the largest 64-bit integer.
const DIGITS_MAX: usize = 20;

/// The value of a JSON number. Returns `None` unless it is whole and has at most [`DIGITS_MAX`] digits.
pub fn whole_number(text: &str) -> Option<i128> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, "0"));
    let exponent: i32 = exponent.parse().ok()?;
    if [whole, fraction].iter().any(|part| part.is_empty() || !part.bytes().all(|byte| byte.is_ascii_digit())) {
        return None;
    }

    let digits = [whole, fraction].concat();
    let trimmed = digits.trim_end_matches('0');
    let significant = trimmed.trim_start_matches('0');
    if significant.is_empty() {
        return Some(0);
    }

    // The number of zeros that follow the significant digits. It is negative if a fraction remains.
    let zeros = u32::try_from(i64::from(exponent) + whole.len() as i64 - trimmed.len() as i64).ok()?;
    if significant.len() + zeros as usize > DIGITS_MAX {
        return None;
    }
    Some(sign * significant.parse::<i128>().ok()? * 10_i128.pow(zeros))
}

/// A copy of a valid JSON text in which all whole numbers have only digits and a sign.
pub fn with_plain_numbers(json: &[u8]) -> Vec<u8> {
    let (mut plain, mut rest) = (Vec::with_capacity(json.len()), json);
    while let Some(first) = rest.first() {
        let is_in_number = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let is_number = matches!(first, b'0'..=b'9' | b'-');
        let length = match first {
            b'"' => string_len(rest),
            _ if is_number => rest.iter().take_while(is_in_number).count(),
            _ => 1,
        };
        let (token, after) = rest.split_at(length);
        rest = after;

        let number = if is_number { std::str::from_utf8(token).ok().and_then(whole_number) } else { None };
        match number {
            Some(number) => plain.extend_from_slice(itoa::Buffer::new().format(number).as_bytes()),
            None => plain.extend_from_slice(token),
        }
    }
    plain
}

/// The length of the string at the start of `json`, including its quotes.
fn string_len(json: &[u8]) -> usize {
    let mut at = 1;
    while let Some(&byte) = json.get(at) {
        if byte == b'"' {
            return at + 1;
        }
        at += if byte == b'\\' { 2 } else { 1 };
    }
    json.len()
}
