//! Reads values and blocks from snapshot files, and reports damage to the node, which decides what follows (`src/core/node/values.rs`).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use glommio::timer::Timer;

use super::driver::LocalMember;
use super::values::DamagedValue;
use crate::core::disk::repair::ValueMessage;
use crate::core::input::Input;
use crate::core::node::DiskPosition;
use crate::core::v2::Event;
use crate::core::v3::KeyValue;
use crate::shell::host::{clock, interval};

/// Maximum time for which a client waits until a damaged value is restored.
const CLIENT_PATIENCE: Duration = Duration::from_secs(5);
/// Interval for checking whether a value was restored.
const RESTORED_POLL: Duration = Duration::from_millis(20);
/// Size of the values that [`check_values`] reads at once, and of the blocks that [`check_blocks`] reads.
const CHECK_BYTES: usize = 1 << 20;
/// Pause between these reads, which limits them to 1 MiB/s.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The pause after a pass over all values or blocks, for each read of that pass.
const REST_PER_READ: Duration = Duration::from_secs(5);
const REST_MAX: Duration = Duration::from_secs(600);
/// Pause between reads of values while a snapshot file may be damaged.
const URGENT_CHECK_PAUSE: Duration = Duration::from_millis(20);

/// Reads a value, and tells the node if its knowledge about the value is outdated.
async fn read_once(member: &LocalMember, kv: &KeyValue) -> Result<KeyValue, DamagedValue> {
    let mut read = member.values.read(kv).await;
    // The value may have moved to another file in the meantime.
    let moved = || member.node.borrow().version(kv).filter(|current| current.location() != kv.location());
    if read.is_err()
        && let Some(current) = moved()
    {
        read = member.values.read(&current).await;
    }

    let was_damaged = member.node.borrow().is_damaged(kv);
    match &read {
        Ok(whole) if was_damaged => member.input(Input::Values { found: vec![(kv.clone(), whole.clone())] }),
        Ok(_) => {}
        Err(damaged) => {
            if !was_damaged && member.node.borrow().known_members().len() > 1 {
                tracing::error!("{}; requesting the value from the other members", damaged.fault());
            } else if !was_damaged {
                tracing::error!("{damaged}");
            }
            if damaged.is_lasting {
                member.input(Input::ValueDamaged { kv: kv.clone() });
            }
        }
    }
    read
}

/// Reads a value for a client. If the value is damaged, waits for at most [`CLIENT_PATIENCE`] until it is restored.
async fn read(member: &LocalMember, kv: &KeyValue) -> Result<KeyValue, DamagedValue> {
    let damaged = match read_once(member, kv).await {
        Err(damaged) if damaged.is_lasting => damaged,
        read => return read,
    };

    let (since, mut tried) = (clock::monotonic(), kv.location());
    while since.elapsed() < CLIENT_PATIENCE && !member.node.borrow().is_lost(kv) {
        Timer::new(RESTORED_POLL).await;
        // The version may have been compacted or replaced, or a snapshot from the leader may have replaced the state.
        let Some(current) = member.node.borrow().version(kv) else { break };
        // A restored value is in memory, or already in a new snapshot file.
        if std::mem::replace(&mut tried, current.location()) != current.location()
            && let Ok(whole) = member.values.read(&current).await
        {
            return Ok(whole);
        }
    }
    Err(damaged)
}

/// Reads values concurrently, and returns the result for each version.
pub async fn read_each(member: &Rc<LocalMember>, kvs: &[KeyValue]) -> Vec<Result<KeyValue, DamagedValue>> {
    let neighbours = member.values.read_neighbours(kvs).await;

    let start = |(kv, whole): (&KeyValue, Option<KeyValue>)| {
        // The node must learn that a damaged value can be read again.
        whole.filter(|_| !member.node.borrow().is_damaged(kv)).ok_or_else(|| {
            let (member, kv) = (Rc::clone(member), kv.clone());
            glommio::spawn_local(async move { read(&member, &kv).await })
        })
    };
    let started: Vec<_> = kvs.iter().zip(neighbours).map(start).collect();

    let mut results = Vec::with_capacity(kvs.len());
    for one in started {
        results.push(match one {
            Ok(whole) => Ok(whole),
            Err(reading) => reading.await,
        });
    }
    results
}

/// Reads the values that a client's call needs. Returns pairs of a version without its value and the same version with its value.
///
/// # Errors
/// A value is damaged and was not restored in time.
pub async fn read_for_client(
    member: Rc<LocalMember>,
    kvs: Vec<KeyValue>,
) -> Result<Vec<(KeyValue, KeyValue)>, DamagedValue> {
    let results = read_each(&member, &kvs).await;
    kvs.into_iter().zip(results).map(|(kv, whole)| Ok((kv, whole?))).collect()
}

/// Reads the values of an event of the v2 API.
///
/// # Errors
/// A value is damaged and was not restored in time.
pub async fn read_event(member: Rc<LocalMember>, event: Rc<Event>) -> Result<Rc<Event>, DamagedValue> {
    let found = read_for_client(Rc::clone(&member), event.versions_in_files().collect()).await?;
    event.complete(|version| {
        let whole = found.iter().find(|(without, _)| without == version).map(|(_, whole)| whole.clone());
        Ok(whole.expect("all values were read"))
    })
}

/// Reads the values of an event of the v2 API for its watchers. A damaged previous value is omitted, because they couldn't
/// continue after the event otherwise.
///
/// # Errors
/// The new value is damaged.
pub async fn read_watched_event(member: Rc<LocalMember>, event: Rc<Event>) -> Result<Rc<Event>, DamagedValue> {
    let shorter = event.without_previous_value();
    match read_event(Rc::clone(&member), event).await {
        Err(damaged) if !shorter.versions_in_files().any(|version| version.is_same_version(&damaged.version)) => {
            tracing::error!("{}; watches get a prevNode without this value", damaged.fault());
            read_event(member, shorter).await
        }
        read => read,
    }
}

/// Reads the values that the node needs to apply entries. Each value has its own task, because the read of a bad sector can
/// take long, and must not hold back the values of later entries.
pub async fn serve_node(member: Rc<LocalMember>) {
    loop {
        member.values.is_needed.wait().await;
        for kv in member.values.needed.take() {
            glommio::spawn_local(read_for_node(Rc::clone(&member), kv)).detach();
        }
    }
}

async fn read_for_node(member: Rc<LocalMember>, kv: KeyValue) {
    loop {
        match read_once(&member, &kv).await {
            Ok(whole) => return member.input(Input::Values { found: vec![(kv, whole)] }),
            // The node decides about damage, and doesn't need values that a snapshot from the leader has replaced.
            Err(damaged) if damaged.is_lasting || member.node.borrow().version(&kv).is_none() => return,
            Err(_) => drop(Timer::new(CHECK_PAUSE).await),
        }
    }
}

/// Sends values that are damaged on other members.
pub async fn serve_members(member: Rc<LocalMember>) {
    loop {
        member.values.is_requested.wait().await;
        loop {
            let Some((peer, kv)) = member.values.requested.borrow_mut().pop_front() else { break };
            if let Ok(whole) = read_once(&member, &kv).await {
                let value = Some(Bytes::copy_from_slice(whole.parts().value));
                member.peers.send_values(std::iter::once(ValueMessage { value, ..ValueMessage::about(&whole, peer) }));
            }
        }
    }
}

/// The pause after a pass with this many reads. Without it, an idle member would read the same few megabytes all the time.
fn rest_after(reads: u32) -> Duration {
    (REST_PER_READ * reads).min(REST_MAX)
}

/// Reads all values that aren't in memory repeatedly, so that damage is found while other members still have the values.
pub async fn check_values(member: Rc<LocalMember>) {
    let (mut next, mut is_urgent) = (DiskPosition::default(), false);
    let (mut reads, mut rests_until) = (0, clock::monotonic());
    loop {
        if !is_urgent && member.values.is_suspicious.take() {
            (next, is_urgent) = (DiskPosition::default(), true);
        }
        interval::next(if is_urgent { URGENT_CHECK_PAUSE } else { CHECK_PAUSE }).await;
        if !is_urgent && clock::monotonic() < rests_until {
            continue;
        }

        let (kvs, after) = member.node.borrow().versions_on_disk(next, CHECK_BYTES);
        for (kv, whole) in kvs.iter().zip(member.values.read_neighbours(&kvs).await) {
            if whole.is_none() || member.node.borrow().is_damaged(kv) {
                // The error is logged when the damage is found.
                drop(read(&member, kv).await);
            }
        }

        reads += u32::from(!kvs.is_empty());
        if after.is_none() {
            (is_urgent, rests_until) = (false, clock::monotonic() + rest_after(std::mem::take(&mut reads)));
        }
        next = after.unwrap_or_default();
    }
}

/// Reads the blocks of the newest snapshot repeatedly, so that damage is found while the memory still has their content.
pub async fn check_blocks(member: Rc<LocalMember>) {
    let mut reads = 1;
    loop {
        if !member.values.files.borrow().is_checking() {
            Timer::new(rest_after(std::mem::take(&mut reads))).await;
        }
        interval::next(CHECK_PAUSE).await;
        reads += 1;

        let check = member.values.files.borrow().next_check(CHECK_BYTES as u64);
        let result = glommio::executor().spawn_blocking(move || check.run()).await;
        if let Some(error) = member.change(|core| core.check_ended(result)) {
            tracing::error!(
                "a snapshot file is damaged or missing: {error}. The member writes a new snapshot from its memory: don't stop it \
                 before that is saved, and check the disk"
            );
            member.values.is_suspicious.set(true);
        }
    }
}
