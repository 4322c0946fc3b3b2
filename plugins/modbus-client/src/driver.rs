//! Shares one connection among polls, commands and queries. They are served round-robin, so none starves the others.

use crate::client::Client;
use crate::message::Poll;
use crate::output::Output;
use crate::polls::Polls;
use crate::profile::{Profile, Setup};
use crate::queries::Queries;
use crate::request::{Failure, ReadResult, Response, Span};
use crate::tcp::OutOfSync;
use crate::wit::{Event, Step, WaitingCommand};
use crate::writes::Writes;

/// A server can stop serving a connection without closing it.
const TIMEOUTS_OF_DEAD_CONNECTION: u32 = 3;
const DEAD_CONNECTION: &str = "no unit answers; check the unit ids and `framing`";
const OUT_OF_SYNC: &str =
    "received bytes that are not a whole Modbus TCP frame; a transparent serial converter needs `framing = \"rtu\"`";

#[derive(Debug, Clone, Copy)]
enum Task {
    Write,
    Query,
    Poll,
}

/// A Modbus driver.
#[derive(Debug)]
pub struct Driver<P> {
    profile: P,
    warnings: Vec<(String, String)>,
    is_open: bool,
    client: Client,
    polls: Polls,
    writes: Writes,
    queries: Queries,
    /// The task that sent the last request.
    task: Task,
    /// The addresses of that request, until it has a result.
    outstanding: Option<Span>,
}

impl<P: Profile> Driver<P> {
    /// Parses the settings.
    pub fn configure(settings: &str) -> Result<Self, String> {
        let (profile, Setup { options, targets, warnings }) = P::configure(settings)?;
        Ok(Self {
            profile,
            warnings,
            is_open: false,
            client: Client::new(options),
            polls: Polls::new(targets, options.timeout_ms),
            writes: Writes::default(),
            queries: Queries::default(),
            task: Task::Poll,
            outstanding: None,
        })
    }

    /// Returns the subject and the text of each warning about the settings.
    pub fn warnings(&self) -> &[(String, String)] {
        &self.warnings
    }

    /// Returns the device and the values of a message from [`Self::handle`].
    pub fn decode(&self, payload: &[u8], state: &mut Vec<u8>) -> Result<(String, Output), String> {
        let poll = Poll::parse(payload).ok_or("this plugin decodes only what it has read as an input's driver")?;
        let mut output = Output::default();
        if let Some(is_online) = poll.is_online {
            output.availability(is_online);
        }
        self.profile.decode(&poll, state, &mut output);
        Ok((poll.device, output))
    }

    /// Handles an event at the monotonic time `now`, in milliseconds.
    pub fn handle(&mut self, event: Event, now: u64, commands: &[WaitingCommand]) -> Step {
        let mut step = Step::default();
        match self.apply(event, now, &mut step) {
            Ok(Some(response)) => self.complete(response, now, &mut step),
            Ok(None) => {}
            Err(OutOfSync) => {
                self.complete(Err(Failure::Garbled), now, &mut step);
                step.reopen = Some(OUT_OF_SYNC.to_owned());
            }
        }
        if self.is_open && step.reopen.is_none() {
            self.proceed(commands, now, &mut step);
        }
        step.problems = self.polls.take_problems();
        step
    }

    /// Returns the command that the last step has ended without reading all its writes back.
    pub fn take_unconfirmed(&mut self) -> Option<u64> {
        self.writes.unconfirmed.take()
    }

    /// Returns the result of the outstanding request, if the event ends it.
    fn apply(&mut self, event: Event, now: u64, step: &mut Step) -> Result<Option<Response>, OutOfSync> {
        match event {
            Event::Opened(link) => {
                self.is_open = true;
                self.client.open(link, now);
                self.polls.open(now, self.client.is_rtu());
            }
            Event::Received(bytes) => {
                // Bytes are delivered before a due timer, so endless noise could hold off the timeout.
                return match self.client.receive(&bytes, now)? {
                    None => self.client.expire(now),
                    response => Ok(response),
                };
            }
            Event::Timer => return self.client.expire(now),
            Event::Command => {}
            Event::Query(query) => self.queries.push(query, step),
            Event::Closed if self.is_open => self.close(now, step),
            Event::Closed => self.polls.fail_unreachable(&self.profile, now, step),
        }
        Ok(None)
    }

    /// The gateway itself ends the started command and the queries.
    fn close(&mut self, now: u64, step: &mut Step) {
        self.is_open = false;
        self.client.close(now);
        self.writes.close();
        self.complete(Err(Failure::Timeout), now, step);
        self.polls.finish(&self.profile, now, step);
        self.queries = Queries::default();
        step.wake_at = self.polls.next_due().map(|(time, _)| time);
    }

    fn complete(&mut self, result: Response, now: u64, step: &mut Step) {
        let Some(span) = self.outstanding.take() else { return };
        let outcome = ReadResult { span, result };
        match self.task {
            Task::Write => {
                let resume_at = self.writes.complete(&mut self.polls, outcome, now, step);
                self.client.delay_until(resume_at);
            }
            Task::Query => self.queries.complete(outcome),
            Task::Poll => {
                self.polls.complete(&mut self.profile, outcome, now, step);
                if self.client.silent_timeouts() >= TIMEOUTS_OF_DEAD_CONNECTION && self.polls.are_all_dead() {
                    step.reopen = Some(DEAD_CONNECTION.to_owned());
                }
            }
        }
    }

    /// Sends the next request if the bus is free, and sets the timer.
    fn proceed(&mut self, commands: &[WaitingCommand], now: u64, step: &mut Step) {
        if self.client.is_ready(now) {
            let Some(frame) = self.client.send_retry(now).or_else(|| self.send_next(commands, now, step)) else {
                let poll_at = self.polls.next_due().map(|(time, _)| time);
                step.wake_at = poll_at.into_iter().chain(self.writes.wake_at()).min();
                return;
            };
            step.send = frame;
        }
        step.wake_at = Some(self.client.ready_at());
    }

    fn send_next(&mut self, commands: &[WaitingCommand], now: u64, step: &mut Step) -> Option<Vec<u8>> {
        let tasks = match self.task {
            // A command keeps the bus until it ends, so that what it has read is still current when it writes.
            Task::Write if !self.writes.is_active() => [Task::Query, Task::Poll, Task::Write],
            Task::Query => [Task::Poll, Task::Write, Task::Query],
            Task::Write | Task::Poll => [Task::Write, Task::Query, Task::Poll],
        };
        for task in tasks {
            let request = match task {
                Task::Write => self.writes.next_request(&self.profile, &self.polls, commands, now, step),
                Task::Query => self.queries.next_request(&self.profile, step),
                Task::Poll => self.polls.next_request(&mut self.profile, now),
            };
            if let Some(request) = request {
                self.task = task;
                self.outstanding = Some(request.span);
                return Some(self.client.send(request, now));
            }
        }
        None
    }
}
