//! The limits of the store, and what happens when they are reached.
