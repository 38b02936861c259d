//! All decisions about memory: how it is divided, who may take how much, and what happens when the process grows too large.
//!
//! [`budget`] divides `--ringd-memory` at the start. [`limits`] and [`bodies`] enforce the parts by counting bytes. Counts miss
//! the overhead of the allocator and the kernel, so [`guard`] also measures the process.
//!
//! The memory of clients is counted by [`Reservation`](reservation::Reservation)s in three pools:
//!
//! | pool | contents | limit | metric |
//! |---|---|---|---|
//! | `bodies` | incomplete and waiting [`requests`], watches | `--ringd-bodies-bytes` | `ringd_bodies_bytes` |
//! | `responses` | [`responses`] that clients haven't read | `--ringd-answers-bytes` | `ringd_answers_bytes` |
//! | `events` | events of the v2 API in mailboxes | `MAILBOXES_BYTES_MAX` | `ringd_watch_waiting_bytes` |

pub mod bodies;
pub mod budget;
pub mod eviction;
pub mod guard;
pub mod limits;
pub(crate) mod proxy;
pub(crate) mod proxy_account;
pub mod requests;
pub mod reservation;
pub mod responses;
pub mod thresholds;
