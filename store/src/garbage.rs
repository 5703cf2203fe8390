//! Frees large structures a few items at a time, because dropping one at once would stall the event loop.
//!
//! The owner of a map that is no longer needed passes its `into_iter()` to [`Garbage::add`]. Each later call
//! of [`Garbage::free`] advances that iterator and drops the items, within a budget of *steps*. A step takes
//! about as long as writing one key.

use core::fmt;

/// A structure with at most this many items is dropped at once.
const SMALL_ITEMS_MAX: usize = 64;
/// The items that are freed in the time of one step, see [`crate::Records::settle`].
const ITEMS_PER_STEP: usize = 4;

/// Each call of `next` frees some items, and returns their number.
type Pieces = Box<dyn Iterator<Item = usize> + Send + Sync>;

/// What has yet to be freed.
#[derive(Default)]
pub struct Garbage(Vec<Pieces>);

impl Garbage {
    /// Whether nothing is left.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Takes the items of a structure.
    pub fn add(&mut self, items: impl ExactSizeIterator + Send + Sync + 'static) {
        self.add_pieces(items.len(), items.map(|_| 1));
    }

    /// Takes a structure of this many items. Each call of the iterator's `next` frees some of them, and
    /// returns their number.
    pub(crate) fn add_pieces(
        &mut self,
        items: usize,
        pieces: impl Iterator<Item = usize> + Send + Sync + 'static,
    ) {
        // A small structure is dropped here, which costs less than keeping it.
        if items > SMALL_ITEMS_MAX {
            self.0.push(Box::new(pieces));
        }
    }

    /// Takes all of another one.
    pub fn append(&mut self, other: Garbage) {
        self.0.extend(other.0);
    }

    /// Frees items until the steps are used up, and leaves the unused ones in `steps`.
    pub fn free(&mut self, steps: &mut usize) {
        let mut items_left = steps.saturating_mul(ITEMS_PER_STEP);
        while items_left > 0
            && let Some(pieces) = self.0.last_mut()
        {
            match pieces.next() {
                Some(items) => items_left = items_left.saturating_sub(items),
                None => _ = self.0.pop(),
            }
        }
        *steps = items_left / ITEMS_PER_STEP;
    }
}

impl fmt::Debug for Garbage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Garbage({})", self.0.len())
    }
}
