//! Performs the steps of [`SnapshotFiles`](crate::core::disk::snapshot_files::SnapshotFiles), which moves values to snapshot files and
//! closes the files that are no longer needed.

use std::rc::Rc;

use glommio::timer::Timer;
use ringd_storage::io::fs::FsFile;

use super::driver::LocalMember;
use super::snapshot::GIVE_BACK_PAUSE;
use crate::core::disk::log_manager::LogManager;
use crate::core::disk::snapshot_files::{OpenFile, Step};
use crate::metrics::LoopStep;
use crate::shell::host::clock;

/// Moves values between memory and snapshot files, and closes unused files.
pub async fn place(member: Rc<LocalMember>) {
    let values = &member.values;
    loop {
        let begun = clock::monotonic();
        let step = values.files.borrow_mut().step(&mut member.node.borrow_mut());
        match step {
            Step::Idle => values.place_wanted.wait().await,
            Step::Again => {
                member.metrics.step(LoopStep::Install, begun.elapsed());
                Timer::new(begun.elapsed()).await;
            }
            Step::Read(job) => {
                let result = glommio::executor().spawn_blocking(move || job.run()).await;
                if let Err(error) = values.files.borrow_mut().finish(result, &mut member.node.borrow_mut()) {
                    tracing::error!("{error}; the values stay in memory or in older files");
                }
            }
            Step::Close(number, file) => {
                values.rings.borrow_mut().remove(&number);
                close(&member, file).await;
            }
        }
    }
}

/// Closes a file. The space of a removed file is freed slowly, unless it is needed.
async fn close(member: &LocalMember, OpenFile { file, path, bytes, .. }: OpenFile<FsFile>) {
    let is_slow = member.disk.log.borrow().can_free_slowly(bytes);
    let freed = glommio::executor().spawn_blocking(move || {
        let freed = if is_slow { file.release_space(&mut || std::thread::sleep(GIVE_BACK_PAUSE)) } else { Ok(()) };
        drop(file);
        freed
    });
    if let Err(error) = freed.await {
        tracing::warn!("cannot free the space of {path} in small parts: {error}");
    }
    member.disk.change(LogManager::retry_allocation);
}
