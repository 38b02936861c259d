//! Finds what is left of a damaged database of etcd, and writes a snapshot. No process may be writing to the database.
//!
//! bbolt never changes a page of its current tree: a transaction writes copies, and frees the originals. So a file has several
//! [`Transaction`]s, of which the older ones may be partly overwritten, and [`Leaves`] that belong to none of them.

mod leaves;
mod spool;
mod tables;
mod transaction;
mod tree;

pub use leaves::Leaves;
pub use spool::{Spool, Version};
pub use tables::Tables;
pub use transaction::{Hole, Piece, Transaction};

/// Gets the name of a step, the amount that is done, and the total amount.
pub type Progress<'a> = &'a dyn Fn(&'static str, u64, u64);
