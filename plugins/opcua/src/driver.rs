//! Passes the gateway's events to the client, polls the tasks, and collects what they have produced into a step.
//!
//! A secure session takes two connections. The first only asks for the server's endpoints and certificate. That is
//! repeated for every session, so a changed certificate is noticed before anything is encrypted for the old one.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use crate::binary::status::TRUST_ADVICE;
use crate::binary::{Error, Result};
use crate::connection::client::Client;
use crate::connection::security::Security;
use crate::connection::session;
use crate::host::Host;
use crate::settings::DriverSettings;
use crate::tasks::context::{Stage, TaskContext};
use crate::tasks::{queries, receiving, setup, writes};
use crate::values::nodes::Nodes;
use crate::values::problems::Subject;
use crate::values::timeline::Arrival;
use crate::wit::{Event, Step, WaitingCommand};

type Task = Pin<Box<dyn Future<Output = Result<()>>>>;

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
        Ok(Self { host, settings, nodes, link: LinkState::Closed, discovered: None, has_reported_outage: false })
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
        if let Err(mut error) = connection.advance(event, commands, &mut step) {
            if context.stage.get() == Stage::Connecting {
                error = session::delay_after_refusal(&*self.host, &self.settings.session, error);
            }
            self.report_failure(&context, &error);
            step.reopen = Some(error.to_string());
        } else if let Some(security) = context.discovered.take() {
            self.discovered = Some(security);
            self.host.reconnect();
        }
        if step.reopen.is_some() || self.discovered.is_some() {
            context.client.close();
            self.link = LinkState::Closing;
        }
        self.collect(&context, &mut step);
        step
    }

    fn open(&mut self, now: u64) {
        let client = Client::new(self.host.clone(), self.discovered.take(), self.settings.timeout_ms, now);
        let context = Rc::new(TaskContext::new(client, self.settings.clone(), self.nodes.clone()));
        let tasks: Vec<Task> = vec![
            Box::pin(setup::run(context.clone())),
            Box::pin(receiving::run(context.clone())),
            Box::pin(queries::run(context.clone())),
        ];
        self.link = LinkState::Open(Connection { context, tasks });
        // The gateway clears the problem list for each connection.
        self.nodes.borrow_mut().problems.has_changed = true;
    }

    fn close(&mut self, now: u64, step: &mut Step) {
        let mut nodes = self.nodes.borrow_mut();
        nodes.forget_session();
        match std::mem::replace(&mut self.link, LinkState::Closed) {
            LinkState::Open(connection) if connection.context.client.awaits_trust() => {
                step.reopen =
                    Some(format!("the server hung up, probably because it does not trust the gateway; {TRUST_ADVICE}"));
            }
            LinkState::Open(_) | LinkState::Closing => {}
            LinkState::Closed => {
                self.discovered = None;
                if !self.has_reported_outage {
                    self.has_reported_outage = true;
                    nodes.report_outage(Arrival { unix_ms: self.host.now(), elapsed_ms: now });
                }
                step.messages = nodes.take_messages(false);
            }
        }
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
            match task.as_mut().poll(&mut task::Context::from_waker(Waker::noop())) {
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
