//! A Tidegate driver that reads and writes Modbus registers.
