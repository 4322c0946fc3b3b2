//! The Modbus client that the drivers modbus and sunspec share.
