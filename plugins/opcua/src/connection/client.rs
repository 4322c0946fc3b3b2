//! Matches responses to requests, so that a dialogue with the server can be an `async` function.
//!
//! There is no runtime and no waker: the driver polls its few tasks after every event. Each task has at most one call
//! in flight, which bounds the lists here.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::Poll;

use super::channel::SecureChannel;
use super::security::Security;
use super::service::{Response, Service};
use crate::binary::{Error, NodeId, Result, Writer, status};
use crate::host::Host;

/// The gateway's limit for one step.
const MAX_SEND_BYTES: usize = 64 << 10;
const MAX_ABANDONED_CALLS: usize = 1000;

/// How long a call may take, and what happens then.
#[derive(Clone, Copy)]
pub(crate) enum Timeout {
    /// The connection ends if the answer is `timeoutSeconds` later than expected.
    Fatal { expected_delay_ms: u64 },
    /// The server may have to ask equipment that is dead. Only the call fails, with BadTimeout.
    Tolerated { limit_ms: u64 },
}

impl Timeout {
    pub(crate) const DEFAULT: Self = Self::Fatal { expected_delay_ms: 0 };
}

struct PendingCall {
    id: u32,
    service: Service,
    timeout: Timeout,
    deadline: u64,
    response: Option<Result<Response>>,
}

pub(crate) struct Client {
    pub(crate) host: Rc<dyn Host>,
    pub(crate) security: Option<Rc<Security>>,
    /// The authentication token.
    pub(super) session: RefCell<NodeId>,
    /// How many milliseconds the server's clock is ahead of the gateway's.
    pub(crate) clock_offset: Cell<i64>,
    channel: RefCell<SecureChannel>,
    pending: RefCell<Vec<PendingCall>>,
    /// The ids of calls that have timed out, and that the server may still answer.
    abandoned: RefCell<VecDeque<u32>>,
    timeout_ms: u64,
    now: Cell<u64>,
    /// When the first sleeping task is due.
    alarm: Cell<u64>,
}

/// Waits for a condition. Only an event or a task that is polled earlier may make it true.
pub(crate) async fn until(condition: &dyn Fn() -> bool) {
    poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
}

impl Client {
    pub(crate) fn new(host: Rc<dyn Host>, security: Option<Security>, timeout_ms: u64, now: u64) -> Self {
        let security = security.map(Rc::new);
        Self {
            channel: RefCell::new(SecureChannel::new(host.clone(), security.clone(), timeout_ms, now)),
            host,
            security,
            session: RefCell::new(NodeId::NULL),
            clock_offset: Cell::new(0),
            pending: RefCell::default(),
            abandoned: RefCell::default(),
            timeout_ms,
            now: Cell::new(now),
            alarm: Cell::new(u64::MAX),
        }
    }

    /// The monotonic time.
    pub(crate) fn now(&self) -> u64 {
        self.now.get()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.channel.borrow().is_open()
    }

    /// Whether the server has answered the first message, and so speaks OPC UA.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.channel.borrow().is_acknowledged()
    }

    /// Whether the server has the gateway's certificate, and has not yet accepted it.
    pub(crate) fn awaits_trust(&self) -> bool {
        self.security.is_some() && self.is_acknowledged() && *self.session.borrow() == NodeId::NULL
    }

    pub(crate) async fn sleep(&self, duration_ms: u64) {
        let due = self.now() + duration_ms;
        poll_fn(|_| {
            if self.now() >= due {
                return Poll::Ready(());
            }
            self.alarm.set(self.alarm.get().min(due));
            Poll::Pending
        })
        .await;
    }

    /// Returns `None` if `future` takes longer. If it has a call in flight, the caller must still await it.
    pub(crate) async fn within<T>(&self, duration_ms: u64, mut future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        let mut timer = pin!(self.sleep(duration_ms));
        poll_fn(|task| match future.as_mut().poll(task) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending => timer.as_mut().poll(task).map(|()| None),
        })
        .await
    }

    pub(crate) async fn call(&self, service: Service, body: &Writer) -> Result<Response> {
        let id = self.send(service, body, Timeout::DEFAULT)?;
        self.response(id).await
    }

    /// Returns the id for [`Self::response`].
    pub(crate) fn send(&self, service: Service, body: &Writer, timeout: Timeout) -> Result<u32> {
        let mut channel = self.channel.borrow_mut();
        let id = channel.next_request_id();
        let timeout_ms = match timeout {
            Timeout::Fatal { expected_delay_ms } => expected_delay_ms + self.timeout_ms,
            Timeout::Tolerated { limit_ms } => limit_ms,
        };
        let mut request = service.start_request(&self.session.borrow(), self.host.now(), id, timeout_ms);
        request.raw(&body.0);
        if request.0.len() > channel.max_request_bytes {
            return Err(service.refusal(status::REQUEST_TOO_LARGE));
        }
        channel.send(service, id, &request.0)?;
        let deadline = self.now() + timeout_ms;
        self.pending.borrow_mut().push(PendingCall { id, service, timeout, deadline, response: None });
        Ok(id)
    }

    pub(crate) async fn response(&self, id: u32) -> Result<Response> {
        poll_fn(|_| {
            let mut pending = self.pending.borrow_mut();
            let index = pending.iter().position(|call| call.id == id && call.response.is_some());
            index.and_then(|index| pending.remove(index).response).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    pub(crate) fn start_step(&self, now: u64) {
        self.now.set(now);
        self.alarm.set(u64::MAX);
    }

    pub(crate) fn receive(&self, bytes: &[u8]) -> Result<()> {
        let mut channel = self.channel.borrow_mut();
        let mut pending = self.pending.borrow_mut();
        channel.incoming.extend_from_slice(bytes);
        while let Some(message) = channel.next_message(self.now())? {
            if self.abandoned.borrow().contains(&message.request_id) {
                continue;
            }
            let call = pending.iter_mut().find(|call| call.id == message.request_id && call.response.is_none());
            let call = call.ok_or(Error::Invalid("answers no request"))?;
            let response = match message.body {
                Ok(body) => call.service.parse_response(body),
                Err(status) => Err(call.service.refusal(status)),
            };
            if let Ok(Response { server_time: Some(server_time), .. }) = &response {
                self.clock_offset.set(server_time - self.host.now());
            }
            call.response = Some(response);
        }
        Ok(())
    }

    pub(crate) fn handle_timer(&self) -> Result<()> {
        let mut abandoned = self.abandoned.borrow_mut();
        for call in self.pending.borrow_mut().iter_mut().filter(|call| call.deadline <= self.now()) {
            if let Timeout::Fatal { .. } = call.timeout {
                let request = call.service.purpose();
                return Err(
                    format!("the server timed out during {request}; check it, or raise `timeoutSeconds`").into()
                );
            }
            call.response = Some(Err(call.service.refusal(status::TIMEOUT)));
            if abandoned.len() == MAX_ABANDONED_CALLS {
                abandoned.pop_front();
            }
            abandoned.push_back(call.id);
        }
        self.channel.borrow_mut().handle_timer(self.now())
    }

    /// Whether any request would still be sent completely in this step.
    pub(crate) fn can_send_now(&self) -> bool {
        self.channel.borrow().outgoing.len() < MAX_SEND_BYTES / 4
    }

    /// Returns the bytes to send, and when to call [`Self::handle_timer`].
    pub(crate) fn finish_step(&self) -> (Vec<u8>, u64) {
        let mut channel = self.channel.borrow_mut();
        let mut bytes = std::mem::take(&mut channel.outgoing);
        if bytes.len() > MAX_SEND_BYTES {
            channel.outgoing = bytes.split_off(MAX_SEND_BYTES);
            return (bytes, self.now());
        }
        let due = self.alarm.get().min(channel.due_at);
        (bytes, self.pending.borrow().iter().map(|call| call.deadline).fold(due, u64::min))
    }

    /// Frees the session and the channel, of which a PLC has few. The connection ends anyway, so errors are ignored.
    pub(crate) fn close(&self) {
        if !self.is_open() {
            return;
        }
        if *self.session.borrow() != NodeId::NULL {
            let deletes_subscriptions = true;
            let _ = self.send(Service::CloseSession, Writer::default().flag(deletes_subscriptions), Timeout::DEFAULT);
        }
        self.session.replace(NodeId::NULL);
        let _ = self.send(Service::CloseSecureChannel, &Writer::default(), Timeout::DEFAULT);
    }
}
