//! A Tidegate driver for DSMR smart meters.
