//! Passes the gateway's events to the client, polls the tasks, and collects what they have produced into a step.
//!
//! A secure session takes two connections. The first only asks for the server's endpoints and certificate. That is
//! repeated for every session, so a changed certificate is noticed before anything is encrypted for the old one. If
//! the server refuses the first connection, the second one uses a known certificate.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use crate::binary::status::TRUST_ADVICE;
use crate::binary::{Error, Result};
use crate::connection::client::Client;
use crate::connection::known_server::{self, CERTIFICATE_ADVICE};
use crate::connection::security::Security;
use crate::connection::session::{self, SessionOptions};
use crate::host::Host;
use crate::settings::DriverSettings;
use crate::tasks::context::{Stage, Task, TaskContext};
use crate::tasks::{polling, queries, receiving, setup, writes};
use crate::values::nodes::Nodes;
use crate::values::problems::Subject;
use crate::values::timeline::Arrival;
use crate::wit::{Event, Step, WaitingCommand};

struct Connection {
    context: Rc<TaskContext>,
    /// `setup` comes first, because the others wait for it.
    tasks: Vec<Task>,
}

enum LinkState {
    Open(Connection),
    /// The driver has asked the gateway to close the connection.
    Closing,
    Closed,
}

/// The configured driver.
pub struct Driver {
    host: Rc<dyn Host>,
    settings: Rc<DriverSettings>,
    nodes: Rc<RefCell<Nodes>>,
    link: LinkState,
    /// For the next connection.
    discovered: Option<Security>,
    /// For the next connection, even after an outage, if the server has not revealed its endpoints.
    guessed: Option<Security>,
    is_guessing: bool,
    wrong_guesses: usize,
    has_reported_outage: bool,
}

impl Driver {
    /// Parses the JSON text from the input.
    ///
    /// # Errors
    /// Names the field that is unknown or invalid.
    pub fn configure(settings: &str, host: Rc<dyn Host>) -> std::result::Result<Self, String> {
        let settings = Rc::new(DriverSettings::parse(settings)?);
        let nodes = Rc::new(RefCell::new(Nodes::new(settings.clone())));
        Ok(Self {
            host,
            settings,
            nodes,
            link: LinkState::Closed,
            discovered: None,
            guessed: None,
            is_guessing: false,
            wrong_guesses: 0,
            has_reported_outage: false,
        })
    }

    /// Returns what is valid in the settings, but probably not intended, as subjects and texts.
    pub fn warnings(&self) -> Vec<(&'static str, String)> {
        self.settings.warnings()
    }

    /// See `driving.handle` in `wit/plugin.wit`.
    pub fn handle(&mut self, event: Event, now: u64, commands: &[WaitingCommand]) -> Step {
        let mut step = Step {
            send: Vec::new(),
            messages: Vec::new(),
            wake_at: None,
            started: None,
            results: Vec::new(),
            answers: Vec::new(),
            problems: None,
            reopen: None,
        };
        match event {
            Event::Opened(_) => self.open(now),
            Event::Closed => self.close(now, &mut step),
            _ => {}
        }
        let LinkState::Open(connection) = &mut self.link else { return step };
        let context = connection.context.clone();
        context.client.start_step(now);
        let outcome = connection.advance(event, commands, &mut step).or_else(|error| self.recover(&context, error));
        self.discovered = context.discovered.take().filter(|_| outcome.is_ok());
        if self.is_guessing && context.client.is_open() {
            self.wrong_guesses = 0;
        }
        if let Err(error) = outcome {
            self.report_failure(&context, &error);
            step.reopen = Some(error.to_string());
        }
        let needs_second_connection = self.discovered.is_some() || self.guessed.is_some();
        if needs_second_connection {
            self.host.reconnect();
        }
        if step.reopen.is_some() || needs_second_connection {
            context.client.close();
            self.link = LinkState::Closing;
        }
        self.collect(&context, &mut step);
        step
    }

    /// Succeeds if the next connection can do without the discovery that has failed. Otherwise completes the error.
    fn recover(&mut self, context: &TaskContext, error: Error) -> Result<()> {
        if context.is_discovery()
            && let Some(status) = known_server::discovery_refusal(&error)
        {
            return self.guess_security(&format!("refused the unsecured request for its certificate with {status}"));
        }
        if self.is_guessing && !context.client.is_open() {
            self.wrong_guesses += usize::from(known_server::may_be_wrong_policy(&error));
            return Err(format!("{error}; {CERTIFICATE_ADVICE}").into());
        }
        if context.stage.get() == Stage::Connecting {
            return Err(session::delay_after_refusal(&*self.host, &self.settings.session, error));
        }
        Err(error)
    }

    /// `refusal` says what the server has done to the discovery.
    fn guess_security(&mut self, refusal: &str) -> Result<()> {
        let SessionOptions { security, trusted, certificate, .. } = &self.settings.session;
        let guess =
            known_server::guess_security(&*self.host, *security, certificate.as_deref(), trusted, self.wrong_guesses)?;
        self.guessed = Some(guess.ok_or_else(|| format!("the server {refusal}; {CERTIFICATE_ADVICE}"))?);
        Ok(())
    }

    fn open(&mut self, now: u64) {
        self.is_guessing = self.guessed.is_some();
        let security = self.guessed.take().or(self.discovered.take());
        let client = Client::new(self.host.clone(), security, self.settings.timeout_ms, now);
        let context = Rc::new(TaskContext::new(client, self.settings.clone(), self.nodes.clone()));
        let mut tasks: Vec<Task> = vec![Box::pin(setup::run(context.clone()))];
        if self.settings.polls {
            tasks.push(Box::pin(polling::poll(context.clone())));
            tasks.push(Box::pin(polling::probe(context.clone())));
        } else {
            tasks.push(Box::pin(receiving::run(context.clone())));
        }
        tasks.push(Box::pin(queries::run(context.clone())));
        self.link = LinkState::Open(Connection { context, tasks });
        // The gateway clears the problem list for each connection.
        self.nodes.borrow_mut().problems.has_changed = true;
    }

    fn close(&mut self, now: u64, step: &mut Step) {
        self.nodes.borrow_mut().forget_session();
        match std::mem::replace(&mut self.link, LinkState::Closed) {
            LinkState::Open(connection) => step.reopen = self.explain_hang_up(&connection.context),
            LinkState::Closing => {}
            LinkState::Closed => {
                let mut nodes = self.nodes.borrow_mut();
                self.discovered = None;
                if !self.has_reported_outage {
                    self.has_reported_outage = true;
                    nodes.report_outage(Arrival { unix_ms: self.host.now(), elapsed_ms: now });
                }
                step.messages = nodes.take_messages(false);
            }
        }
    }

    fn explain_hang_up(&mut self, context: &TaskContext) -> Option<String> {
        let client = &context.client;
        if context.is_discovery() && client.is_acknowledged() {
            let outcome = self.guess_security("hung up on the unsecured request for its certificate");
            return outcome.err().map(|error| error.to_string());
        }
        if !client.awaits_trust() {
            return None;
        }
        let text = format!("the server hung up, probably because it does not trust the gateway; {TRUST_ADVICE}");
        if self.is_guessing && !client.is_open() {
            self.wrong_guesses += 1;
            return Some(format!("{text}; {CERTIFICATE_ADVICE}"));
        }
        Some(text)
    }

    /// The gateway reconnects without showing an error if the connection has given messages.
    fn report_failure(&self, context: &TaskContext, error: &Error) {
        if context.stage.get() >= Stage::Active {
            let text = format!("the driver had to reconnect, because {error}");
            self.nodes.borrow_mut().problems.report_incident(Subject::LastConnection, text, context.client.now());
        }
    }

    fn collect(&mut self, context: &TaskContext, step: &mut Step) {
        let (send, wake_at) = context.client.finish_step();
        step.send = send;
        step.wake_at = Some(wake_at);
        step.results = context.results.take();
        step.answers = context.answers.take();
        if context.stage.get() == Stage::Connecting {
            return;
        }
        let now = context.client.now();
        let mut nodes = self.nodes.borrow_mut();
        // Answers and messages share the limit on a step's output.
        if step.answers.is_empty() && nodes.has_messages() {
            step.messages = nodes.take_messages(true);
            self.has_reported_outage = false;
        }
        if nodes.has_messages() {
            step.wake_at = Some(now);
        }
        step.problems = nodes.problems.list_if_changed(&self.settings.nodes, now);
    }
}

impl Connection {
    fn advance(&mut self, event: Event, commands: &[WaitingCommand], step: &mut Step) -> Result<()> {
        let mut outcome = Ok(());
        match event {
            Event::Received(bytes) => outcome = self.context.client.receive(&bytes),
            Event::Timer => self.context.client.handle_timer()?,
            Event::Query(query) => queries::enqueue(&self.context, query),
            Event::Opened(_) | Event::Command | Event::Closed => {}
        }
        // The responses before an invalid chunk still count. One may be the refusal that explains it.
        self.poll_tasks()?;
        outcome?;
        if let Some(write) = writes::start(&self.context, commands) {
            step.started = Some(write.command_id);
            self.tasks.push(Box::pin(writes::finish(self.context.clone(), write)));
            self.poll_tasks()?;
        }
        Ok(())
    }

    fn poll_tasks(&mut self) -> Result<()> {
        let mut index = 0;
        while let Some(task) = self.tasks.get_mut(index) {
            let progress = task.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
            self.tasks.append(&mut self.context.spawned.borrow_mut());
            match progress {
                Poll::Pending => index += 1,
                Poll::Ready(result) => {
                    drop(self.tasks.remove(index));
                    result?;
                }
            }
        }
        Ok(())
    }
}
