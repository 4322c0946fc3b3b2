//! Reproducible random numbers.

use std::hash::{BuildHasher, RandomState};

/// A small generator (xorshift64*). The same seed reproduces a run.
#[derive(Clone)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    /// Takes the seed from the environment variable `name`, or picks a random one.
    pub(crate) fn new(name: &str) -> Self {
        Self::with_default(name, RandomState::new().hash_one(0))
    }

    /// Takes the seed from the environment variable `name`, or uses `default`.
    pub(crate) fn with_default(name: &str, default: u64) -> Self {
        let seed = std::env::var(name).ok().map(|seed| seed.parse().unwrap());
        Self(seed.unwrap_or(default).max(1))
    }

    /// The seed that reproduces the sequence from this point.
    pub(crate) fn seed(&self) -> u64 {
        self.0
    }

    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % end
    }

    /// Derives a separate generator for another task.
    pub(crate) fn split(&mut self) -> Self {
        Self(self.0 ^ (self.below(u64::from(u32::MAX)) << 20) | 1)
    }

    pub(crate) fn choose<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[usize::try_from(self.below(items.len() as u64)).unwrap()]
    }

    /// Returns `true` with a probability of 1 in `n`.
    pub(crate) fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == n - 1
    }
}
