//! The notations for a moment in the history of a cluster. All commands and routes read and print moments with this module.

use ringd_storage::ids::{EtcdIndex, RaftIndex, Revision, UnixNanos};
use time::format_description::well_known::Rfc3339;
use time::{OffsetDateTime, UtcOffset};

use super::change::ApiVersion;
use super::text::seconds;
use crate::history::replay::{HistoryStart, PointInTime};

const NANOS: u64 = 1_000_000_000;
const UNITS: [(char, u64); 5] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400), ('w', 604_800)];
/// A time may be this far ahead, because a client's clock isn't exactly that of the member.
const CLOCK_TOLERANCE: u64 = 10 * NANOS;

/// Reads an index of the v2 API (`4711`), a revision of the v3 API (`rev:4711`), a raft index (`raft:4711`), an age (`2h`, `-2h`,
/// `1h30m` or `now`), or a time (`17:48`, `2026-12-17`, `2026-12-17T17:48:03.5+02:00`). A time without an offset is in UTC. `now` is
/// the current time.
///
/// # Errors
/// A message that lists the notations, or says that the time is in the future.
pub fn parse(text: &str, now: UnixNanos) -> Result<PointInTime, String> {
    match parse_end(text, now)? {
        PointInTime::Time(time) if time.get().saturating_sub(now.get()) > CLOCK_TOLERANCE => Err(format!(
            "{} UTC is in the future: it is {} UTC now. Add the offset of a local time (17:48+02:00), or the date of an earlier \
             day",
            seconds(time),
            seconds(now)
        )),
        point => Ok(point),
    }
}

/// Like [`parse`], for the end of a search, which may be in the future.
///
/// # Errors
/// A message that lists the notations.
#[doc(hidden)]
pub fn parse_end(text: &str, now: UnixNanos) -> Result<PointInTime, String> {
    let number = |text: &str| text.parse::<u64>().ok();
    let named = text.split_once(':').and_then(|(kind, text)| Some((kind, number(text)?)));
    match named {
        Some(("rev", revision)) => return Ok(PointInTime::Revision(Revision::new(revision))),
        Some(("raft", index)) => return Ok(PointInTime::Raft(RaftIndex::new(index))),
        _ => {}
    }
    if let Some(index) = number(text) {
        return Ok(PointInTime::Index(EtcdIndex::new(index)));
    }
    if let Some(age) = parse_age(text).or((text == "now").then_some(0)) {
        return Ok(PointInTime::Time(UnixNanos::new(now.get().saturating_sub(age))));
    }
    let time = date_time(text, now).and_then(|at| u64::try_from(at.unix_timestamp_nanos()).ok());
    time.map(|nanos| PointInTime::Time(UnixNanos::new(nanos))).ok_or_else(|| {
        "expected an index of API 2 (4711), rev:N, raft:N, a time (17:48 in UTC, 2026-12-17T17:48:03+02:00) or an age (1h30m)"
            .to_owned()
    })
}

/// The nanoseconds in `2h`, `-2h` or `1h30m`.
fn parse_age(text: &str) -> Option<u64> {
    let text = Some(text.strip_prefix('-').unwrap_or(text)).filter(|text| !text.is_empty())?;
    text.split_inclusive(char::is_alphabetic).try_fold(0_u64, |sum, part| {
        let (count, seconds) = UNITS.iter().find_map(|(unit, seconds)| Some((part.strip_suffix(*unit)?, *seconds)))?;
        sum.checked_add(count.parse::<u64>().ok()?.checked_mul(seconds)?.checked_mul(NANOS)?)
    })
}

/// A missing date means today, at the place with the given offset. A missing time, or missing seconds, mean zero.
fn date_time(text: &str, now: UnixNanos) -> Option<OffsetDateTime> {
    let (text, offset) = split_offset(text)?;
    let today = OffsetDateTime::from_unix_timestamp_nanos(now.get().into()).ok()?.to_offset(offset).date().to_string();
    let (date, time) = match text.split_once(['T', ' ']) {
        Some(both) => both,
        None if text.contains(':') => (today.as_str(), text),
        None => (text, "00:00"),
    };
    let seconds = if time.len() == 5 { ":00" } else { "" };
    Some(OffsetDateTime::parse(&format!("{date}T{time}{seconds}Z"), &Rfc3339).ok()?.replace_offset(offset))
}

/// Removes `Z`, `UTC`, `+02:00`, `+0200` or `+02` from the end of a time.
fn split_offset(text: &str) -> Option<(&str, UtcOffset)> {
    // The hyphens of a date precede the first colon.
    let Some(sign) = text.rfind(['+', '-']).filter(|sign| text[..*sign].contains(':')) else {
        let time = text.strip_suffix('Z').or_else(|| text.strip_suffix("UTC")).unwrap_or(text);
        return Some((time.trim_end(), UtcOffset::UTC));
    };

    let (hours, minutes) = text[sign..].split_at_checked(3)?;
    let minutes = if minutes.is_empty() { "00" } else { minutes.strip_prefix(':').unwrap_or(minutes) };
    let example = OffsetDateTime::parse(&format!("2000-01-01T00:00:00{hours}:{minutes}"), &Rfc3339).ok()?;
    Some((text[..sign].trim_end(), example.offset()))
}

/// Names a state for the users of an API, as in `rev:397, 07:21:43 UTC (3 minutes ago)`.
#[doc(hidden)]
#[must_use]
pub fn describe(state: HistoryStart, api: ApiVersion, now: UnixNanos) -> String {
    let number = match api {
        ApiVersion::V2 => format!("index {}", state.index),
        ApiVersion::V3 => format!("rev:{}", state.revision),
    };
    if state.at == UnixNanos::ZERO { number } else { format!("{number}, {}", describe_time(state.at, now)) }
}

/// As in `07:21:43 UTC (3 minutes ago)`. Another day than today has its date.
#[doc(hidden)]
#[must_use]
pub fn describe_time(at: UnixNanos, now: UnixNanos) -> String {
    let (time, today) = (seconds(at), seconds(now));
    let time = time.strip_prefix(&today[.."2026-12-17 ".len()]).unwrap_or(&time);

    // A unit is used from two of it on, so that rounding down hides less than a third.
    let age = now.get().saturating_sub(at.get()) / NANOS;
    let units = [("day", 86_400), ("hour", 3600), ("minute", 60)];
    let (unit, length) = units.into_iter().find(|(_, length)| age >= 2 * length).unwrap_or(("second", 1));
    format!("{time} UTC ({} {unit}{} ago)", age / length, if age == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2000-02-29 16:00:00.
    const NOW: u64 = 951_840_000;

    fn at(seconds: u64) -> UnixNanos {
        UnixNanos::new(seconds * NANOS)
    }

    #[test]
    fn all_notations_are_parsed() {
        let time = |seconds: u64| Ok(PointInTime::Time(at(seconds)));
        for (text, expected) in [
            ("4711", Ok(PointInTime::Index(EtcdIndex::new(4711)))),
            ("rev:7", Ok(PointInTime::Revision(Revision::new(7)))),
            ("raft:9", Ok(PointInTime::Raft(RaftIndex::new(9)))),
            ("2h", time(NOW - 7200)),
            ("-90s", time(NOW - 90)),
            ("now", time(NOW)),
            ("1h30m", time(NOW - 5400)),
            ("15:30", time(NOW - 1800)),
            ("15:30:30", time(NOW - 1770)),
            ("15:30:30 UTC", time(NOW - 1770)),
            ("17:30+02:00", time(NOW - 1800)),
            ("10:00-0530", time(NOW - 1800)),
            // There, the next day has begun.
            ("00:30+09", time(NOW - 1800)),
            ("2000-02-28", time(951_696_000)),
            ("2000-02-28T01:00", time(951_699_600)),
            ("2000-02-28 01:00:01Z", time(951_699_601)),
            ("2000-02-28 02:00:01 +0100", time(951_699_601)),
        ] {
            assert_eq!(parse(text, at(NOW)), expected, "{text}");
        }
        for wrong in ["", "x", "rev:", "raft:-1", "2y", "1h30", "25:00", "10:00+2", "10:00+ü", "2000-02-30", "ü", "-"]
        {
            assert!(parse(wrong, at(NOW)).unwrap_err().starts_with("expected"), "{wrong}");
        }
    }

    #[test]
    fn only_the_end_of_a_search_can_be_in_the_future() {
        for text in ["16:01", "17:30+01:00", "2000-03-01"] {
            assert!(
                parse(text, at(NOW)).unwrap_err().contains("in the future: it is 2000-02-29 16:00:00 UTC"),
                "{text}"
            );
            assert!(parse_end(text, at(NOW)).is_ok());
        }
        assert!(parse("16:00:02", at(NOW)).is_ok());
    }

    #[test]
    fn states_are_described_with_their_age() {
        let state = |time| HistoryStart { revision: Revision::new(397), at: time, ..HistoryStart::default() };
        for (time, expected) in [
            (at(NOW - 1), "rev:397, 15:59:59 UTC (1 second ago)"),
            (at(NOW - 200), "rev:397, 15:56:40 UTC (3 minutes ago)"),
            (at(NOW - 86_400), "rev:397, 2000-02-28 16:00:00 UTC (24 hours ago)"),
            (UnixNanos::ZERO, "rev:397"),
        ] {
            assert_eq!(describe(state(time), ApiVersion::V3, at(NOW)), expected);
        }
    }
}
