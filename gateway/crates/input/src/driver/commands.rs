//! The commands that wait for an input's driver, or that it is carrying out.
//!
//! They wait here and not in the driver, so that they can expire, be replaced or be cancelled until they are written.
//! An entry with a result stays until the dispatcher has finished the command. Otherwise it would seem lost, and be
//! offered again. Each entry has a live [`Transmission`], so the limit on pending commands bounds the list.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tidegate_plugin::{Confirmation, WaitingCommand};
use tidegate_server::mqtt::transmission::{Ticket, Transmission};
use tokio::sync::{Notify, oneshot};

/// Each call of the driver gets a copy of this many.
const MAX_OFFERED_COMMANDS: usize = 256;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DriverResult {
    Confirmed,
    /// It was written, and no confirmation is expected.
    Sent,
    Failed(String),
    /// The connection ended after it was started.
    Interrupted,
}

struct CommandEntry {
    command: WaitingCommand,
    /// Older commands have lower positions. Ids do not tell that, because unstored commands have their own.
    position: u64,
    confirmation: Confirmation,
    ticket: Arc<Ticket>,
    is_started: bool,
    /// `None` once it has a result.
    reply: Option<oneshot::Sender<DriverResult>>,
}

impl CommandEntry {
    fn is_waiting(&self) -> bool {
        !self.is_started && self.reply.is_some() && !self.ticket.is_expired()
    }

    fn finish(&mut self, result: DriverResult) {
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(result);
        }
    }
}

#[derive(Default)]
pub(crate) struct DriverCommands {
    /// By id.
    entries: Mutex<BTreeMap<u64, CommandEntry>>,
    /// Notified when the driver may be able to start a further command.
    pub(crate) wakeup: Notify,
}

impl DriverCommands {
    pub(crate) fn push(
        self: &Arc<Self>,
        command: WaitingCommand,
        position: u64,
        confirmation: Confirmation,
        ticket: Arc<Ticket>,
    ) -> (Transmission, oneshot::Receiver<DriverResult>) {
        let id = command.id;
        let commands = self.clone();
        let transmission = Transmission::new(&ticket, move |_| {
            commands.entries.lock().remove(&id);
            commands.wakeup.notify_one();
        });
        let (reply, result) = oneshot::channel();
        let entry = CommandEntry { command, position, confirmation, ticket, is_started: false, reply: Some(reply) };
        self.entries.lock().insert(id, entry);
        self.wakeup.notify_one();
        (transmission, result)
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.entries.lock().values().any(CommandEntry::is_waiting)
    }

    /// The commands to offer to the driver, oldest first.
    pub(crate) fn waiting(&self) -> Vec<WaitingCommand> {
        let entries = self.entries.lock();
        let mut waiting: Vec<_> = entries.values().filter(|entry| entry.is_waiting()).collect();
        waiting.sort_by_key(|entry| entry.position);
        waiting.iter().take(MAX_OFFERED_COMMANDS).map(|entry| entry.command.clone()).collect()
    }

    /// Marks a command as sent, unless it is no longer waiting. The caller must write it at once.
    pub(crate) fn start(&self, id: u64) -> Option<WaitingCommand> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(&id).filter(|entry| entry.is_waiting())?;
        entry.is_started = true;
        entry.ticket.record_sending();
        self.wakeup.notify_one();
        Some(entry.command.clone())
    }

    /// Call this once the bytes of a started command are written.
    pub(crate) fn mark_written(&self, id: u64) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(&id).filter(|entry| entry.confirmation == Confirmation::Sending) {
            entry.finish(DriverResult::Sent);
        }
    }

    pub(crate) fn finish(&self, id: u64, failure: Option<String>) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(&id).filter(|entry| entry.is_started || failure.is_some()) {
            entry.finish(failure.map_or(DriverResult::Confirmed, DriverResult::Failed));
        }
    }

    /// Ends a started command whose value the driver could not read back.
    pub(crate) fn finish_unconfirmed(&self, id: u64) {
        let mut entries = self.entries.lock();
        if let Some(entry) = entries.get_mut(&id).filter(|entry| entry.is_started) {
            entry.finish(DriverResult::Sent);
        }
    }

    /// Call this when a connection ends. A report can still confirm a command afterwards.
    pub(crate) fn interrupt_started(&self) {
        for entry in self.entries.lock().values_mut() {
            if entry.is_started && entry.confirmation != Confirmation::Report {
                entry.finish(DriverResult::Interrupted);
            }
        }
    }

    /// Leaves the waiting commands to the dispatcher, which checks them against the input's new definition.
    pub(super) fn return_waiting(&self) {
        self.entries.lock().retain(|_, entry| !entry.is_waiting());
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tidegate_base::clock::Clock;
    use tokio::time::Instant;

    use super::*;

    fn push(commands: &Arc<DriverCommands>, id: u64, seconds: u64) -> (Transmission, oneshot::Receiver<DriverResult>) {
        let command = WaitingCommand { id, external_id: "meter".into(), name: "reset".into(), value: None };
        let ticket = Ticket::with_deadline(Instant::now() + Duration::from_secs(seconds), true, &Clock::system());
        commands.push(command, id, Confirmation::Acknowledgement, ticket)
    }

    #[test]
    fn only_a_waiting_command_starts_and_only_once() {
        let commands = Arc::default();
        let _expired = push(&commands, 1, 0);
        drop(push(&commands, 2, 600));
        let (failed, _) = push(&commands, 3, 600);
        let (current, mut result) = push(&commands, 4, 600);
        commands.finish(3, Some("refused".into()));
        // Neither affects a command that has not been started.
        commands.finish(4, None);
        commands.interrupt_started();
        assert_eq!([1, 2, 3, 4, 4].map(|id| commands.start(id).is_some()), [false, false, false, true, false]);
        assert!(current.sent_ms().is_some());

        commands.return_waiting();
        commands.interrupt_started();
        assert_eq!(result.try_recv(), Ok(DriverResult::Interrupted));
        assert!(!failed.is_settled(), "the dispatcher would offer it again");
    }

    #[test]
    fn driver_is_offered_the_oldest_commands() {
        let commands = Arc::default();
        let _pending: Vec<_> = (0..300).rev().map(|id| push(&commands, id, 600)).collect();
        assert!(commands.waiting().iter().map(|command| command.id).eq(0..MAX_OFFERED_COMMANDS as u64));
    }
}
