//! At a central gateway: the commands that wait for a site, or that it is carrying out.
//!
//! Each request of the site lists the commands that it has. It is offered the others, so a lost response loses no
//! command and doubles none. That list is in the site's memory, so it counts only within one *session* of the site.
//!
//! While several gateways use the site's key, nobody knows which of them has the device. A safe command then goes to all
//! of them, any other is refused, and no result counts as a confirmation.
//!
//! Each entry has a live [`Transmission`], so the limit on pending commands bounds the queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tidegate_base::clock::Clock;
use tidegate_base::message::Tenant;
use tidegate_plugin::DeviceValue;
use tidegate_server::mqtt::transmission::{Ticket, Transmission};
use tidegate_store::StoreError;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::messages::{LinkCommand, SiteResult, SiteSettable};
use crate::command::model::{Command, CommandIssuer, CommandState};

/// How many commands a site has at a time. Further ones wait at the centre.
pub const MAX_OPEN_COMMANDS: usize = 256;
/// A site gives up earlier than the centre, so that its reason arrives in time: by a tenth of the timeout, up to this.
const MAX_RESULT_TIME: Duration = Duration::from_secs(3);
const SHARED_KEY_REFUSAL: &str =
    "several gateways use the site's key, so only safe commands are sent; give each gateway a key of its own";

/// Finds the devices that belong to sites.
pub trait SiteDirectory: Send + Sync {
    /// Returns `None` for a local device.
    fn find<'a>(&'a self, tenant: &'a Tenant, device: u64) -> BoxFuture<'a, Result<Option<SiteDevice>, StoreError>>;
}

/// A device of a site.
pub struct SiteDevice {
    /// That of its site.
    pub queue: Arc<SiteQueue>,
    /// Its address at the site.
    pub address: String,
    /// What it can set, or why it can set nothing.
    pub settable: Result<Vec<SiteSettable>, String>,
}

/// The response to a site's request for commands.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteOffer {
    /// Those that the site does not have, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub commands: Vec<LinkCommand>,
    /// Those that the site has, and must now cancel and forget.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ended: Vec<u64>,
}

struct QueueEntry {
    command: LinkCommand,
    site_deadline: Instant,
    ticket: Arc<Ticket>,
    /// The sessions that it was offered to. There is at most one, unless `is_shared`.
    sessions: Vec<u64>,
    /// Whether it has been pending while several gateways used the key.
    is_shared: bool,
    result_count: usize,
    /// `None` once it has a result. It stays until the dispatcher has finished it, or it would seem lost.
    reply: Option<oneshot::Sender<SiteResult>>,
}

impl QueueEntry {
    fn finish(&mut self, result: SiteResult) {
        if let Some(reply) = self.reply.take() {
            let _ = reply.send(result);
        }
    }

    fn finish_as_unknown(&mut self, reason: &str) {
        self.finish(SiteResult { state: CommandState::Unknown, reason: Some(reason.to_owned()), was_received: true });
    }

    /// Ending a shared command withdraws it, so each gateway must have had its chance.
    fn finish_if_all_have_answered(&mut self, gateway_count: usize) {
        if self.is_shared && self.result_count.min(self.sessions.len()) >= gateway_count {
            self.finish_as_unknown(
                "several gateways use the site's key; all have got the command, and none can confirm it",
            );
        }
    }

    fn share(&mut self) {
        self.is_shared = true;
        if self.command.is_safe {
            return;
        }
        if self.sessions.is_empty() {
            self.finish(SiteResult::refused(SHARED_KEY_REFUSAL));
        } else {
            self.finish_as_unknown("several gateways use the site's key, and the wrong one may have got the command");
        }
    }
}

/// The commands of one site.
pub struct SiteQueue {
    /// Stands in for the name of an input.
    pub(crate) name: Arc<str>,
    /// Oldest first.
    entries: Mutex<Vec<QueueEntry>>,
    /// How many gateways use the site's key. Change it only while `entries` is locked.
    gateway_count: AtomicUsize,
    changed: watch::Sender<()>,
}

impl SiteQueue {
    /// An empty queue for the site of this name.
    pub fn new(site: &str) -> Arc<Self> {
        let name = format!("site {site}").into();
        Arc::new(Self {
            name,
            entries: Mutex::default(),
            gateway_count: AtomicUsize::new(1),
            changed: watch::Sender::default(),
        })
    }

    /// Sets how many gateways use the site's key.
    pub fn set_gateway_count(&self, count: usize) {
        let mut entries = self.entries.lock();
        if self.gateway_count.swap(count, Ordering::Relaxed) == count {
            return;
        }
        for entry in entries.iter_mut() {
            if count > 1 {
                entry.share();
            }
            // A gateway that has restarted counts twice for a while.
            entry.finish_if_all_have_answered(count);
        }
        self.changed.send_replace(());
    }

    pub(in crate::command) fn push(
        self: &Arc<Self>,
        command: LinkCommand,
        deadline: Instant,
        clock: &Clock,
    ) -> (Transmission, oneshot::Receiver<SiteResult>) {
        let id = command.id;
        let queue = self.clone();
        let ticket = Ticket::with_deadline(deadline, true, clock);
        let transmission = Transmission::new(&ticket, move |_| {
            queue.entries.lock().retain(|entry| entry.command.id != id);
            queue.changed.send_replace(());
        });
        let timeout = deadline.saturating_duration_since(Instant::now());
        let site_deadline = deadline - MAX_RESULT_TIME.min(timeout / 10);
        let (reply, result) = oneshot::channel();
        let mut entry = QueueEntry {
            command,
            site_deadline,
            ticket,
            sessions: Vec::new(),
            is_shared: false,
            result_count: 0,
            reply: Some(reply),
        };
        let mut entries = self.entries.lock();
        if self.gateway_count.load(Ordering::Relaxed) > 1 {
            entry.share();
        }
        entries.push(entry);
        drop(entries);
        self.changed.send_replace(());
        (transmission, result)
    }

    /// Waits until there is news for a site that has the commands `open`. Its request has arrived at `received`.
    /// Cancel-safe.
    pub async fn next_offer(&self, session: u64, open: &[u64], received: Instant) -> SiteOffer {
        let mut changed = self.changed.subscribe();
        loop {
            let offer = self.offer(session, open, received);
            if !offer.commands.is_empty() || !offer.ended.is_empty() {
                return offer;
            }
            changed.changed().await.expect("invariant: `self` owns the sender");
        }
    }

    fn offer(&self, session: u64, open: &[u64], received: Instant) -> SiteOffer {
        let now = Instant::now();
        let mut offer = SiteOffer { commands: Vec::new(), ended: open.to_vec() };
        for entry in self.entries.lock().iter_mut().filter(|entry| entry.reply.is_some()) {
            if !entry.is_shared && entry.sessions.iter().any(|offered| *offered != session) {
                entry.finish_as_unknown(
                    "the link was restarted; the command may have been sent, and must not be sent twice",
                );
            } else if open.contains(&entry.command.id) {
                offer.ended.retain(|id| *id != entry.command.id);
            } else if now < entry.site_deadline && open.len() + offer.commands.len() < MAX_OPEN_COMMANDS {
                if !entry.sessions.contains(&session) {
                    entry.sessions.push(session);
                }
                entry.ticket.record_sending();
                let timeout_ms = (entry.site_deadline - received).as_millis().try_into().unwrap_or(u32::MAX);
                offer.commands.push(LinkCommand { timeout_ms, ..entry.command.clone() });
            }
        }
        offer
    }

    /// Ends a command that the site was offered. Repeating it is harmless.
    pub fn finish(&self, id: u64, result: SiteResult) {
        let mut entries = self.entries.lock();
        let Some(entry) = entries.iter_mut().find(|entry| entry.command.id == id && !entry.sessions.is_empty()) else {
            return;
        };
        if !entry.is_shared {
            return entry.finish(result);
        }
        entry.result_count += 1;
        entry.finish_if_all_have_answered(self.gateway_count.load(Ordering::Relaxed));
    }
}

impl LinkCommand {
    /// Its timeout is set when it is offered.
    pub(in crate::command) fn new(command: &Command, address: &str) -> Self {
        let Command { id, body, .. } = command;
        let (_, name) = command.target().expect("invariant: publications have no route");
        let (CommandIssuer::User(by) | CommandIssuer::Uplink(by) | CommandIssuer::Rule { name: by, .. }) = &body.origin;
        Self {
            id: *id,
            device: address.to_owned(),
            name: name.to_owned(),
            value: body.value.clone().unwrap_or(DeviceValue::OnOff(true)),
            timeout_ms: 0,
            by: by.clone(),
            is_from_rule: matches!(body.origin, CommandIssuer::Rule { .. }),
            is_safe: body.policy.is_safe,
            at_most_once: body.policy.at_most_once,
            lease_ms: body.policy.lease_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use serde_json::json;

    use super::*;

    fn push(queue: &Arc<SiteQueue>, id: u64, deadline: Instant) -> (Transmission, oneshot::Receiver<SiteResult>) {
        let command = json!({
            "id": id, "device": "gate", "name": "open", "value": true, "timeoutMs": 0, "by": "ann", "isFromRule": false,
            "isSafe": false, "atMostOnce": true,
        });
        queue.push(serde_json::from_value(command).unwrap(), deadline, &Clock::system())
    }

    fn offered(queue: &SiteQueue, session: u64, open: &[u64]) -> Vec<u64> {
        queue.offer(session, open, Instant::now()).commands.iter().map(|command| command.id).collect()
    }

    fn later() -> Instant {
        Instant::now() + Duration::from_secs(600)
    }

    #[test]
    fn a_command_is_offered_again_only_to_the_session_that_lacks_it() {
        let queue = SiteQueue::new("north");
        let (_transmission, mut result) = push(&queue, 7, later());
        queue.finish(7, SiteResult::refused("it was never offered"));
        assert_eq!(offered(&queue, 1, &[]), [7]);
        assert_eq!(offered(&queue, 1, &[]), [7]);
        assert!(offered(&queue, 1, &[7]).is_empty());
        assert!(offered(&queue, 2, &[]).is_empty());
        assert_eq!(result.try_recv().unwrap().state, CommandState::Unknown);
    }

    #[test]
    fn the_timeout_counts_from_the_request_and_ended_commands_are_withdrawn() {
        let queue = SiteQueue::new("north");
        let received = Instant::now();
        let _expired = push(&queue, 1, received);
        drop(push(&queue, 2, later()));
        let _pending = push(&queue, 3, received + Duration::from_secs(600));
        let SiteOffer { commands, ended } = queue.offer(1, &[2], received);
        assert_eq!(ended, [2]);
        assert_eq!(Vec::from_iter(commands.iter().map(|command| (command.id, command.timeout_ms))), [(3, 597_000)]);
    }

    #[test]
    fn a_site_gets_a_limited_number_of_commands_oldest_first() {
        let queue = SiteQueue::new("north");
        let _pending: Vec<_> = (0..300).map(|id| push(&queue, id, later())).collect();
        assert_eq!(offered(&queue, 1, &[0, 1]), Vec::from_iter(2..MAX_OPEN_COMMANDS as u64));
    }
}
