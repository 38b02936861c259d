//! What the tests of crashes share.

/// The values of a writer: the last one that was acknowledged, and the last one that was sent.
#[derive(Clone, Copy, Default)]
pub struct LastValues {
    pub acknowledged: u64,
    pub sent: u64,
}
