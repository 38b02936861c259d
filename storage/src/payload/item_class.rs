//! The kinds of items in a snapshot.

use super::FormatLevel;

/// The first byte of a snapshot item's key, and thereby the order of items. The description of each class has the
/// form "rest of the key: value". Ids are 8 bytes, big-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum ItemClass {
    /// Empty: [`super::StoreRecord`].
    Store = 1,
    /// Member id: [`super::MemberRecord`].
    Member = 2,
    /// Path: [`super::NodeRecord`].
    Node = 3,
    /// Position in the history, 8 bytes big-endian: [`super::EventRecord`].
    Event = 4,
    /// Id of a member that was removed: empty. The id can't be used again.
    RemovedMember = 5,
    /// Empty: [`super::AuthRecord`]. Missing until the first auth write.
    Auth = 6,
    /// Name: [`super::UserRecord`].
    User = 7,
    /// Name: [`super::RoleRecord`].
    Role = 8,
    /// Empty: [`super::v3::RevisionsRecord`]. This class and the next two are missing until the first write of the v3 API.
    Revisions = 9,
    /// Lease id: [`super::v3::LeaseRecord`].
    Lease = 10,
    /// [`super::v3::version_key`]: an encoded [`super::key_value::KeyValueRecord`].
    KeyVersion = 11,
    /// Empty: [`super::v3_auth::AuthRecord`]. This class and the next two are missing until the first change of v3 users and roles.
    V3Auth = 12,
    /// Name: [`super::v3_auth::UserRecord`].
    V3User = 13,
    /// Name: [`super::v3_auth::RoleRecord`].
    V3Role = 14,
    /// Id of a member that stays a learner until a client asks for its promotion: empty.
    Learner = 20,
    /// Member id, and the number of the alarm's kind: [`super::AlarmRecord`].
    Alarm = 21,
    /// Empty: [`FormatLevel`]. Missing below level 3.
    FormatLevel = 22,
    /// Empty: [`super::erasure::ErasureRecord`]. Missing until the history is erased.
    Erasure = 23,
    /// Empty: [`super::origin::OriginRecord`]. Missing unless the cluster comes from etcd.
    Origin = 24,
    /// Empty: [`super::history_id::HistoryId`]. Missing below level 8.
    HistoryId = 25,
}

impl ItemClass {
    /// The lowest format level that can read items of this class. `None` for unknown classes of newer versions.
    #[must_use]
    pub const fn format_level(class: u8) -> Option<FormatLevel> {
        match class {
            1..=8 => Some(FormatLevel::LEVEL_1),
            9..=14 | 20 | 21 => Some(FormatLevel::LEVEL_2),
            22 => Some(FormatLevel::LEVEL_3),
            23 | 24 => Some(FormatLevel::LEVEL_5),
            25 => Some(FormatLevel::LEVEL_8),
            _ => None,
        }
    }
}
