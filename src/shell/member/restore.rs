//! Reads values from snapshot files, and restores damaged ones from other members (`src/core/restoration.rs`).

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use glommio::timer::Timer;

use super::driver::LocalMember;
use super::values::DamagedValue;
use crate::core::event::Input;
use crate::core::node::DiskPosition;
use crate::core::restoration::ValueMessage;
use crate::core::store::Event;
use crate::core::v3::KeyValue;
use crate::shell::host::clock;
use crate::shell::host::ending::die;

/// Maximum time for which a client waits until a damaged value is restored.
const CLIENT_PATIENCE: Duration = Duration::from_secs(5);
/// Interval for reminding the operator that log entries wait for a damaged value.
const REMINDER_INTERVAL: Duration = Duration::from_secs(60);
/// Interval for checking whether a value was restored.
const RESTORED_POLL: Duration = Duration::from_millis(20);
/// Size of the values that [`check`] reads at once.
const CHECK_BYTES: usize = 1 << 20;
/// Pause between these reads, which limits them to 1 MiB/s.
const CHECK_PAUSE: Duration = Duration::from_secs(1);
/// Pause between these reads while a snapshot file may be damaged.
const URGENT_CHECK_PAUSE: Duration = Duration::from_millis(20);

/// Reads a value. If the value is damaged and there are other members, waits for at most `patience` until the value is
/// restored, or without a limit if `patience` is `None`.
async fn read(member: &LocalMember, kv: &KeyValue, patience: Option<Duration>) -> Result<KeyValue, DamagedValue> {
    let damaged = match member.values.read(kv).await {
        Ok(whole) => return Ok(whole),
        Err(damaged) => damaged,
    };
    // The value may have moved to another file in the meantime.
    let current = member.node.borrow().version(kv).filter(|current| current.location() != kv.location());
    if let Some(current) = current
        && let Ok(whole) = member.values.read(&current).await
    {
        return Ok(whole);
    }
    let has_others = || member.node.borrow().members().len() > 1;
    if has_others() {
        tracing::error!("{}; requesting the value from the other members", damaged.fault());
        member.input(Input::ValueDamaged { kv: kv.clone() });
    }
    let (since, mut tried, mut reminder) = (clock::monotonic(), kv.location(), REMINDER_INTERVAL);
    while has_others() && patience.is_none_or(|patience| since.elapsed() < patience) {
        Timer::new(RESTORED_POLL).await;
        if since.elapsed() > reminder {
            reminder += REMINDER_INTERVAL;
            tracing::error!(
                "this member can't apply further log entries: {}, and no other member has sent the value; start the other \
                 members, or replace this one",
                damaged.fault()
            );
        }
        let current = member.node.borrow().version(&damaged.version);
        // The version was compacted or replaced, or a snapshot from the leader has replaced the state.
        let Some(current) = current else { break };
        if current.is_in_memory() {
            return Ok(current);
        }
        // A restored value may already be in a new snapshot file.
        if current.location() != tried {
            tried = current.location();
            if let Ok(whole) = member.values.read(&current).await {
                return Ok(whole);
            }
        }
    }
    Err(damaged)
}

/// Reads the values that a client's call needs concurrently. Returns pairs of a version without its value and the same
/// version with its value.
///
/// # Errors
/// A value is damaged and was not restored in time.
pub async fn read_for_client(
    member: Rc<LocalMember>,
    kvs: Vec<KeyValue>,
) -> Result<Vec<(KeyValue, KeyValue)>, DamagedValue> {
    let read = |kv: KeyValue| {
        let member = Rc::clone(&member);
        glommio::spawn_local(async move { read(&member, &kv, Some(CLIENT_PATIENCE)).await.map(|whole| (kv, whole)) })
    };
    let reading: Vec<_> = kvs.into_iter().map(read).collect();
    let mut found = Vec::with_capacity(reading.len());
    for one in reading {
        found.push(one.await?);
    }
    Ok(found)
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

/// Reads the values that the node needs to apply entries. Each value has its own task, because a value of a replaced state
/// may never become readable, and must not hold back the values of later entries.
pub async fn serve_node(member: Rc<LocalMember>) {
    loop {
        member.values.is_needed.wait().await;
        for kv in member.values.needed.take() {
            glommio::spawn_local(read_for_node(Rc::clone(&member), kv)).detach();
        }
    }
}

async fn read_for_node(member: Rc<LocalMember>, kv: KeyValue) {
    match read(&member, &kv, None).await {
        Ok(whole) => member.input(Input::Values { found: vec![(kv, whole)] }),
        // A snapshot from the leader has replaced the state, and contains the entry.
        Err(damaged) if member.node.borrow().version(&damaged.version).is_none() => {}
        // Members that skip an entry would have different states.
        Err(damaged) => die(&format!("a log entry can't be applied: {}; restore a backup", damaged.fault())),
    }
}

/// Sends values that are damaged on other members.
pub async fn serve_members(member: Rc<LocalMember>) {
    loop {
        member.values.is_requested.wait().await;
        loop {
            let Some((peer, kv)) = member.values.requested.borrow_mut().pop_front() else { break };
            match member.values.read(&kv).await {
                Ok(whole) => {
                    let value = Some(Bytes::copy_from_slice(whole.parts().value));
                    let message = ValueMessage { value, ..ValueMessage::about(&whole, peer) };
                    member.peers.send_values(std::iter::once(message));
                }
                Err(damaged) => {
                    tracing::error!("{}; the value is also damaged on member {peer}", damaged.fault());
                    member.input(Input::ValueDamaged { kv });
                }
            }
        }
    }
}

/// Reads all values that aren't in memory repeatedly, so that damage is found while other members still have the values.
pub async fn check(member: Rc<LocalMember>) {
    let (mut next, mut is_urgent) = (DiskPosition::default(), false);
    loop {
        if member.values.is_suspicious.take() {
            (next, is_urgent) = (DiskPosition::default(), true);
        }
        Timer::new(if is_urgent { URGENT_CHECK_PAUSE } else { CHECK_PAUSE }).await;
        let (kvs, after) = member.node.borrow().versions_on_disk(next, CHECK_BYTES);
        for kv in kvs {
            if let Err(damaged) = read(&member, &kv, Some(CLIENT_PATIENCE)).await {
                tracing::error!("{damaged}");
            }
        }
        is_urgent &= after.is_some();
        next = after.unwrap_or_default();
    }
}
