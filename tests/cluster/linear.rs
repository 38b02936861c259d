//! Checks whether the history of a register is linearizable.
//!
//! Every value is written once, so each read belongs to one write. This allows the algorithm of Gibbons and Korach
//! ("Testing Shared Memories", 1997), which takes n log n steps. All operations with one value form a zone, between the
//! first end and the last begin of an operation. If the first end comes first, the zone is forward: the register had
//! the value during the whole zone. Otherwise it is backward: the register had the value at some time in the zone. The
//! history is linearizable if and only if no read ends before its write begins, no two forward zones overlap, and no
//! backward zone lies within a forward one.

use std::collections::BTreeMap;

/// An operation of a client. Times are nanoseconds of the same clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The value that was written or read. `None` for a read that found no value.
    pub value: Option<u64>,
    pub is_write: bool,
    pub begin: u64,
    /// `u64::MAX` for a write that wasn't acknowledged, which may be applied at any later time or never.
    pub end: u64,
}

#[derive(Clone, Copy, Debug)]
struct Zone {
    value: Option<u64>,
    /// The begin and the end of the write.
    written: Option<(u64, u64)>,
    first_end: u64,
    last_begin: u64,
    first_read_end: u64,
    reads: usize,
}

/// Checks the history of a register that begins without a value. The error names a contradiction.
pub fn check(history: &[Operation]) -> Result<(), String> {
    let mut zones: BTreeMap<Option<u64>, Zone> = BTreeMap::new();
    for op in history {
        let empty = Zone {
            value: op.value,
            written: None,
            first_end: u64::MAX,
            last_begin: 0,
            first_read_end: u64::MAX,
            reads: 0,
        };
        let zone = zones.entry(op.value).or_insert(empty);
        zone.first_end = zone.first_end.min(op.end);
        zone.last_begin = zone.last_begin.max(op.begin);
        if op.is_write {
            assert!(zone.written.replace((op.begin, op.end)).is_none(), "the value {:?} was written twice", op.value);
        } else {
            zone.reads += 1;
            zone.first_read_end = zone.first_read_end.min(op.end);
        }
    }
    if let Some(unwritten) = zones.get_mut(&None) {
        // The register begins without a value, which counts as the first write.
        unwritten.written = Some((0, 0));
        unwritten.first_end = 0;
    }
    // A write without a response and without a read may never have been applied.
    let zones: Vec<Zone> = zones
        .into_values()
        .filter(|zone| zone.reads > 0 || zone.written.is_some_and(|(_, end)| end < u64::MAX))
        .collect();
    for zone in &zones {
        match zone.written {
            None => return Err(format!("{:?} was read and never written", zone.value)),
            Some((begin, _)) if zone.first_read_end < begin => {
                return Err(format!("{:?} was read before it was written", zone.value));
            }
            Some(_) => {}
        }
    }
    let mut forward: Vec<&Zone> = zones.iter().filter(|zone| zone.first_end < zone.last_begin).collect();
    forward.sort_by_key(|zone| zone.first_end);
    for pair in forward.windows(2) {
        if pair[1].first_end < pair[0].last_begin {
            return Err(format!("the register had {:?} and {:?} at the same time", pair[0].value, pair[1].value));
        }
    }
    for zone in zones.iter().filter(|zone| zone.first_end >= zone.last_begin) {
        // Forward zones don't overlap, so only the last one that begins before this zone can contain it.
        let before = forward.partition_point(|other| other.first_end < zone.last_begin);
        if let Some(other) = before.checked_sub(1).map(|at| forward[at])
            && zone.first_end < other.last_begin
        {
            return Err(format!("{:?} was written and replaced while the value was {:?}", zone.value, other.value));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(value: u64, begin: u64, end: u64) -> Operation {
        Operation { value: Some(value), is_write: true, begin, end }
    }

    fn read(value: u64, begin: u64, end: u64) -> Operation {
        Operation { value: Some(value), is_write: false, begin, end }
    }

    const NEVER: u64 = u64::MAX;

    #[test]
    fn linearizable_histories_are_accepted() {
        for history in [
            vec![],
            vec![Operation { value: None, is_write: false, begin: 1, end: 2 }, write(1, 1, 5), read(1, 3, 4)],
            vec![write(1, 1, 2), read(1, 3, 4), write(2, 5, 6), read(2, 7, 8)],
            // Concurrent writes in either order.
            vec![write(1, 1, 10), write(2, 2, 9), read(2, 11, 12)],
            vec![write(1, 1, 10), write(2, 2, 9), read(1, 11, 12)],
            // Two writes without a response: the first was applied late, and the second was never applied.
            vec![write(1, 1, 2), write(2, 3, NEVER), read(1, 4, 5), read(2, 6, 7), write(3, 8, NEVER)],
            // Reads that return the value of a write before that write ends.
            vec![write(1, 1, 2), write(2, 3, 8), read(2, 4, 5), read(2, 6, 7)],
        ] {
            assert_eq!(check(&history), Ok(()), "{history:?}");
        }
    }

    #[test]
    fn other_histories_are_refused() {
        for (history, why) in [
            (vec![read(9, 1, 2)], "never written"),
            (vec![read(1, 1, 2), write(1, 3, 4)], "before it was written"),
            // A stale read: 2 was acknowledged before the read of 1 began.
            (vec![write(1, 1, 2), write(2, 3, 4), read(1, 5, 6)], "replaced while"),
            // A lost write: it was acknowledged, and the register has no value.
            (vec![write(1, 1, 2), Operation { value: None, is_write: false, begin: 3, end: 4 }], "replaced while"),
            // The register returns to an earlier value.
            (vec![write(1, 1, 9), write(2, 1, 9), read(1, 2, 3), read(2, 4, 5), read(1, 6, 7)], "replaced while"),
            (
                vec![write(1, 1, 2), write(2, 1, 20), read(1, 3, 4), read(2, 5, 6), read(1, 7, 8), read(2, 9, 10)],
                "at the same time",
            ),
            // A write without a response that was read and then undone.
            (vec![write(1, 1, 2), write(2, 3, NEVER), read(2, 4, 5), read(1, 6, 7)], "replaced while"),
        ] {
            let error = check(&history).unwrap_err();
            assert!(error.contains(why), "{history:?}: {error}");
        }
    }
}
