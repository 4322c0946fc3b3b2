//! The event loop of one connection: passes bytes, timers, commands and queries to the driver, and carries out its
//! steps.
//!
//! Bytes that have arrived go before any other event. On a busy machine, the driver would otherwise time out although
//! the equipment has answered.

use std::time::Duration;

use tidegate_plugin::{DriverEvent, DriverStep, ExchangeEntry, LiveDriver, PluginFault, WaitingCommand};
use tokio::time::{Instant, sleep_until};

use super::address::ConnectAddress;
use super::connection::EquipmentConnection;
use crate::driver::limits::{DriverRates, DriverUsage};
use crate::queue::InputQueue;

/// How many reads may go before another event, so that endless noise cannot keep a timer from firing.
const MAX_READS_AHEAD: usize = 4;
/// An outage ends with the first message, or once a connection has lasted this long. Commands wait until then, because
/// busy equipment accepts a connection and closes it at once, which would use up their only attempt.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(2);
/// Equipment that closes a connection sooner has refused it, and has not found it idle.
const MIN_IDLE_TIME: Duration = Duration::from_millis(500);

pub(super) enum SessionEnd {
    /// The connection has ended for this reason.
    Closed(String),
    /// It could not be opened, or has ended without the expected messages.
    Outage(String),
    /// The driver's handshake continues on a second connection.
    Reconnect,
    /// The instance is unusable.
    Fault(PluginFault),
}

impl From<String> for SessionEnd {
    fn from(reason: String) -> Self {
        Self::Closed(reason)
    }
}

/// An instance of a driver. It outlives connections.
pub(super) struct RunningDriver<'a> {
    instance: LiveDriver,
    queue: &'a InputQueue,
    /// When the driver's clock showed zero.
    origin: Instant,
    rates: DriverRates,
    /// What has not been charged to `rates` yet.
    usage: DriverUsage,
    /// Until when the driver expects no message, as it has said after the last connection that had some.
    idle_until: Option<Instant>,
    /// Whether the driver has given up a connection since its last message. Only a message then ends an outage.
    awaits_message: bool,
}

impl<'a> RunningDriver<'a> {
    pub(super) fn new(instance: LiveDriver, queue: &'a InputQueue, origin: Instant) -> Self {
        Self {
            instance,
            queue,
            origin,
            rates: DriverRates::default(),
            usage: DriverUsage::default(),
            idle_until: None,
            awaits_message: false,
        }
    }

    /// Serves one connection until it ends, and a second if the driver asks for it. Also returns whether they have
    /// given any message.
    pub(super) async fn connect_and_serve(&mut self, address: &ConnectAddress) -> (SessionEnd, bool) {
        self.usage.connections += 1;
        self.wait_for_limits().await;
        let mut has_messages = false;
        let mut end = self.serve_connection(address, &mut has_messages).await;
        if matches!(end, Ok(SessionEnd::Reconnect)) {
            self.queue.driver.queries.repeat_started();
            end = self.serve_connection(address, &mut has_messages).await;
        }
        (end.unwrap_or_else(SessionEnd::Fault), has_messages)
    }

    async fn serve_connection(
        &mut self,
        address: &ConnectAddress,
        has_messages: &mut bool,
    ) -> Result<SessionEnd, PluginFault> {
        let connection = match EquipmentConnection::open(address).await {
            Ok(connection) => connection,
            Err(reason) => return self.start_outage(reason).await,
        };
        let opened_at = Instant::now();
        let mut session = DriverSession::new(self, connection);
        let Err(end) = session.serve().await;
        *has_messages |= session.has_messages;
        drop(session);
        if matches!(end, SessionEnd::Reconnect) {
            self.notify_closed().await?;
        }
        let SessionEnd::Closed(reason) = end else { return Ok(end) };
        let is_idle = self.idle_until.is_some_and(|until| opened_at < until) && opened_at.elapsed() >= MIN_IDLE_TIME;
        let step = self.notify_closed().await?;
        let reason = step.reopen.unwrap_or(reason);
        if *has_messages {
            self.idle_until = self.wake_time(step.wake_at);
        } else if !is_idle || self.awaits_message {
            return self.start_outage(reason).await;
        }
        Ok(SessionEnd::Closed(reason))
    }

    /// The driver recognizes an outage by `closed` without an open connection.
    pub(super) async fn start_outage(&mut self, reason: String) -> Result<SessionEnd, PluginFault> {
        self.idle_until = None;
        self.notify_closed().await?;
        Ok(SessionEnd::Outage(reason))
    }

    async fn notify_closed(&mut self) -> Result<DriverStep, PluginFault> {
        let mut step = self.call(DriverEvent::Closed, Vec::new()).await?;
        self.append_messages(&mut step);
        Ok(step)
    }

    fn wake_time(&self, elapsed_ms: Option<u64>) -> Option<Instant> {
        self.origin.checked_add(Duration::from_millis(elapsed_ms?))
    }

    async fn call(&mut self, event: DriverEvent, commands: Vec<WaitingCommand>) -> Result<DriverStep, PluginFault> {
        self.usage.calls += 1;
        let offered: Vec<u64> = commands.iter().map(|command| command.id).collect();
        let step = self.instance.handle(event, self.origin.elapsed().as_millis() as u64, commands).await;
        if let Err(fault) = &step {
            // An offered command may be the cause, and would crash each new instance until it expires.
            for id in offered {
                self.queue.driver.commands.finish(id, Some(format!("it was not sent, because {fault}")));
            }
        }
        step
    }

    fn append_messages(&mut self, step: &mut DriverStep) {
        for message in step.messages.drain(..) {
            self.usage.messages += 1;
            self.usage.bytes += message.topic.len() + message.payload.len();
            self.queue.append_polled(super::KIND.transport, message.topic, message.payload);
        }
    }

    async fn wait_for_limits(&mut self) {
        let usage = std::mem::take(&mut self.usage);
        let Some(throttle) = self.rates.charge(&self.queue.budget.driver_rates, usage, Instant::now()) else { return };
        self.queue.driver.status.lock().throttled += 1;
        let text = format!("the driver was slowed down by {}; read fewer values, or less often", throttle.reason);
        self.queue.notices.report("driver:limit", &text, self.queue.clock.now_ms());
        sleep_until(throttle.until).await;
    }
}

/// What the session has waited for, apart from bytes.
enum Wakeup {
    Timer,
    Command,
    Query,
}

struct DriverSession<'a, 'b> {
    driver: &'b mut RunningDriver<'a>,
    connection: EquipmentConnection,
    wake_at: Option<Instant>,
    shows_outage: bool,
    /// Until when commands wait after an outage.
    established_at: Option<Instant>,
    has_messages: bool,
}

impl<'a, 'b> DriverSession<'a, 'b> {
    fn new(driver: &'b mut RunningDriver<'a>, connection: EquipmentConnection) -> Self {
        let shows_outage = driver.queue.inspect(|state| state.statistics.connection_error.is_some());
        let established_at = shows_outage.then(|| Instant::now() + ESTABLISHED_AFTER);
        Self { driver, connection, wake_at: None, shows_outage, established_at, has_messages: false }
    }

    async fn serve(&mut self) -> Result<!, SessionEnd> {
        let link = &self.driver.queue.driver;
        self.handle(DriverEvent::Opened { baud: self.connection.baud }).await?;
        loop {
            let is_established = self.established_at.is_none();
            tokio::select! {
                bytes = self.connection.read() => self.handle(DriverEvent::Received(bytes?)).await?,
                () = wait_until(self.wake_at) => self.wake(Wakeup::Timer).await?,
                () = link.commands.wakeup.notified(), if is_established => self.wake(Wakeup::Command).await?,
                () = link.queries.wait_for_new() => self.wake(Wakeup::Query).await?,
                () = wait_until(self.established_at) => self.mark_established(),
            }
        }
    }

    /// Delivers the pending bytes, and then the event if it is still due.
    async fn wake(&mut self, wakeup: Wakeup) -> Result<(), SessionEnd> {
        for _ in 0..MAX_READS_AHEAD {
            let Some(bytes) = self.connection.read_pending()? else { break };
            self.handle(DriverEvent::Received(bytes)).await?;
            // The driver's next timer must get its own reads ahead.
            if matches!(wakeup, Wakeup::Timer) && self.wake_at.is_none_or(|due| due > Instant::now()) {
                return Ok(());
            }
        }
        let link = &self.driver.queue.driver;
        let event = match wakeup {
            Wakeup::Timer => Some(DriverEvent::Timer),
            Wakeup::Command => link.commands.has_waiting().then_some(DriverEvent::Command),
            Wakeup::Query => link.queries.take_new().map(|(id, request)| DriverEvent::Query { id, request }),
        };
        let Some(event) = event else { return Ok(()) };
        self.handle(event).await
    }

    async fn handle(&mut self, event: DriverEvent) -> Result<(), SessionEnd> {
        match &event {
            DriverEvent::Opened { baud } => self.record(ExchangeEntry::Opened { baud: *baud }),
            DriverEvent::Received(bytes) => self.record(ExchangeEntry::Received(bytes.clone())),
            DriverEvent::Query { request, .. } => self.record(ExchangeEntry::Query(request.clone())),
            _ => {}
        }
        let link = &self.driver.queue.driver;
        let commands = if self.established_at.is_none() { link.commands.waiting() } else { Vec::new() };
        let is_opened = matches!(event, DriverEvent::Opened { .. });
        let called_at = Instant::now();
        let mut step = self.driver.call(event, commands).await.map_err(SessionEnd::Fault)?;
        if !step.send.is_empty() {
            // The time that a request has waited for other drivers must not count towards its timeout.
            let delay_ms = called_at.elapsed().as_millis() as u64;
            step.wake_at = step.wake_at.map(|time| time.saturating_add(delay_ms));
        }
        if is_opened {
            // The problems of the last connection stay only if the driver repeats them.
            step.problems.get_or_insert_default();
        }
        self.apply(step).await?;
        self.driver.wait_for_limits().await;
        if self.driver.instance.wants_reconnect() { Err(SessionEnd::Reconnect) } else { Ok(()) }
    }

    async fn apply(&mut self, mut step: DriverStep) -> Result<(), String> {
        let link = &self.driver.queue.driver;
        if !step.messages.is_empty() {
            self.has_messages = true;
            self.driver.awaits_message = false;
            self.mark_established();
        }
        self.driver.append_messages(&mut step);
        let sent = self.send(step.send, step.started).await;
        for result in step.results {
            // The results of earlier commands hold even if this one could not be written.
            if sent.is_err() && Some(result.id) == step.started {
                continue;
            }
            if result.failure.is_none() && self.driver.instance.is_unconfirmed(result.id) {
                link.commands.finish_unconfirmed(result.id);
            } else {
                link.commands.finish(result.id, result.failure);
            }
        }
        for answer in step.answers {
            link.queries.answer(answer.id, answer.response);
        }
        sent?;
        if let Some(id) = step.started {
            link.commands.mark_written(id);
        }
        if let Some(problems) = step.problems {
            link.status.lock().problems = problems;
        }
        self.wake_at = self.driver.wake_time(step.wake_at);
        self.driver.awaits_message |= step.reopen.is_some();
        step.reopen.map_or(Ok(()), |reason| Err(format!("the driver closed the connection: {reason}")))
    }

    async fn send(&mut self, bytes: Vec<u8>, started: Option<u64>) -> Result<(), String> {
        if let Some(id) = started {
            // The driver believes that it has sent the command. Only a new connection makes it forget that.
            let command = self.driver.queue.driver.commands.start(id);
            let command = command.ok_or("a command was withdrawn just as the driver started it")?;
            self.record(ExchangeEntry::Set { device: command.external_id, name: command.name, value: command.value });
        }
        if !bytes.is_empty() {
            self.connection.write(&bytes).await?;
            self.record(ExchangeEntry::Sent(bytes.into()));
        }
        Ok(())
    }

    fn record(&mut self, entry: ExchangeEntry) {
        if let ExchangeEntry::Sent(bytes) | ExchangeEntry::Received(bytes) = &entry {
            self.driver.usage.bytes += bytes.len();
        }
        let queue = self.driver.queue;
        queue.driver.record(entry, queue.clock.now_ms());
    }

    fn mark_established(&mut self) {
        if self.shows_outage && !self.driver.awaits_message {
            self.shows_outage = false;
            self.driver.queue.set_connection_error(None);
        }
        if self.established_at.take().is_some() {
            self.driver.queue.driver.commands.wakeup.notify_one();
        }
    }
}

// A change of the input drops the session at any await.
impl Drop for DriverSession<'_, '_> {
    fn drop(&mut self) {
        self.record(ExchangeEntry::Closed);
        self.driver.queue.driver.commands.interrupt_started();
    }
}

async fn wait_until(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => std::future::pending().await,
    }
}
