//! The part of `linux/io_uring.h` that glommio's liburing uses: struct layouts, operation codes and flags.

/// `struct io_uring_sqe`: one operation. Fields are named after their most common use; [`super::calls`] shows how each
/// operation uses them.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Submission {
    /// `IORING_OP_*`.
    pub opcode: u8,
    /// `IOSQE_*`.
    pub flags: u8,
    /// Unused by glommio.
    pub priority: u16,
    pub fd: i32,
    /// A file offset, a second address, or a number of completions, depending on the operation.
    pub offset: u64,
    /// The address of a buffer, or the `user_data` of another operation.
    pub address: u64,
    /// Length of the buffer in bytes.
    pub length: u32,
    /// Flags that are specific to the operation, or the events of a poll.
    pub op_flags: u32,
    /// Copied to the completion.
    pub user_data: u64,
    /// Buffer index, personality and other fields that are zero or have no effect here.
    pub rest: [u64; 3],
}

/// `struct io_uring_cqe`: the result of one operation.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Completion {
    /// Copied from the submission.
    pub user_data: u64,
    /// The return value of the system call, or `-errno`.
    pub result: i32,
    /// Always zero.
    pub flags: u32,
}

/// `struct io_sqring_offsets` and `struct io_cqring_offsets`: byte offsets in the mapping that holds both queues.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Offsets {
    pub head: u32,
    pub tail: u32,
    /// `ring_mask`.
    pub mask: u32,
    /// `ring_entries`.
    pub entries: u32,
    /// Submission queue: `flags`, `dropped`, `array`. Completion queue: `overflow`, `cqes`, `flags`.
    pub others: [u32; 3],
    /// Reserved.
    pub reserved: [u32; 3],
}

/// `struct io_uring_params`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct SetupParams {
    pub sq_entries: u32,
    pub cq_entries: u32,
    /// `IORING_SETUP_*`.
    pub flags: u32,
    /// Unused by glommio.
    pub sq_thread: [u32; 2],
    /// `IORING_FEAT_*`, set by `io_uring_setup`.
    pub features: u32,
    /// Unused by glommio.
    pub reserved: [u32; 4],
    /// Layout of the submission queue.
    pub sq_offsets: Offsets,
    /// Layout of the completion queue.
    pub cq_offsets: Offsets,
}

const _: () =
    assert!(size_of::<Submission>() == 64 && size_of::<Completion>() == 16 && size_of::<SetupParams>() == 120);

/// `struct __kernel_timespec`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Timespec {
    pub seconds: i64,
    pub nanoseconds: i64,
}

/// `struct io_uring_getevents_arg`: the extended argument of `io_uring_enter` with `ENTER_EXT_ARG`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct WaitArgument {
    /// Address of a signal mask, which this implementation ignores.
    pub signals: u64,
    /// Size of the signal mask, and padding.
    pub signals_bytes: [u32; 2],
    /// Address of a [`Timespec`] with the longest time to wait, or zero.
    pub limit: u64,
}

/// File offset at which liburing maps the submission entries.
pub const SUBMISSIONS_AT: u64 = 0x1000_0000;

/// `IORING_SETUP_IOPOLL`: the application polls for completions.
pub const SETUP_IOPOLL: u32 = 1 << 0;
/// `IORING_SETUP_CQSIZE`, since Linux 5.5: the caller chooses the size of the completion queue.
pub const SETUP_CQSIZE: u32 = 1 << 3;

/// `IORING_FEAT_SINGLE_MMAP`: both queues lie in one mapping.
pub const FEAT_SINGLE_MMAP: u32 = 1 << 0;
/// `IORING_FEAT_NODROP`: completions that exceed the queue are kept until there is room.
pub const FEAT_NODROP: u32 = 1 << 1;
/// `IORING_FEAT_EXT_ARG`, since Linux 5.11: `io_uring_enter` accepts a timeout.
pub const FEAT_EXT_ARG: u32 = 1 << 8;

/// `IORING_ENTER_GETEVENTS`: wait for completions.
pub const ENTER_GETEVENTS: u32 = 1 << 0;
/// `IORING_ENTER_EXT_ARG`: the argument is a [`WaitArgument`].
pub const ENTER_EXT_ARG: u32 = 1 << 3;

/// `IORING_SQ_CQ_OVERFLOW`: some completions wait for room in the queue.
pub const SQ_CQ_OVERFLOW: u32 = 1 << 1;
/// `IOSQE_IO_LINK`: the next operation starts after this operation has succeeded.
pub const SQE_LINK: u8 = 1 << 2;
/// `IORING_FSYNC_DATASYNC`.
pub const FSYNC_DATASYNC: u32 = 1;

/// `IORING_REGISTER_BUFFERS`.
pub const REGISTER_BUFFERS: u32 = 0;
/// `IORING_UNREGISTER_BUFFERS`.
pub const UNREGISTER_BUFFERS: u32 = 1;
/// `IORING_REGISTER_PROBE`, since Linux 5.6.
pub const REGISTER_PROBE: u32 = 8;
/// `IO_URING_OP_SUPPORTED`.
pub const OP_SUPPORTED: u16 = 1;

/// `struct io_uring_probe` with room for all possible operation codes.
#[repr(C)]
#[derive(Clone, Copy, Debug)]
pub struct SupportedOps {
    /// The highest supported operation code.
    pub last_op: u8,
    /// Number of valid entries in `ops`.
    pub ops_len: u8,
    /// Reserved.
    pub reserved: [u16; 7],
    /// `struct io_uring_probe_op`.
    pub ops: [ProbeOp; 256],
}

/// `struct io_uring_probe_op`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub struct ProbeOp {
    pub op: u8,
    /// Reserved.
    pub reserved: u8,
    /// [`OP_SUPPORTED`] or zero.
    pub flags: u16,
    /// Reserved.
    pub reserved_too: u32,
}

/// The `IORING_OP_*` codes that glommio submits or probes for.
pub mod op {
    #![allow(missing_docs, reason = "the names are the header's")]
    pub const NOP: u8 = 0;
    pub const READV: u8 = 1;
    pub const WRITEV: u8 = 2;
    pub const FSYNC: u8 = 3;
    pub const READ_FIXED: u8 = 4;
    pub const WRITE_FIXED: u8 = 5;
    pub const POLL_ADD: u8 = 6;
    pub const POLL_REMOVE: u8 = 7;
    pub const SENDMSG: u8 = 9;
    pub const RECVMSG: u8 = 10;
    pub const TIMEOUT: u8 = 11;
    pub const TIMEOUT_REMOVE: u8 = 12;
    pub const ACCEPT: u8 = 13;
    pub const ASYNC_CANCEL: u8 = 14;
    pub const LINK_TIMEOUT: u8 = 15;
    pub const CONNECT: u8 = 16;
    pub const FALLOCATE: u8 = 17;
    pub const OPENAT: u8 = 18;
    pub const CLOSE: u8 = 19;
    pub const STATX: u8 = 21;
    pub const READ: u8 = 22;
    pub const WRITE: u8 = 23;
    pub const SEND: u8 = 26;
    pub const RECV: u8 = 27;

    pub const ALL: [u8; 24] = [
        NOP,
        READV,
        WRITEV,
        FSYNC,
        READ_FIXED,
        WRITE_FIXED,
        POLL_ADD,
        POLL_REMOVE,
        SENDMSG,
        RECVMSG,
        TIMEOUT,
        TIMEOUT_REMOVE,
        ACCEPT,
        ASYNC_CANCEL,
        LINK_TIMEOUT,
        CONNECT,
        FALLOCATE,
        OPENAT,
        CLOSE,
        STATX,
        READ,
        WRITE,
        SEND,
        RECV,
    ];
}
