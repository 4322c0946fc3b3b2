//! Random values from the operating system.

/// Returns cryptographically secure random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    // Ask the kernel directly: aws-lc first gathers its own entropy, which takes longer than the rest of startup.
    getrandom::fill(&mut bytes).expect("invariant: the system's random source does not fail");
    bytes
}

/// Returns a random number from 0 to 1, inclusive.
pub fn random_fraction() -> f64 {
    f64::from(u32::from_be_bytes(random())) / f64::from(u32::MAX)
}
