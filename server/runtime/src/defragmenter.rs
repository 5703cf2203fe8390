//! One pass that moves the core's data out of the half-empty pages of mimalloc.
//!
//! A page has blocks of one size, and returns to the system only when all are free. The values of all
//! partitions share pages. So when half of the partitions move away, every page stays, and its free half is
//! of no use to values of another size.
//!
//! The allocator fills one page before it takes the next. So the pass copies each block, and *keeps* the page
//! that gets the copy: it moves no block out of that page any more. In the end the kept pages are full, and
//! all others are empty. A heap that is dense already costs few copies, because the gap that one copy leaves
//! is filled by one of the next.

use dht::{Core, DefragmentCursor};
use rustc_hash::FxHashSet;
use store::defragment::{Block, Heap};

/// A larger block lies in a page of 4 MiB, all of which it can keep resident.
pub(crate) const MEDIUM_BLOCK_BYTES_MAX: usize = 80 << 10;
/// The largest block in each kind of page, and the size of that page. A larger block has a page of its own.
const PAGE_KINDS: [(usize, usize); 3] =
    [(10 << 10, 64 << 10), (MEDIUM_BLOCK_BYTES_MAX, 512 << 10), (512 << 10, 4 << 20)];
/// The bytes that one step copies, which takes less than a millisecond.
const STEP_BYTES: usize = 1 << 20;
/// A visit of a key takes about as long as a copy of this size.
const VISIT_BYTES: usize = 256;

/// A pass in progress.
#[derive(Debug, Default)]
pub(crate) struct Defragmenter {
    cursor: DefragmentCursor,
    pages: Pages,
}

#[derive(Debug, Default)]
struct Pages {
    kept: FxHashSet<Page>,
    step_bytes_left: usize,
}

/// The size of a page, and its address divided by that.
type Page = (usize, usize);

fn page_of(block: Block) -> Option<Page> {
    let (_, page_bytes) =
        PAGE_KINDS.into_iter().find(|(block_bytes_max, _)| block.bytes <= *block_bytes_max)?;
    Some((page_bytes, block.address / page_bytes))
}

impl Defragmenter {
    /// Does one step. Returns whether the pass is complete.
    pub(crate) fn step(&mut self, core: &mut dyn Core) -> bool {
        self.pages.step_bytes_left = STEP_BYTES;
        core.defragment(&mut self.cursor, &mut self.pages)
    }
}

impl Heap for Pages {
    fn take_visit(&mut self) -> bool {
        self.step_bytes_left = self.step_bytes_left.saturating_sub(VISIT_BYTES);
        self.step_bytes_left > 0
    }

    fn should_move(&mut self, block: Block) -> bool {
        page_of(block).is_some_and(|page| !self.kept.contains(&page))
    }

    fn on_moved(&mut self, copy: Block) {
        self.kept.extend(page_of(copy));
        self.step_bytes_left = self.step_bytes_left.saturating_sub(copy.bytes);
    }
}
