//! `tidegate recover`: saving the readable rows of a damaged database.
