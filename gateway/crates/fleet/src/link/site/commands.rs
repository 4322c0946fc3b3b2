//! Fetches the centre's commands, relays them, and sends their results.
//!
//! There is one poll at a time, and it lists the commands that the site has. A command leaves that list only when the
//! centre says that it has ended, or with the whole session. So the site never starts one twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tidegate_base::net::backoff::{ExponentialBackoff, equal_jitter};
use tidegate_base::random::{random, random_fraction};
use tidegate_base::text::shorten;
use tidegate_client::failure::{ClientFailure, ClientFailureKind, without_response_body};
use tidegate_core::devices::address::candidates;
use tidegate_engine::audit::Actor;
use tidegate_input::command::link::{LinkCommand, MAX_OPEN_COMMANDS, RelayedCommand, SiteOffer, SiteResult};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::client::{MAX_ATTEMPTS, parse_response, unstable_epoch};
use super::state::SiteLink;
use crate::link::wire::{LinkRequest, Poll, PollResponse};

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// Short enough for a command with the default timeout to outlast the end of an outage.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(15);
/// How long a result waits for the device's new value to reach the centre first.
const MAX_RESULT_DELAY: Duration = Duration::from_secs(2);
const MAX_AUTHOR_CHARS: usize = 200;

/// The commands whose end the centre has not confirmed, by their ids there.
#[derive(Default)]
struct OpenCommands {
    by_id: Mutex<BTreeMap<u64, OpenCommand>>,
    has_results: Notify,
}

struct OpenCommand {
    /// Present from the end of the command until the centre has the result.
    result: Option<SiteResult>,
    /// Cancels the command.
    _withdrawal: DropGuard,
}

impl OpenCommands {
    fn finish(&self, id: u64, result: SiteResult) {
        if let Some(command) = self.by_id.lock().get_mut(&id) {
            command.result = Some(result);
            self.has_results.notify_one();
        }
    }

    fn results(&self) -> Vec<(u64, SiteResult)> {
        self.by_id.lock().iter().filter_map(|(id, command)| Some((*id, command.result.clone()?))).collect()
    }
}

impl SiteLink {
    /// Dropping the future cancels the commands that are pending.
    pub(super) async fn relay_commands(&self) {
        let open = Arc::new(OpenCommands::default());
        tokio::join!(self.keep_polling(&open), self.send_results(&open));
    }

    pub(super) fn retry_backoff(&self) -> ExponentialBackoff {
        ExponentialBackoff::new(FIRST_RETRY_DELAY, MAX_RETRY_DELAY.min(self.heartbeat()))
    }

    async fn keep_polling(&self, open: &Arc<OpenCommands>) {
        let mut session = u64::from_be_bytes(random());
        let mut backoff = self.retry_backoff();
        let mut is_connected = false;
        loop {
            let polled = self.poll(session, open, is_connected).await;
            is_connected = polled.is_ok();
            self.set_epoch(self.client.epoch().filter(|_| is_connected));
            let Err(failure) = polled else {
                if self.poll_error.lock().take().is_some() {
                    // Central rules wait for a live report before they act again, even if the state is unchanged.
                    self.app.subscription_index.resend_states(&self.tenant);
                }
                backoff.reset();
                continue;
            };
            self.note_outage();
            if self.poll_error.lock().replace(failure.reason.clone()).is_none() {
                let reason = without_response_body(&failure.reason);
                tracing::warn!(id = self.output, reason, "cannot fetch commands from the central gateway");
            }
            let mut delay = backoff.delay();
            if failure.kind == ClientFailureKind::Refused {
                // The centre can no longer withdraw its commands, for example because it has revoked the key.
                open.by_id.lock().clear();
                session = u64::from_be_bytes(random());
                // A refusal needs a person, and each attempt costs traffic.
                delay = self.heartbeat();
            }
            sleep(equal_jitter(delay, random_fraction())).await;
            backoff.grow();
        }
    }

    async fn poll(&self, session: u64, open: &Arc<OpenCommands>, is_connected: bool) -> Result<(), ClientFailure> {
        for attempt in 0..MAX_ATTEMPTS {
            let ids = open.by_id.lock().keys().copied().collect();
            // The other tasks must learn at once that the centre is back, or has a new epoch.
            let wait = is_connected && attempt == 0;
            let heartbeat_seconds = self.options.heartbeat_seconds;
            let updates = Some(*self.updates.borrow());
            let poll = Poll { instance: self.instance, session, open: ids, heartbeat_seconds, wait, updates };
            let asked = Instant::now();
            let Some(body) = self.client.try_send(&LinkRequest::Poll(poll)).await? else { continue };
            let PollResponse { offer: SiteOffer { commands, ended }, updates } = parse_response(&body)?;
            if let Some(updates) = updates {
                self.updates.send_replace(updates);
            }
            open.by_id.lock().retain(|id, _| !ended.contains(id));
            for command in commands {
                let deadline = asked + Duration::from_millis(command.timeout_ms.into());
                self.start(open, command, deadline).await;
            }
            return Ok(());
        }
        Err(unstable_epoch())
    }

    async fn start(&self, open: &Arc<OpenCommands>, command: LinkCommand, deadline: Instant) {
        let id = command.id;
        let withdrawn = CancellationToken::new();
        {
            let mut by_id = open.by_id.lock();
            // If only the request was held up, the command still has time, and the next poll gets it again.
            if Instant::now() >= deadline || by_id.contains_key(&id) || by_id.len() >= MAX_OPEN_COMMANDS {
                return;
            }
            by_id.insert(id, OpenCommand { result: None, _withdrawal: withdrawn.clone().drop_guard() });
        }
        let result = match self.relay(command, deadline).await {
            Ok(relayed) => self.await_result(relayed, deadline),
            Err(reason) => return open.finish(id, SiteResult::refused(&reason)),
        };
        let open = Arc::downgrade(open);
        tokio::spawn(async move {
            if let Some((result, open)) = withdrawn.run_until_cancelled(result).await.zip(open.upgrade()) {
                open.finish(id, result);
            }
        });
    }

    async fn relay(&self, command: LinkCommand, deadline: Instant) -> Result<RelayedCommand, String> {
        if !self.options.sets_values {
            return Err("its output may not set values; add `setValues = true`".to_owned());
        }
        let found = candidates(&self.app, &self.tenant, &command.device).await.map_err(|error| error.to_string())?;
        let device = match found[..] {
            [device] if self.includes(device, &command.device) => device,
            _ => return Err("there is no such device".to_owned()),
        };
        let output = self.app.outputs.get(&self.tenant, self.output).ok_or("its output was deleted")?;
        let by = shorten(&command.by, MAX_AUTHOR_CHARS);
        let kind = if command.is_from_rule { "rule " } else { "" };
        let author = format!("{}, for {kind}{by}", output.consumer);
        // As with local rules, the audit log has only the commands of people.
        let actor = (!command.is_from_rule).then(|| Actor::output(&self.tenant, &output.consumer, Some(&by)));
        let app = self.app.clone();
        let commands = self.commands.clone();
        let tenant = self.tenant.clone();
        // In its own task, because a commit must run to completion.
        let task = self.app.tasks.spawn(async move {
            let relaying = commands.relay(&tenant, device, command, author, deadline);
            match actor {
                Some(actor) => app.audited(actor, relaying).await,
                None => relaying.await,
            }
        });
        task.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    fn await_result(&self, mut relayed: RelayedCommand, deadline: Instant) -> impl Future<Output = SiteResult> + use<> {
        let app = self.app.clone();
        let commands = self.commands.clone();
        let tenant = self.tenant.clone();
        let queue = self.queue();
        let mut delivered = self.delivered.subscribe();
        async move {
            let result = relayed.result().await;
            if !result.is_success() {
                // A central rule tries again once the device has reported, even if the state is unchanged.
                app.subscription_index.resend_states(&tenant);
                return result;
            }
            // After the result, the centre would take an older reading for a manual change.
            let catch_up = async {
                commands.wait_for_results(&[relayed.id], MAX_RESULT_DELAY).await;
                app.deferred_data.commit(&tenant).await;
                let newest_id = queue.map_or(0, |queue| queue.newest_id());
                let _ = delivered.wait_for(|id| *id >= newest_id).await;
            };
            let _ = timeout_at(deadline.min(Instant::now() + MAX_RESULT_DELAY), catch_up).await;
            result
        }
    }

    async fn send_results(&self, open: &OpenCommands) {
        let mut backoff = self.retry_backoff();
        loop {
            let results = open.results();
            let ids: Vec<u64> = results.iter().map(|(id, _)| *id).collect();
            if results.is_empty() {
                backoff.reset();
                open.has_results.notified().await;
            } else if self.client.send(&LinkRequest::Results(results)).await.is_ok() {
                for (_, command) in open.by_id.lock().iter_mut().filter(|(id, _)| ids.contains(id)) {
                    command.result = None;
                }
            } else {
                // The poll shows why the link fails.
                sleep(backoff.delay()).await;
                backoff.grow();
            }
        }
    }
}
