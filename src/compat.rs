//! Paths and names of earlier releases, so that programs that use them still compile.

pub mod api {
    pub use crate::api::v2::{auth, discovery, error, keys, listing, members, params, proxy, stats};
}
