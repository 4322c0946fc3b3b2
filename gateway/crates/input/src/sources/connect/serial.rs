//! Opens and locks a serial port.
//!
//! Merely opening some devices has effects: a watchdog would restart the machine. So the device's class is checked
//! first. The lock is taken before the port is configured, because its other users share the settings.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::sys::termios::{ControlFlags, FlushArg, InputFlags, tcflush};
use serial2_tokio::{Parity, SerialPort, Settings};

use super::address::SerialAddress;

/// Linux's device numbers.
const PSEUDO_TERMINAL_MAJORS: std::ops::RangeInclusive<u64> = 136..=143;
const SYSTEM_CONSOLE_MAJOR: u64 = 5;
const VIRTUAL_CONSOLE_MAJOR: u64 = 4;
const VIRTUAL_CONSOLES: u64 = 64;

const IN_USE: &str = "another program or input is using it; stop that, or put all units of the bus into one input";

pub(super) struct LockedPort {
    pub(super) port: SerialPort,
    /// The same device. [`SerialPort`] does not expose its file.
    lock: File,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TerminalKind {
    Hardware,
    Pseudo,
}

impl LockedPort {
    /// Blocks while a USB adapter is set up.
    pub(super) fn open(address: &SerialAddress) -> Result<Self, String> {
        let path = fs::canonicalize(&address.path).map_err(|error| explain(&error))?;
        let kind = terminal_kind(&path)?;
        let lock = lock(&path)?;
        let port = SerialPort::open(&path, |settings| configure(settings, address, kind))
            .map_err(|error| format!("it refuses the port settings ({error}); check baud, parity and the bits"))?;
        if address.rs485 {
            enable_rs485(&port).map_err(|error| {
                format!("it has no RS-485 mode ({error}); remove rs485=true, which USB adapters do not need")
            })?;
        }
        // Old bytes could pass for a current reading.
        port.discard_input_buffer().map_err(|error| explain(&error))?;
        Ok(Self { port, lock })
    }

    pub(super) fn read_now(&self, buffer: &mut [u8]) -> io::Result<usize> {
        (&self.lock).read(buffer)
    }
}

impl Drop for LockedPort {
    fn drop(&mut self) {
        // Closing would block the thread until the unsent bytes have left.
        let _ = tcflush(&self.lock, FlushArg::TCOFLUSH);
    }
}

fn terminal_kind(path: &Path) -> Result<TerminalKind, String> {
    let metadata = fs::metadata(path).map_err(|error| explain(&error))?;
    let (major, minor) = split_device_number(metadata.rdev()).ok_or("serial ports are supported only on Linux")?;
    let is_console = major == SYSTEM_CONSOLE_MAJOR || (major == VIRTUAL_CONSOLE_MAJOR && minor < VIRTUAL_CONSOLES);
    if metadata.file_type().is_char_device() && !is_console {
        if PSEUDO_TERMINAL_MAJORS.contains(&major) {
            return Ok(TerminalKind::Pseudo);
        }
        let class = fs::read_link(format!("/sys/dev/char/{major}:{minor}/subsystem"));
        if class.is_ok_and(|class| class.ends_with("tty")) {
            return Ok(TerminalKind::Hardware);
        }
    }
    Err("it is not a serial port; 'tidegate input ports' lists them".to_owned())
}

#[cfg(target_os = "linux")]
fn split_device_number(device: u64) -> Option<(u64, u64)> {
    Some((nix::sys::stat::major(device), nix::sys::stat::minor(device)))
}

/// Other systems number their devices differently, so a serial port could be confused with a watchdog.
#[cfg(not(target_os = "linux"))]
fn split_device_number(_: u64) -> Option<(u64, u64)> {
    None
}

#[cfg(target_os = "linux")]
fn enable_rs485(port: &SerialPort) -> io::Result<()> {
    port.set_rs4xx_mode(serial2_tokio::rs4xx::Rs485Config::new())
}

#[cfg(not(target_os = "linux"))]
fn enable_rs485(_: &SerialPort) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

fn lock(path: &Path) -> Result<File, String> {
    let flags = OFlag::O_NONBLOCK | OFlag::O_NOCTTY;
    let opened = File::options().read(true).write(true).custom_flags(flags.bits()).open(path);
    let file = opened.map_err(|error| explain(&error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(IN_USE.to_owned()),
        Err(TryLockError::Error(error)) => Err(explain(&error)),
    }
}

fn configure(mut settings: Settings, address: &SerialAddress, kind: TerminalKind) -> io::Result<Settings> {
    settings.set_raw();
    // Receive, whatever the modem lines say.
    settings.as_termios_mut().c_cflag |= (ControlFlags::CREAD | ControlFlags::CLOCAL).bits();
    settings.set_baud_rate(address.baud)?;
    settings.set_stop_bits(address.stop_bits);
    if address.parity != Parity::None {
        // A byte with the wrong parity then reads as 0. Dropping it could turn one number into another.
        let flags = &mut settings.as_termios_mut().c_iflag;
        *flags |= InputFlags::INPCK.bits();
        *flags &= !(InputFlags::IGNPAR | InputFlags::PARMRK).bits();
    }
    // Linux resets these on a pseudo-terminal, which the library reports as an error.
    if kind == TerminalKind::Hardware {
        settings.set_char_size(address.data_bits);
        settings.set_parity(address.parity);
    }
    Ok(settings)
}

fn explain(error: &io::Error) -> String {
    const ALLOW: &str = "a service or container must also be allowed to use it (docs/reference/drivers.md)";
    match error.kind() {
        ErrorKind::NotFound => {
            format!("it does not exist; plug it in, and compare with 'tidegate input ports'; {ALLOW}")
        }
        ErrorKind::PermissionDenied => {
            format!("permission denied; add the gateway's user to the port's group, usually dialout; {ALLOW}")
        }
        ErrorKind::ResourceBusy => IN_USE.to_owned(),
        _ => error.to_string(),
    }
}
