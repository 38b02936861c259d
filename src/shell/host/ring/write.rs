//! The write of the log. It doesn't use glommio, which would copy the bytes, and would start the write only after all ready tasks.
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
use super::calls::Operation;
use super::seam::with_rings;

/// Writes all of `pages` with io_uring, or on a thread of [`super::workers`]. Only one write may be in progress.
///
/// # Errors
/// The error of the system call. A part of the pages may have been written.
pub async fn write(file: &FsFile, pages: &Arc<PageBuffer>, offset: u64) -> io::Result<()> {
    // If this future is dropped, the operation still needs both.
    let kept = ManuallyDrop::new((file.clone(), Arc::clone(pages)));

    let mut done = 0;
    let result = loop {
        let rest = &pages[done..];
        if rest.is_empty() {
            break Ok(());
        }

        let submission = Submission {
            opcode: op::WRITE,
            fd: file.as_fd().as_raw_fd(),
            address: rest.as_ptr().expose_provenance() as u64,
            length: u32::try_from(rest.len()).expect("a write is shorter than a segment"),
            offset: offset + done as u64,
            ..Submission::default()
        };
        // SAFETY: `kept` keeps the bytes valid and unchanged until the operation has completed.
        match perform(unsafe { Operation::new(submission) }).await {
            Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => done += written,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break Err(error),
        }
    };

    drop(ManuallyDrop::into_inner(kept));
    result
}

async fn perform(operation: Operation) -> io::Result<usize> {
    with_rings(|rings| rings.start_write(&operation)).map_err(io::Error::from_raw_os_error)?;

    // An error would let the caller free the pages while the kernel still reads them.
    let poll = |context: &mut Context<'_>| with_rings(|rings| Ok(rings.poll_write(context)));
    let result = poll_fn(|context| poll(context).expect("the rings outlive the tasks of their thread")).await;
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}
