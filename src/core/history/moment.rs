//! Parses the notation for a moment in the history of a cluster.

use ringd_storage::ids::{EtcdIndex, RaftIndex, Revision, UnixNanos};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::history::replay::PointInTime;

const NANOS: u64 = 1_000_000_000;
const UNITS: [(char, u64); 5] = [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400), ('w', 604_800)];

/// Reads an index of the v2 API (`4711`), a revision of the v3 API (`rev:4711`), a raft index (`raft:4711`), an age (`2h` or
/// `-2h`), or a UTC time (`17:48`, `2026-12-17`, `2026-12-17T17:48:03.5Z`). `now` is the current time.
///
/// # Errors
/// A message that lists the notations.
pub fn parse(text: &str, now: UnixNanos) -> Result<PointInTime, String> {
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
    if let Some(age) = parse_age(text) {
        return Ok(PointInTime::Time(UnixNanos::new(now.get().saturating_sub(age))));
    }
    let time = date_time(text, now).and_then(|at| u64::try_from(at.unix_timestamp_nanos()).ok());
    time.map(|nanos| PointInTime::Time(UnixNanos::new(nanos))).ok_or_else(|| {
        "expected an index of API 2 (4711), rev:N, raft:N, a UTC time (17:48, 2026-12-17T17:48:03) or an age (2h)"
            .to_owned()
    })
}

/// The nanoseconds in `2h` or `-2h`.
fn parse_age(text: &str) -> Option<u64> {
    let text = text.strip_prefix('-').unwrap_or(text);
    let unit = text.chars().next_back()?;
    let seconds = UNITS.iter().find(|(name, _)| *name == unit)?.1;
    let count: u64 = text[..text.len() - 1].parse().ok()?;
    count.checked_mul(seconds)?.checked_mul(NANOS)
}

/// A missing date means today. A missing time, or missing seconds, mean zero.
fn date_time(text: &str, now: UnixNanos) -> Option<OffsetDateTime> {
    let text = text.strip_suffix('Z').unwrap_or(text);
    let today = OffsetDateTime::from_unix_timestamp_nanos(now.get().into()).ok()?.date().to_string();
    let (date, time) = match text.split_once(['T', ' ']) {
        Some(both) => both,
        None if text.contains(':') => (today.as_str(), text),
        None => (text, "00:00"),
    };
    let seconds = if time.len() == 5 { ":00" } else { "" };
    OffsetDateTime::parse(&format!("{date}T{time}{seconds}Z"), &Rfc3339).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_notations_are_parsed() {
        // 2000-02-29 16:00:00.
        let now = UnixNanos::new(951_840_000 * NANOS);
        let time = |seconds: u64| Ok(PointInTime::Time(UnixNanos::new(seconds * NANOS)));
        for (text, expected) in [
            ("4711", Ok(PointInTime::Index(EtcdIndex::new(4711)))),
            ("rev:7", Ok(PointInTime::Revision(Revision::new(7)))),
            ("raft:9", Ok(PointInTime::Raft(RaftIndex::new(9)))),
            ("2h", time(951_840_000 - 7200)),
            ("-90s", time(951_840_000 - 90)),
            ("15:30", time(951_840_000 - 1800)),
            ("15:30:30", time(951_840_000 - 1770)),
            ("2000-02-28", time(951_696_000)),
            ("2000-02-28T01:00", time(951_699_600)),
            ("2000-02-28 01:00:01Z", time(951_699_601)),
        ] {
            assert_eq!(parse(text, now), expected, "{text}");
        }
        for wrong in ["", "x", "rev:", "raft:-1", "2y", "25:00", "2000-02-30", "ü", "-"] {
            assert!(parse(wrong, now).is_err(), "{wrong}");
        }
    }
}
