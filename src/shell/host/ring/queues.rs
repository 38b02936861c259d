//! The shared memory of an emulated ring: the submission and completion queues that liburing maps.
#![allow(unsafe_code, reason = "memory shared with C code; each block argues its safety")]

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{MemfdFlags, ftruncate, memfd_create};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};

use super::abi::{Completion, Offsets, SQ_CQ_OVERFLOW, SUBMISSIONS_AT, SetupParams, Submission};
use super::calls::Operation;

/// Byte offsets of the queues' fields. Heads and tails, which change often, are on separate cache lines.
const SQ_HEAD: u32 = 0;
const SQ_TAIL: u32 = 64;
const SQ_MASK: u32 = 128;
const SQ_ENTRIES: u32 = 132;
const SQ_FLAGS: u32 = 136;
const SQ_DROPPED: u32 = 140;
const CQ_HEAD: u32 = 192;
const CQ_TAIL: u32 = 256;
const CQ_MASK: u32 = 320;
const CQ_ENTRIES: u32 = 324;
const CQ_OVERFLOW: u32 = 328;
const CQ_FLAGS: u32 = 332;
const COMPLETIONS: u32 = 384;

/// Two mappings of one memfd: the queues, and the submission entries.
#[derive(Debug)]
struct Memory {
    words: NonNull<u8>,
    words_bytes: usize,
    submissions: NonNull<Submission>,
    submissions_bytes: usize,
}

impl Memory {
    fn map(file: &OwnedFd, words_bytes: usize, submissions_bytes: usize) -> io::Result<Self> {
        let map = |bytes, at| {
            // SAFETY: a new mapping at an address that the kernel chooses. No other code truncates the file.
            unsafe { mmap(std::ptr::null_mut(), bytes, ProtFlags::READ | ProtFlags::WRITE, MapFlags::SHARED, file, at) }
        };
        let words = NonNull::new(map(words_bytes, 0)?.cast::<u8>()).ok_or(io::ErrorKind::OutOfMemory)?;
        let submissions = match map(submissions_bytes, SUBMISSIONS_AT) {
            Ok(address) => NonNull::new(address.cast()).ok_or(io::ErrorKind::OutOfMemory)?,
            Err(error) => {
                // SAFETY: mapped above and not used yet.
                let _ = unsafe { munmap(words.as_ptr().cast(), words_bytes) };
                return Err(error.into());
            }
        };
        Ok(Self { words, words_bytes, submissions, submissions_bytes })
    }

    fn word(&self, at: u32) -> &AtomicU32 {
        assert!(at as usize + size_of::<u32>() <= self.words_bytes && at.is_multiple_of(4));
        // SAFETY: aligned and inside the mapping. liburing accesses the same words atomically on the executor thread.
        unsafe { AtomicU32::from_ptr(self.words.as_ptr().add(at as usize).cast()) }
    }

    /// Tail of the completion queue: the number of completions that were ever posted, modulo 2³².
    fn tail(&self) -> &AtomicU32 {
        self.word(CQ_TAIL)
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: `map` created both mappings with these lengths, and no references to them remain.
        unsafe {
            let _ = munmap(self.words.as_ptr().cast(), self.words_bytes);
            let _ = munmap(self.submissions.as_ptr().cast(), self.submissions_bytes);
        }
    }
}

/// The kernel's side of the two queues of a ring.
#[derive(Debug)]
pub struct Queues {
    memory: Memory,
    sq_entries: u32,
    cq_entries: u32,
    /// Completions that wait for room in the queue, oldest first.
    waiting: VecDeque<Completion>,
}

impl Queues {
    /// Allocates the memory of a ring. liburing maps the returned file.
    ///
    /// # Errors
    /// The system has no memory or the process no free file descriptor.
    pub fn create(sq_entries: u32, cq_entries: u32) -> io::Result<(OwnedFd, Self)> {
        assert!(sq_entries.is_power_of_two() && cq_entries.is_power_of_two());
        // Linux 6.3 and later can be configured to require this flag. Earlier versions reject the flag.
        let file = memfd_create("ring", MemfdFlags::CLOEXEC | MemfdFlags::NOEXEC_SEAL)
            .or_else(|_| memfd_create("ring", MemfdFlags::CLOEXEC))?;
        let submissions_bytes = sq_entries as usize * size_of::<Submission>();
        ftruncate(&file, SUBMISSIONS_AT + submissions_bytes as u64)?;
        let words_bytes = index_at(cq_entries) as usize + sq_entries as usize * size_of::<u32>();
        let memory = Memory::map(&file, words_bytes, submissions_bytes)?;
        for (at, value) in
            [(SQ_MASK, sq_entries - 1), (SQ_ENTRIES, sq_entries), (CQ_MASK, cq_entries - 1), (CQ_ENTRIES, cq_entries)]
        {
            memory.word(at).store(value, Ordering::Relaxed);
        }
        Ok((file, Self { memory, sq_entries, cq_entries, waiting: VecDeque::new() }))
    }

    /// Fills in the sizes and offsets that liburing needs.
    pub fn describe(&self, params: &mut SetupParams) {
        (params.sq_entries, params.cq_entries) = (self.sq_entries, self.cq_entries);
        let index = index_at(self.cq_entries);
        params.sq_offsets = Offsets {
            head: SQ_HEAD,
            tail: SQ_TAIL,
            mask: SQ_MASK,
            entries: SQ_ENTRIES,
            others: [SQ_FLAGS, SQ_DROPPED, index],
            reserved: [0; 3],
        };
        params.cq_offsets = Offsets {
            head: CQ_HEAD,
            tail: CQ_TAIL,
            mask: CQ_MASK,
            entries: CQ_ENTRIES,
            others: [CQ_OVERFLOW, COMPLETIONS, CQ_FLAGS],
            reserved: [0; 3],
        };
    }

    /// Takes the next submission.
    pub fn take(&mut self) -> Option<Operation> {
        let head = self.memory.word(SQ_HEAD);
        let at = head.load(Ordering::Relaxed);
        if at == self.memory.word(SQ_TAIL).load(Ordering::Acquire) {
            return None;
        }
        let index = index_at(self.cq_entries) + (at & (self.sq_entries - 1)) * size_of::<u32>() as u32;
        let slot = self.memory.word(index).load(Ordering::Relaxed) & (self.sq_entries - 1);
        // SAFETY: `slot` is below the number of mapped entries, and liburing has written the entry on this thread before
        // it advanced the tail.
        let submission = unsafe { self.memory.submissions.as_ptr().add(slot as usize).read() };
        head.store(at.wrapping_add(1), Ordering::Release);
        // SAFETY: glommio keeps the buffers valid until the completion, as the kernel requires.
        Some(unsafe { Operation::new(submission) })
    }

    /// Number of completions that liburing has not taken yet.
    pub fn ready(&self) -> u32 {
        let head = self.memory.word(CQ_HEAD).load(Ordering::Relaxed);
        self.memory.tail().load(Ordering::Acquire).wrapping_sub(head)
    }

    /// Posts a completion, or keeps it for [`Self::refill`] if the queue is full.
    pub fn post(&mut self, completion: Completion) {
        if self.waiting.is_empty() && self.ready() < self.cq_entries {
            let at = self.memory.tail().load(Ordering::Relaxed);
            let slot = at & (self.cq_entries - 1);
            // SAFETY: `slot` is below the number of completion entries mapped at `COMPLETIONS`, and readers don't access
            // the entry until the tail has advanced past it.
            unsafe {
                let first = self.memory.words.as_ptr().add(COMPLETIONS as usize).cast::<Completion>();
                first.add(slot as usize).write(completion);
            }
            self.memory.tail().store(at.wrapping_add(1), Ordering::Release);
        } else {
            self.waiting.push_back(completion);
            self.memory.word(SQ_FLAGS).fetch_or(SQ_CQ_OVERFLOW, Ordering::Relaxed);
        }
    }

    /// Posts completions that waited for room.
    pub fn refill(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        self.memory.word(SQ_FLAGS).fetch_and(!SQ_CQ_OVERFLOW, Ordering::Relaxed);
        for completion in std::mem::take(&mut self.waiting) {
            self.post(completion);
        }
    }
}

/// Offset of the submission queue's index array, which follows the completion entries.
const fn index_at(cq_entries: u32) -> u32 {
    COMPLETIONS + cq_entries * size_of::<Completion>() as u32
}
