//! Random keys, the same ones in every run.

use crate::key_text;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;

/// The skew of YCSB's Zipfian distribution.
const ZIPFIAN_EXPONENT: f64 = 0.99;

/// Keys drawn uniformly.
#[derive(Debug)]
pub struct Keys {
    rng: SmallRng,
    count: u32,
}

impl Keys {
    /// Creates a generator over `count` keys.
    pub fn new(seed: u64, count: u32) -> Keys {
        Keys { rng: SmallRng::seed_from_u64(seed), count: count.max(1) }
    }

    /// Draws a number below `limit`.
    pub fn below(&mut self, limit: u32) -> u32 {
        self.rng.random_range(0..limit)
    }

    /// Draws the next key.
    pub fn draw(&mut self) -> String {
        key_text(self.below(self.count))
    }

    /// Draws up to `count` consecutive keys. They are distinct, as those of an etcd transaction must be.
    pub fn draw_distinct(&mut self, count: u32) -> impl Iterator<Item = String> + use<> {
        let (first, all) = (self.below(self.count), self.count);
        (0..count.min(all)).map(move |i| key_text((first + i) % all))
    }
}

/// A Zipfian distribution: the key of rank `n` is drawn with a probability proportional to `1 / n^0.99`.
#[derive(Clone, Debug)]
pub struct Zipfian {
    /// The sum of the weights up to each rank.
    cumulative: Arc<[f64]>,
}

impl Zipfian {
    /// Creates the distribution over `count` keys.
    pub fn new(count: u32) -> Zipfian {
        let sums = (1..=count.max(1)).scan(0.0, |sum, rank| {
            *sum += f64::from(rank).powf(-ZIPFIAN_EXPONENT);
            Some(*sum)
        });
        Zipfian { cumulative: sums.collect() }
    }

    /// Draws a key with the randomness of `keys`.
    pub fn draw(&self, keys: &mut Keys) -> String {
        let total = self.cumulative.last().copied().unwrap_or(0.0);
        let point = total * f64::from(keys.below(u32::MAX)) / f64::from(u32::MAX);
        key_text(u32::try_from(self.cumulative.partition_point(|sum| *sum < point)).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipfian_keys_are_drawn_in_inverse_proportion_to_their_rank() {
        let (zipfian, mut keys) = (Zipfian::new(1000), Keys::new(1, 1000));
        let drawn: Vec<String> = (0..20_000).map(|_| zipfian.draw(&mut keys)).collect();
        let count = |i| drawn.iter().map(String::as_str).filter(|key| **key == key_text(i)).count();
        // The weights add up to 7.73, so ranks 1 and 10 have 12.9 % and 1.3 %.
        assert!((2400..2800).contains(&count(0)), "{}", count(0));
        assert!((200..330).contains(&count(9)), "{}", count(9));
        assert!(drawn.iter().all(|key| *key < key_text(1000)));
    }
}
