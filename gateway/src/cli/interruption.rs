//! Lets a signal end a command without leaving a decrypted backup or a copy of the database behind.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use tidegate_base::process::temp_paths;
use tokio::signal::unix::{SignalKind, signal};

use super::terminal::eprint;

const ENDING_SIGNALS: [i32; 4] = [libc::SIGHUP, libc::SIGINT, libc::SIGQUIT, libc::SIGTERM];

/// From now on, a signal removes the registered temporary files, prints `message`, and ends the process. The handler is
/// a task of its own, because the command may block.
pub(super) fn clean_up_on_signal(message: &'static str) -> io::Result<()> {
    // SIGXFSZ would kill the process when a file reaches `ulimit -f`. With a handler, the write fails as on a full disk.
    drop(signal(SignalKind::from_raw(libc::SIGXFSZ))?);
    let handled = ENDING_SIGNALS.into_iter().filter(|number| !is_ignored(*number));
    let mut signals = handled.map(|number| signal(SignalKind::from_raw(number))).collect::<io::Result<Vec<_>>>()?;
    tokio::spawn(async move {
        poll_fn(|context| {
            let is_received = signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready());
            if is_received { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
        temp_paths::remove_all();
        eprint(&format!("tidegate: {message}"));
        std::process::exit(1);
    });
    Ok(())
}

/// Whether the command was started to survive a signal, as by `nohup`. Only Linux has this file.
fn is_ignored(number: i32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (number - 1)) != 0)
}
