//! A Tidegate driver for SunSpec inverters, meters and batteries.
