//! Simulated power cuts.
