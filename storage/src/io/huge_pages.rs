//! Huge pages: whether the heap gets them, and a few of them for writes that bypass the page cache.
//!
//! A disk reads a huge page as one piece. The small pages of the same bytes are hundreds of pieces, and make a slower request.

use std::io;
use std::ops::{Deref, DerefMut};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use memmap2::{Advice, MmapMut};

use super::sys::{self, HugePageMode};

/// The size on x86-64, and on ARM64 with pages of 4 KiB. Elsewhere, a [`HugePage`] consists of ordinary pages.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The mode that the parent or `MIMALLOC_ALLOW_THP=0` has chosen. The process never permits more.
static INITIAL_MODE: LazyLock<Option<HugePageMode>> = LazyLock::new(HugePageMode::current);
static IS_USED_FOR_HEAP: AtomicBool = AtomicBool::new(true);
/// Pages for the next buffers. A new page takes as long as the write of a batch.
static UNUSED: Mutex<Vec<MmapMut>> = Mutex::new(Vec::new());

/// Sets whether the kernel uses huge pages for the heap that the process touches from now on.
pub fn use_for_heap(is_on: bool) {
    IS_USED_FOR_HEAP.store(is_on, Ordering::Relaxed);
    permit(is_on);
}

/// A sandbox may forbid this call, which only costs memory or time.
fn permit(is_on: bool) {
    if let Some(initial) = *INITIAL_MODE {
        sys::set_huge_page_mode(if is_on { initial } else { HugePageMode::OFF });
    }
}

/// Returns the pages that no buffer has to the kernel.
pub fn release_unused() {
    let pages = std::mem::take(&mut *unused());
    drop(pages);
}

fn unused() -> MutexGuard<'static, Vec<MmapMut>> {
    UNUSED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// [`HUGE_PAGE_BYTES`] with any content. They are a huge page if the kernel has one.
#[derive(Debug)]
pub(super) struct HugePage {
    /// Twice as long as the page, so that it has an aligned part. The rest is never touched. `None` only while it is dropped.
    map: Option<MmapMut>,
}

impl HugePage {
    pub(super) fn new() -> io::Result<Self> {
        if let map @ Some(_) = unused().pop() {
            return Ok(Self { map });
        }

        let map = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
        // Fails if the kernel has no huge pages.
        let _ = map.advise(Advice::HugePage);
        let mut page = Self { map: Some(map) };

        // The first access decides about the size of the page. Linux has one switch for the whole process.
        permit(true);
        page[0] = 0;
        permit(IS_USED_FOR_HEAP.load(Ordering::Relaxed));
        Ok(page)
    }
}

fn padding(map: &[u8]) -> usize {
    map.as_ptr().addr().wrapping_neg() % HUGE_PAGE_BYTES
}

impl Deref for HugePage {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        let map = self.map.as_deref().expect("the page isn't dropped");
        &map[padding(map)..][..HUGE_PAGE_BYTES]
    }
}

impl DerefMut for HugePage {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        let map = self.map.as_deref_mut().expect("the page isn't dropped");
        let start = padding(map);
        &mut map[start..][..HUGE_PAGE_BYTES]
    }
}

impl Drop for HugePage {
    fn drop(&mut self) {
        unused().extend(self.map.take());
    }
}
