//! A hash for what is stored. The standard library's may change between versions.

use std::hash::Hasher as _;

pub(super) fn stable_hash(texts: &[&str]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    for text in texts {
        hasher.write(text.as_bytes());
        hasher.write_u8(0);
    }
    hasher.finish()
}
