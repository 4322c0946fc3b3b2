//! A serial port for the gateway, with the test as the equipment at its other end.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;

use nix::fcntl::OFlag;
use nix::pty::{PtyMaster, grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::termios::{SetArg, cfmakeraw, tcgetattr, tcsetattr};

use crate::harness::eventually;

/// Dropping it is like unplugging an adapter. The gateway discards what was written before it opened the port.
pub(crate) struct PseudoTerminal {
    pub(crate) path: PathBuf,
    equipment: PtyMaster,
    /// The gateway's end. If nobody had it open, `equipment` would report a hang-up.
    pub(crate) port: File,
}

impl PseudoTerminal {
    pub(crate) fn open() -> Self {
        let equipment = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC).unwrap();
        grantpt(&equipment).unwrap();
        unlockpt(&equipment).unwrap();
        let path = PathBuf::from(ptsname_r(&equipment).unwrap());
        let port = File::options().read(true).custom_flags(OFlag::O_NOCTTY.bits()).open(&path).unwrap();
        let mut settings = tcgetattr(&port).unwrap();
        cfmakeraw(&mut settings);
        tcsetattr(&port, SetArg::TCSANOW, &settings).unwrap();
        Self { path, equipment, port }
    }

    pub(crate) fn url(&self) -> String {
        format!("serial://{}?baud=9600", self.path.display())
    }

    pub(crate) async fn write(&self, mut bytes: &[u8]) {
        eventually("the serial port takes the bytes", async || {
            let written = (&self.equipment).write(bytes).unwrap_or(0);
            bytes = &bytes[written..];
            bytes.is_empty().then_some(())
        })
        .await;
    }

    pub(crate) async fn read(&self, count: usize) -> Vec<u8> {
        let mut bytes = vec![0; count];
        let mut filled = 0;
        eventually("the gateway writes to the serial port", async || {
            filled += (&self.equipment).read(&mut bytes[filled..]).unwrap_or(0);
            (filled == count).then_some(())
        })
        .await;
        bytes
    }
}
