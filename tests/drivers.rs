//! Inputs that ask equipment for its data. See `docs/reference/drivers.md`.

pub(crate) use self::modbus_mock::ModbusMock;
pub(crate) use self::pseudo_terminal::PseudoTerminal;

mod definitions;
mod guide;
mod javascript;
mod modbus_mock;
mod polling;
mod pseudo_terminal;
