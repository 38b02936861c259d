//! Durations in the syntax of Go's `time.ParseDuration`.

/// Units of durations and their nanoseconds.
const UNITS: [(&str, u64); 8] = [
    ("ns", 1),
    ("us", 1_000),
    ("\u{b5}s", 1_000),
    ("\u{3bc}s", 1_000),
    ("ms", 1_000_000),
    ("s", 1_000_000_000),
    ("m", 60_000_000_000),
    ("h", 3_600_000_000_000),
];

/// Parses a duration without a sign, such as `2h`, `1m30s`, `0.5ms` or `0`, and returns its nanoseconds. The caller
/// rounds them, and limits them to its range.
///
/// # Errors
/// The message of Go's parser.
pub fn parse_duration_nanos(text: &str) -> Result<f64, String> {
    if text == "0" {
        return Ok(0.0);
    }
    let invalid = || format!("time: invalid duration {text:?}");
    if text.is_empty() {
        return Err(invalid());
    }

    let (mut rest, mut total) = (text, 0.0);
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(digits);
        let letters = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(letters);

        let number: f64 = number.parse().map_err(|_| invalid())?;
        if unit.is_empty() {
            return Err(format!("time: missing unit in duration {text:?}"));
        }
        let known = UNITS.iter().find(|(name, _)| *name == unit);
        let (_, nanos) = known.ok_or_else(|| format!("time: unknown unit {unit:?} in duration {text:?}"))?;
        total += number * *nanos as f64;
        rest = after;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_added() {
        for (text, nanos) in [("0", 0.0), ("1m30s", 9e10), (".5ms", 5e5), ("1us1\u{b5}s1\u{3bc}s", 3e3), ("0.5ns", 0.5)]
        {
            assert_eq!(parse_duration_nanos(text), Ok(nanos), "{text}");
        }
    }

    #[test]
    fn errors_are_those_of_go() {
        for (text, why) in [
            ("", r#"time: invalid duration """#),
            ("-1s", r#"time: invalid duration "-1s""#),
            ("5", r#"time: missing unit in duration "5""#),
            ("1x", r#"time: unknown unit "x" in duration "1x""#),
        ] {
            assert_eq!(parse_duration_nanos(text), Err(why.to_owned()));
        }
    }
}
