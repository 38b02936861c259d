//! Compares the emulated ring with the kernel's: the same random operations must have the same results, with both
//! implementations of disk operations.
//!
//! To make the results independent of timing, at most one operation waits for the data of each socket, and operations
//! that complete on their own are awaited.
#![allow(unsafe_code, reason = "a ring is memory; each block argues its safety")]

use std::collections::BTreeMap;
use std::ffi::{CString, OsStr};
use std::io::{Read as _, Write as _};
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use crate::config::RingKind;
use crate::shell::host::clock;
use proptest::prelude::*;
use rustix::fs::{FileType, Mode};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::abi::{Completion, ENTER_GETEVENTS, SQE_LINK, SUBMISSIONS_AT, SetupParams, Submission, Timespec, op};
use super::calls::{DurableWrite, OpId, Operation};
use super::disk::DiskBackend;
use super::epoll::Rings;
use super::workers::THREADS_MAX;

/// The implementation of the system calls.
enum System {
    Kernel,
    Process(Box<Rings>),
}

impl System {
    fn setup(&mut self, entries: u32, params: &mut SetupParams) -> Option<OwnedFd> {
        match self {
            Self::Process(rings) => Some(rings.setup(entries, params).expect("a ring")),
            Self::Kernel => {
                // SAFETY: `params` is valid and writable, and the descriptor is new.
                unsafe {
                    let fd = libc::syscall(libc::SYS_io_uring_setup, entries, std::ptr::from_mut(params));
                    (fd >= 0).then(|| OwnedFd::from_raw_fd(fd.try_into().expect("a descriptor")))
                }
            }
        }
    }

    /// Returns the result or `-errno`. Repeats interrupted calls, because threads of the kernel can interrupt a wait.
    fn enter(&mut self, ring: RawFd, submitted: u32, wanted: u32) -> i64 {
        loop {
            let result = match self {
                Self::Process(rings) => rings.enter(ring, submitted, wanted, ENTER_GETEVENTS, None).map(i64::from),
                Self::Kernel => {
                    let (number, flags) = (libc::SYS_io_uring_enter, ENTER_GETEVENTS);
                    // SAFETY: `RingTest` keeps the buffers of all submissions until the ring is closed.
                    match unsafe { libc::syscall(number, ring, submitted, wanted, flags, 0usize, 0usize) } {
                        -1 => Err(std::io::Error::last_os_error().raw_os_error().expect("an error of the system")),
                        taken => Ok(taken),
                    }
                }
            };
            match result {
                Err(libc::EINTR) => {}
                result => return result.unwrap_or_else(|errno| -i64::from(errno)),
            }
        }
    }
}

/// A ring as liburing sees it.
struct MappedRing {
    system: System,
    fd: OwnedFd,
    params: SetupParams,
    words: *mut u8,
    words_bytes: usize,
    submissions: *mut Submission,
}

impl MappedRing {
    const ENTRIES: u32 = 8;

    /// Returns `None` if the kernel doesn't permit io_uring.
    fn open(mut system: System) -> Option<Self> {
        let mut params = SetupParams::default();
        let fd = system.setup(Self::ENTRIES, &mut params)?;
        let words_bytes = (params.sq_offsets.others[2] + params.sq_entries * 4)
            .max(params.cq_offsets.others[1] + params.cq_entries * 16) as usize;
        let map = |bytes, at| {
            // SAFETY: a new mapping of the ring, at an address that the kernel chooses.
            unsafe { mmap(std::ptr::null_mut(), bytes, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, &fd, at) }
                .expect("the ring can be mapped")
        };
        let (words, submissions) = (map(words_bytes, 0).cast(), map(Self::submissions_bytes(), SUBMISSIONS_AT).cast());
        Some(Self { system, fd, params, words, words_bytes, submissions })
    }

    const fn submissions_bytes() -> usize {
        Self::ENTRIES as usize * size_of::<Submission>()
    }

    fn word(&self, at: u32) -> *mut u32 {
        // SAFETY: the offsets come from the kernel or the code under test, and are inside the mapping.
        unsafe { self.words.add(at as usize).cast() }
    }

    /// Submits a chain of operations.
    fn submit(&mut self, chain: &[Submission]) {
        let tail = self.word(self.params.sq_offsets.tail);
        for submission in chain {
            // SAFETY: only this thread fills the queue, which is empty before each chain and longer than any chain.
            unsafe {
                let slot = *tail % Self::ENTRIES;
                self.submissions.add(slot as usize).write(*submission);
                *self.word(self.params.sq_offsets.others[2] + slot * 4) = slot;
                *tail = (*tail).wrapping_add(1);
            }
        }
        let count = u32::try_from(chain.len()).expect("a short chain");
        assert_eq!(self.system.enter(self.fd.as_raw_fd(), count, 0), i64::from(count));
    }

    /// Waits for `wanted` completions, and returns all available ones.
    fn reap(&mut self, wanted: u32) -> Vec<Completion> {
        assert_eq!(self.system.enter(self.fd.as_raw_fd(), 0, wanted), 0);
        let (head, tail) = (self.word(self.params.cq_offsets.head), self.word(self.params.cq_offsets.tail));
        let mut found = Vec::new();
        // SAFETY: completions are between head and tail, and only this thread takes them. The other side may advance
        // the tail in the meantime, so it is read each time.
        unsafe {
            while *head != tail.read_volatile() {
                let slot = *head % self.params.cq_entries;
                found.push(*self.word(self.params.cq_offsets.others[1] + slot * 16).cast::<Completion>());
                *head = (*head).wrapping_add(1);
            }
        }
        found
    }
}

impl Drop for MappedRing {
    fn drop(&mut self) {
        // SAFETY: mapped by `open` with these lengths.
        unsafe {
            let _ = munmap(self.words.cast(), self.words_bytes);
            let _ = munmap(self.submissions.cast(), Self::submissions_bytes());
        }
    }
}

/// An action of the test. Numbers select a socket or an earlier operation.
#[derive(Clone, Copy, Debug)]
enum RingAction {
    /// The peer writes this number of bytes.
    Arrive {
        socket: usize,
        bytes: usize,
    },
    /// The peer closes its socket.
    Leave {
        socket: usize,
    },
    Receive {
        socket: usize,
        bytes: usize,
    },
    Read {
        socket: usize,
        bytes: usize,
    },
    Poll {
        socket: usize,
        events: i16,
    },
    Send {
        socket: usize,
        bytes: usize,
    },
    Cancel {
        earlier: usize,
        manner: u8,
    },
    Timeout {
        milliseconds: u8,
        count: u8,
    },
    /// A poll with a time limit.
    Limited {
        socket: usize,
    },
    /// An operation, and another one that starts after its success.
    Linked {
        fails: bool,
    },
    File {
        operation: u8,
    },
    Unknown,
}

const SOCKETS: usize = 3;

fn action() -> impl Strategy<Value = RingAction> {
    let (socket, bytes) = (0..SOCKETS, 1..64usize);
    prop_oneof![
        4 => (socket.clone(), bytes.clone()).prop_map(|(socket, bytes)| RingAction::Arrive { socket, bytes }),
        1 => socket.clone().prop_map(|socket| RingAction::Leave { socket }),
        3 => (socket.clone(), bytes.clone()).prop_map(|(socket, bytes)| RingAction::Receive { socket, bytes }),
        1 => (socket.clone(), bytes.clone()).prop_map(|(socket, bytes)| RingAction::Read { socket, bytes }),
        4 => (socket.clone(), prop_oneof![Just(libc::POLLIN), Just(libc::POLLOUT), Just(libc::POLLIN | libc::POLLOUT)])
            .prop_map(|(socket, events)| RingAction::Poll { socket, events }),
        2 => (socket.clone(), bytes).prop_map(|(socket, bytes)| RingAction::Send { socket, bytes }),
        3 => (0..30usize, 0..3u8).prop_map(|(earlier, manner)| RingAction::Cancel { earlier, manner }),
        1 => (0..3u8, 0..3u8).prop_map(|(milliseconds, count)| RingAction::Timeout { milliseconds, count }),
        1 => socket.prop_map(|socket| RingAction::Limited { socket }),
        1 => any::<bool>().prop_map(|fails| RingAction::Linked { fails }),
        2 => (0..8u8).prop_map(|operation| RingAction::File { operation }),
        1 => Just(RingAction::Unknown),
    ]
}

/// A ring, and everything that its operations use.
struct RingTest {
    ring: MappedRing,
    near: Vec<UnixStream>,
    far: Vec<Option<UnixStream>>,
    file: std::fs::File,
    /// Buffers and timeouts of all operations.
    #[expect(clippy::vec_box, reason = "their addresses are known to the ring")]
    buffers: Vec<Box<[u8; 256]>>,
    results: BTreeMap<u64, i32>,
    submitted: u64,
    /// The operation that waits for data of each socket.
    waiting: [Option<u64>; SOCKETS],
}

impl RingTest {
    fn new(ring: MappedRing) -> Self {
        let pairs = (0..SOCKETS).map(|_| UnixStream::pair().expect("sockets"));
        let (near, far): (Vec<_>, Vec<_>) = pairs.map(|(near, far)| (near, Some(far))).unzip();
        let mut file = tempfile::tempfile().expect("a file");
        file.write_all(&[7; 100]).expect("written");
        let (buffers, results) = (Vec::new(), BTreeMap::new());
        Self { ring, near, far, file, buffers, results, submitted: 0, waiting: [None; SOCKETS] }
    }

    /// Copies `bytes` to a new buffer, and returns the address of the buffer.
    fn keep(&mut self, bytes: &[u8]) -> u64 {
        let mut room = Box::new([0; 256]);
        room[..bytes.len()].copy_from_slice(bytes);
        self.buffers.push(room);
        self.buffers[self.buffers.len() - 1].as_ptr() as u64
    }

    fn time(&mut self, milliseconds: u64) -> u64 {
        let time = Timespec { seconds: 0, nanoseconds: (milliseconds * 1_000_000).cast_signed() };
        let parts = [time.seconds.to_ne_bytes(), time.nanoseconds.to_ne_bytes()].concat();
        self.keep(&parts)
    }

    /// Submits operations with new values of `user_data`. Returns that of the first one.
    fn submit(&mut self, mut chain: Vec<Submission>) -> u64 {
        let first = self.submitted + 1;
        for submission in &mut chain {
            self.submitted += 1;
            submission.user_data = self.submitted;
        }
        self.ring.submit(&chain);
        self.take(0);
        first
    }

    fn take(&mut self, wanted: u32) {
        for completion in self.ring.reap(wanted) {
            assert_eq!(self.results.insert(completion.user_data, completion.result), None, "completed twice");
            for waiting in &mut self.waiting {
                waiting.take_if(|id| *id == completion.user_data);
            }
        }
    }

    fn wait_for(&mut self, id: u64) {
        while !self.results.contains_key(&id) {
            self.take(1);
        }
    }

    fn action(&mut self, action: RingAction) {
        let of = |opcode, fd, address, length: usize| Submission {
            opcode,
            fd,
            address,
            length: length.try_into().expect("a small buffer"),
            ..Submission::default()
        };
        match action {
            RingAction::Arrive { socket, bytes } => {
                if let Some(far) = &mut self.far[socket] {
                    far.write_all(&vec![3; bytes]).expect("room for a few bytes");
                }
                self.take(0);
            }
            RingAction::Leave { socket } => {
                self.far[socket] = None;
                self.take(0);
            }
            RingAction::Receive { socket, bytes } | RingAction::Read { socket, bytes }
                if self.waiting[socket].is_none() =>
            {
                let opcode = if matches!(action, RingAction::Read { .. }) { op::READ } else { op::RECV };
                let address = self.keep(&[]);
                self.waits(socket, vec![of(opcode, self.near[socket].as_raw_fd(), address, bytes)]);
            }
            RingAction::Poll { socket, events } if self.waiting[socket].is_none() => {
                let op_flags = events.cast_unsigned().into();
                let poll = Submission { op_flags, ..of(op::POLL_ADD, self.near[socket].as_raw_fd(), 0, 0) };
                self.waits(socket, vec![poll]);
            }
            RingAction::Limited { socket } if self.waiting[socket].is_none() => {
                let (op_flags, flags) = (libc::POLLIN.cast_unsigned().into(), SQE_LINK);
                let poll = Submission { op_flags, flags, ..of(op::POLL_ADD, self.near[socket].as_raw_fd(), 0, 0) };
                let limit = of(op::LINK_TIMEOUT, -1, self.time(1), 1);
                let id = self.submit(vec![poll, limit]);
                self.wait_for(id);
                self.wait_for(id + 1);
                // If the time limit expires while the poll completes, the kernel returns `ENOENT` instead of `ECANCELED`.
                if self.results[&id] >= 0 {
                    self.results.insert(id + 1, -libc::ECANCELED);
                }
            }
            RingAction::Receive { .. }
            | RingAction::Read { .. }
            | RingAction::Poll { .. }
            | RingAction::Limited { .. } => {}
            RingAction::Send { socket, bytes } => {
                let address = self.keep(&[5; 64]);
                let id = self.submit(vec![of(op::SEND, self.near[socket].as_raw_fd(), address, bytes)]);
                self.wait_for(id);
            }
            RingAction::Cancel { earlier, manner } => {
                let opcode = [op::ASYNC_CANCEL, op::ASYNC_CANCEL, op::POLL_REMOVE][usize::from(manner)];
                let id = self.submit(vec![of(opcode, -1, earlier as u64 + 1, 0)]);
                self.wait_for(id);
            }
            RingAction::Timeout { milliseconds, count } => {
                let time = self.time(u64::from(milliseconds) + if count > 0 { 600_000 } else { 0 });
                let timeout = Submission { offset: count.into(), ..of(op::TIMEOUT, -1, time, 1) };
                let id = self.submit(vec![timeout]);
                if count == 0 {
                    return self.wait_for(id);
                }
                for _ in 0..count {
                    self.submit(vec![of(op::NOP, -1, 0, 0)]);
                }
                self.wait_for(id);
            }
            RingAction::Linked { fails } => {
                let fd = if fails { -1 } else { self.file.as_raw_fd() };
                let first = Submission { flags: SQE_LINK, ..of(op::FSYNC, fd, 0, 0) };
                let id = self.submit(vec![first, of(op::NOP, -1, 0, 0)]);
                self.wait_for(id);
                self.wait_for(id + 1);
            }
            RingAction::File { operation } => {
                let (fd, address) = (self.file.as_raw_fd(), self.keep(b"/nowhere/at/all\0"));
                let operation = match operation {
                    0 => Submission { op_flags: 1, ..of(op::FSYNC, fd, 0, 0) },
                    1 => Submission { offset: 90, ..of(op::READ, fd, address, 50) },
                    2 => Submission { offset: 95, ..of(op::WRITE, fd, address, 10) },
                    3 => Submission { address: 4096, ..of(op::FALLOCATE, fd, 0, 0) },
                    4 => of(op::OPENAT, libc::AT_FDCWD, address, 0),
                    5 => of(op::CLOSE, 1_000_000, 0, 0),
                    6 => of(op::RECV, fd, address, 10),
                    _ => Submission { op_flags: libc::POLLIN.cast_unsigned().into(), ..of(op::POLL_ADD, fd, 0, 0) },
                };
                let id = self.submit(vec![operation]);
                self.wait_for(id);
            }
            RingAction::Unknown => {
                let id = self.submit(vec![of(200, -1, 0, 0)]);
                self.wait_for(id);
            }
        }
    }

    fn waits(&mut self, socket: usize, chain: Vec<Submission>) {
        // Set before submitting, because the operation may complete immediately.
        self.waiting[socket] = Some(self.submitted + 1);
        self.submit(chain);
    }

    /// Cancels the waiting operations. Returns the results of all operations, the sums of their buffers, and the data
    /// that the peers have received.
    fn end(mut self) -> (BTreeMap<u64, i32>, Vec<u64>, Vec<Vec<u8>>) {
        for id in self.waiting.into_iter().flatten() {
            self.action(RingAction::Cancel { earlier: usize::try_from(id).expect("few") - 1, manner: 0 });
            self.wait_for(id);
        }
        assert_eq!(self.results.len() as u64, self.submitted, "each operation has one completion");
        let read = self.buffers.iter().map(|room| room.iter().map(|&byte| u64::from(byte)).sum()).collect();
        drop(self.near);
        let got = self.far.into_iter().flatten().map(|mut far| {
            let mut bytes = Vec::new();
            // If the other side has closed its socket with unread data, this returns an error. The data received before counts.
            let _ = far.read_to_end(&mut bytes);
            bytes
        });
        (self.results, read, got.collect())
    }
}

fn in_process(kind: RingKind) -> MappedRing {
    MappedRing::open(System::Process(Box::new(Rings::new(kind).expect("an epoll")))).expect("a ring")
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn both_rings_return_the_same_results(actions in prop::collection::vec(action(), 1..30)) {
        let outcome = |ring| {
            let mut test = RingTest::new(ring);
            actions.iter().for_each(|action| test.action(*action));
            test.end()
        };
        // Without io_uring, as in a container, the other rings are compared with each other.
        let expected = outcome(MappedRing::open(System::Kernel).unwrap_or_else(|| in_process(RingKind::ALL[0])));
        for kind in RingKind::ALL {
            prop_assert_eq!(&outcome(in_process(kind)), &expected);
        }
    }
}

/// Completions that exceed the queue wait for room.
#[test]
fn completions_beyond_the_queue_are_kept() {
    let mut ring = in_process(RingKind::Epoll);
    let total = ring.params.cq_entries * 3;
    for id in 0..total {
        ring.submit(&[Submission { opcode: op::NOP, user_data: id.into(), ..Submission::default() }]);
    }
    let mut found = Vec::new();
    while found.len() < total as usize {
        found.extend(ring.reap(1).into_iter().map(|completion| completion.user_data));
    }
    assert_eq!(found, (0..u64::from(total)).collect::<Vec<_>>());
}

fn operation(submission: Submission) -> Operation {
    // SAFETY: the tests keep their buffers until they have all results.
    unsafe { Operation::new(submission) }
}

fn write_of(bytes: &[u8], fd: RawFd) -> DurableWrite {
    let (address, length) = (bytes.as_ptr() as u64, bytes.len() as u32);
    DurableWrite::new(operation(Submission { opcode: op::WRITE, fd, address, length, ..Submission::default() }))
}

fn next_result(disk: &mut DiskBackend) -> (OpId, i32) {
    let begun = clock::monotonic();
    loop {
        if let Some(result) = disk.result() {
            return result;
        }
        assert!(begun.elapsed() < Duration::from_secs(60), "no operation has ended");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn a_write_and_its_sync_have_one_result() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let read_only = std::fs::File::open(file.path()).unwrap();
    // This device accepts writes, but no syncs.
    let null = std::fs::File::options().write(true).open("/dev/null").unwrap();
    for kind in RingKind::ALL {
        let mut disk = DiskBackend::new(kind).unwrap();
        for (fd, result) in
            [(file.as_raw_fd(), 0), (read_only.as_raw_fd(), -libc::EBADF), (null.as_raw_fd(), -libc::EINVAL)]
        {
            disk.start_write(&write_of(b"bytes", fd)).unwrap();
            assert_eq!(next_result(&mut disk), (DurableWrite::ID, result), "{kind:?}");
        }
        assert_eq!((disk.result(), std::fs::read(file.path()).unwrap()), (None, b"bytes".to_vec()));
    }
}

/// Many reads of values must not delay the log, for which all writes wait.
#[test]
fn a_write_precedes_operations_that_wait_for_a_thread() {
    let dir = tempfile::tempdir().unwrap();
    let paths: Vec<CString> = (0..THREADS_MAX)
        .map(|number| CString::new(dir.path().join(number.to_string()).into_os_string().into_vec()).unwrap())
        .collect();
    let mut disk = DiskBackend::new(RingKind::Epoll).unwrap();
    // Opening a pipe blocks a thread until the other end is opened.
    for (id, path) in paths.iter().enumerate() {
        rustix::fs::mknodat(rustix::fs::CWD, path, FileType::Fifo, Mode::RWXU, 0).unwrap();
        let (fd, address) = (libc::AT_FDCWD, path.as_ptr() as u64);
        disk.start(id, &operation(Submission { opcode: op::OPENAT, fd, address, ..Submission::default() })).unwrap();
    }

    let file = tempfile::tempfile().unwrap();
    let allocate = Submission { opcode: op::FALLOCATE, fd: file.as_raw_fd(), address: 4096, ..Submission::default() };
    disk.start(100, &operation(allocate)).unwrap();
    disk.start_write(&write_of(b"bytes", file.as_raw_fd())).unwrap();

    let open = |path: &CString| std::fs::File::options().write(true).open(OsStr::from_bytes(path.as_bytes())).unwrap();
    drop(open(&paths[0]));
    assert_eq!([(); 3].map(|()| next_result(&mut disk).0), [0, DurableWrite::ID, 100]);
    paths[1..].iter().for_each(|path| drop(open(path)));
}

/// While glommio runs tasks, it only reads the tail in memory, and doesn't enter the ring.
#[test]
fn a_timeout_is_posted_without_entering_the_ring() {
    let mut ring = in_process(RingKind::Epoll);
    for round in 0..50 {
        let time = Timespec { seconds: 0, nanoseconds: 500_000 };
        let address = &raw const time as u64;
        let begun = clock::monotonic();
        ring.submit(&[Submission { opcode: op::TIMEOUT, address, length: 1, user_data: 9, ..Submission::default() }]);
        let (head, tail) = (ring.word(ring.params.cq_offsets.head), ring.word(ring.params.cq_offsets.tail));
        // SAFETY: both are in the mapping.
        while unsafe { *head == tail.read_volatile() } {
            assert!(begun.elapsed() < Duration::from_secs(60), "never posted, round {round}");
            let System::Process(rings) = &mut ring.system else { unreachable!("the ring is emulated") };
            rings.expire_now();
        }
        assert!(begun.elapsed() >= Duration::from_micros(500), "too early");
        assert_eq!(ring.reap(0), [Completion { user_data: 9, result: -libc::ETIME, flags: 0 }]);
    }
}
