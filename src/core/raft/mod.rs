//! The replicated log: raft-rs and its log in memory ([`replica`], [`raft_log`]), the messages between members, their
//! [`delays`], and the proposals, linearizable reads and votes of this member.
//!
//! | module | content |
//! |---|---|
//! | `proposals/pending`, `numbering`, `replica/intake` | a member repeats its proposals, and the leader appends each one once and in order |
//! | `replica/elections` | a pre-vote at once, if the leader's streams end and no connection succeeds |
//! | `replica/backlog` | entries that have left the memory, and are read from the WAL |
//! | `replica/blocked` | a member that can't apply an entry stops leading, and gets the state from the leader |
//! | `delays/meter`, `delays/report` | the delays of the disk, the event loop and the links, which the answers to probes carry |
//! | `delays/succession`, `delays/probation` | pauses that keep the leadership from flapping, among ringd members and towards etcd |
//!
//! A handover is raft's own transfer. On a narrow link, the transfer waits behind the appends, so the leader resigns, and says so
//! in its answers to probes, which have a queue of their own.
//!
//! The log in memory has the newest 2 MiB of entries, and up to `--ringd-log-bytes` for members that are behind. A thread reads
//! older entries from the WAL. The core accepts such an entry only if its index and term are still in the log, so these reads need
//! no locks. If an entry can't be read, followers get a snapshot, and a member that has yet to apply the entry exits.
//!
//! It may use `collections`, `cluster::membership`, `etcd`, `v2` and `v3`, to check and to encode entries.

#[doc(hidden)]
pub mod causes;
pub mod delays;
pub mod entries;
#[doc(hidden)]
pub mod logger;
pub mod message;
mod numbering;
pub mod proposals;
pub mod raft_log;
pub mod reads;
pub mod replica;
pub mod vote_guard;
