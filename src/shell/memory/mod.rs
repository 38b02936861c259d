//! All decisions about memory: how it is divided, who may take how much, and what happens when the process grows too large.
//!
//! [`size`] and [`budget`] divide `--ringd-memory`. The core limits the data ([`crate::core::node::admission`]), and [`limits`] and
//! [`pool`] enforce the other parts by counting bytes. Counts miss the overhead of the allocator and the kernel, so [`guard`]
//! also measures the process.
//!
//! The memory of a member's clients is counted by [`Reservation`](reservation::Reservation)s in four pools:
//!
//! | pool | contents | limit | at the limit | metric |
//! |---|---|---|---|---|
//! | `bodies` | incomplete and waiting [`requests`] | `--ringd-bodies-bytes` | connections wait ([`pool`]) | `ringd_bodies_bytes` |
//! | `responses` | the buffers of [`responses`] | `--ringd-answers-bytes` | calls wait ([`pool`]) | `ringd_answers_bytes` |
//! | `watches` | [`watches`], locks, observers and streams | [`MemoryBudget::watches`](budget::MemoryBudget::watches) | new ones are rejected | `ringd_watches_bytes` |
//! | `events` | events of the v2 API in mailboxes | for each mailbox | its watch ends | `ringd_watch_waiting_bytes` |
//!
//! A [`proxy`] has the same pool for requests.

pub mod allocator;
pub mod budget;
pub mod eviction;
pub mod guard;
pub mod limits;
pub mod pool;
pub(crate) mod proxy;
pub(crate) mod proxy_account;
pub mod requests;
pub mod reservation;
pub mod responses;
pub mod size;
pub mod warnings;
pub mod watches;
