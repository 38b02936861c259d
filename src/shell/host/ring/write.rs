//! The write of the log with its sync. It doesn't use glommio, which would copy the bytes, and would start the write only after all
//! ready tasks.
#![allow(unsafe_code, reason = "an operation names its buffer by address")]

use std::future::poll_fn;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsFd, AsRawFd as _};
use std::sync::Arc;
use std::task::Context;

use ringd_storage::io::fs::FsFile;
use ringd_storage::io::pages::PageBuffer;

use super::abi::{Submission, op};
use super::calls::{DurableWrite, Operation};
use super::seam::with_rings;

/// Writes all of `pages` and calls `fdatasync`, with io_uring or on a thread of [`super::workers`]. Only one write may be in
/// progress.
///
/// Returns `None` if the work wasn't completed although the disk has reported no error, for example because the kernel couldn't
/// create a thread. The caller then repeats the write and the sync in another way.
pub async fn write_and_sync(file: &FsFile, pages: &Arc<PageBuffer>, offset: u64) -> Option<io::Result<()>> {
    // If this future is dropped, the operation still needs both.
    let kept = ManuallyDrop::new((file.clone(), Arc::clone(pages)));

    let submission = Submission {
        opcode: op::WRITE,
        fd: file.as_fd().as_raw_fd(),
        address: pages.as_ptr().expose_provenance() as u64,
        length: u32::try_from(pages.len()).expect("a write is shorter than a segment"),
        offset,
        ..Submission::default()
    };
    // SAFETY: `kept` keeps the bytes valid and unchanged until the operation has completed.
    let result = perform(DurableWrite::new(unsafe { Operation::new(submission) })).await;

    drop(ManuallyDrop::into_inner(kept));
    outcome(result?)
}

async fn perform(write: DurableWrite) -> Option<i32> {
    with_rings(|rings| rings.start_write(&write)).ok()?;

    // An error would let the caller free the pages while the kernel still reads them.
    let poll = |context: &mut Context<'_>| with_rings(|rings| Ok(rings.poll_write(context)));
    Some(poll_fn(|context| poll(context).expect("the rings outlive the tasks of their thread")).await)
}

/// Interprets a [`DurableWrite::result`].
fn outcome(result: i32) -> Option<io::Result<()>> {
    match -result {
        0 => Some(Ok(())),
        libc::ECANCELED | libc::EAGAIN | libc::EINTR => None,
        errno => Some(Err(io::Error::from_raw_os_error(errno))),
    }
}

#[cfg(test)]
mod tests {
    use libc::{EAGAIN, ECANCELED, EINTR, EIO, ENOSPC};

    use super::*;

    #[test]
    fn only_a_whole_write_with_its_sync_succeeds_and_only_errors_of_the_disk_fail() {
        let submission = Submission { opcode: op::WRITE, length: 8192, ..Submission::default() };
        // SAFETY: the operation isn't started.
        let write = DurableWrite::new(unsafe { Operation::new(submission) });
        let error_of = |written, synced| {
            outcome(write.result(written, synced)).map(|result| result.err().and_then(|error| error.raw_os_error()))
        };

        assert_eq!(error_of(8192, 0), Some(None));
        for (written, synced, errno) in [(8192, -EIO, EIO), (4096, -EIO, EIO), (-ENOSPC, -ECANCELED, ENOSPC)] {
            assert_eq!(error_of(written, synced), Some(Some(errno)), "{written}, {synced}");
        }
        for written in [8192, 4096, 0, -ECANCELED, -EAGAIN, -EINTR] {
            assert_eq!(error_of(written, -ECANCELED), None, "{written}");
        }
        assert_eq!(error_of(4096, 0), None);
    }
}
