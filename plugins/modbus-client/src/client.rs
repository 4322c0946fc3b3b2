//! Carries out one request at a time, with timeouts, pauses and retries. A write is never repeated.
//!
//! An RTU answer names neither its request nor its address, so a late one can pass for the next one. There are two
//! defences. After a timeout, the client drains the bus for another timeout. And it remembers the unanswered request
//! for longer: if an answer would fit that one too, the client discards it, drains the bus and asks again.

use crate::options::{Framing, Options};
use crate::request::{Failure, Request, Response};
use crate::rtu::{self, RtuFramer};
use crate::tcp::{OutOfSync, TcpFramer};
use crate::wit::Link;

const MAX_RETRIES: u8 = 3;
const BUSY_DELAY_MS: u64 = 200;
/// For how many timeouts after its deadline an RTU request is remembered.
const LATE_TIMEOUTS: u64 = 4;
/// With the start, parity and stop bits.
const CHARACTER_BITS: u64 = 11;
/// The standard asks for 3.5 characters of silence between frames, and for at least 1.75 ms.
const FRAME_GAP_CHARACTERS: usize = 4;
const MIN_FRAME_GAP_MS: u64 = 2;

#[derive(Debug)]
enum Framer {
    Tcp(TcpFramer),
    Rtu(RtuFramer),
}

#[derive(Debug)]
struct Attempt {
    request: Request,
    retries: u8,
    deadline: u64,
    /// When not even a late answer is expected any more.
    forget_at: u64,
}

#[derive(Debug)]
pub(crate) struct Client {
    options: Options,
    link: Link,
    framer: Framer,
    in_flight: Option<Attempt>,
    /// A read to repeat before any other request.
    retry: Option<Attempt>,
    /// RTU requests whose answers may still arrive. They outlast a connection, as does the bus behind a converter.
    unanswered: Vec<Attempt>,
    not_before: u64,
    received_at: u64,
    silent_timeouts: u32,
}

impl Client {
    pub(crate) fn new(options: Options) -> Self {
        Self {
            options,
            link: Link::Tcp,
            framer: Framer::Tcp(TcpFramer::default()),
            in_flight: None,
            retry: None,
            unanswered: Vec::new(),
            not_before: 0,
            received_at: 0,
            silent_timeouts: 0,
        }
    }

    pub(crate) fn open(&mut self, link: Link, now: u64) {
        self.link = link;
        self.framer = match (self.options.framing, link) {
            (Some(Framing::Tcp), _) | (None, Link::Tcp) => Framer::Tcp(TcpFramer::default()),
            (Some(Framing::Rtu), _) | (None, Link::Serial(_)) => Framer::Rtu(RtuFramer::default()),
        };
        self.silent_timeouts = 0;
        self.delay_until(now + self.options.connect_delay_ms.max(self.frame_gap_ms()));
    }

    pub(crate) fn is_rtu(&self) -> bool {
        matches!(self.framer, Framer::Rtu(_))
    }

    pub(crate) fn close(&mut self, now: u64) {
        self.retry = None;
        if let Some(attempt) = self.in_flight.take() {
            self.abandon(attempt, now);
        }
    }

    pub(crate) fn delay_until(&mut self, time: u64) {
        self.not_before = self.not_before.max(time);
    }

    /// Returns the deadline of the request in flight, or else the earliest time for the next request.
    pub(crate) fn ready_at(&self) -> u64 {
        if let Some(attempt) = &self.in_flight {
            return attempt.deadline;
        }
        // Endless noise must not block the bus for ever.
        let quiet_at = self.received_at + self.frame_gap_ms();
        quiet_at.clamp(self.not_before, self.not_before + self.options.timeout_ms)
    }

    pub(crate) fn is_ready(&self, now: u64) -> bool {
        self.in_flight.is_none() && self.ready_at() <= now
    }

    /// Returns the number of timeouts since a TCP connection last delivered a byte.
    pub(crate) fn silent_timeouts(&self) -> u32 {
        if matches!(self.link, Link::Tcp) { self.silent_timeouts } else { 0 }
    }

    /// Returns the bytes to send. The client must be ready.
    pub(crate) fn send(&mut self, request: Request, now: u64) -> Vec<u8> {
        self.attempt(request, 0, now)
    }

    /// Like [`Self::send`], if a read has to be repeated.
    pub(crate) fn send_retry(&mut self, now: u64) -> Option<Vec<u8>> {
        let Attempt { request, retries, .. } = self.retry.take()?;
        Some(self.attempt(request, retries + 1, now))
    }

    fn attempt(&mut self, request: Request, retries: u8, now: u64) -> Vec<u8> {
        let frame = match &mut self.framer {
            Framer::Tcp(framer) => framer.send(&request),
            Framer::Rtu(framer) => framer.send(&request, self.options.has_echo),
        };
        let transmission_ms = self.transmission_ms(frame.len() + request.answer_len() + rtu::OVERHEAD_BYTES);
        let deadline = now + transmission_ms + self.options.timeout_ms;
        let forget_at = deadline + LATE_TIMEOUTS * self.options.timeout_ms;
        self.in_flight = Some(Attempt { request, retries, deadline, forget_at });
        self.unanswered.retain(|old| now < old.forget_at);
        frame
    }

    /// Returns the result of the request, if these bytes complete it.
    pub(crate) fn receive(&mut self, bytes: &[u8], now: u64) -> Result<Option<Response>, OutOfSync> {
        self.received_at = now;
        self.silent_timeouts = 0;
        let request = self.in_flight.as_ref().map(|attempt| &attempt.request);
        let response = match &mut self.framer {
            Framer::Tcp(framer) => framer.receive(bytes, request)?,
            Framer::Rtu(framer) => request.and_then(|request| framer.receive(bytes, request)),
        };
        Ok(response.and_then(|response| self.accept_or_retry(response, now)))
    }

    fn accept_or_retry(&mut self, response: Response, now: u64) -> Option<Response> {
        let attempt = self.in_flight.take()?;
        self.pause(now);
        if !attempt.request.is_read() {
            return Some(response);
        }
        if self.is_ambiguous(&attempt.request) {
            // Either answer may still be to come, so outwait both.
            self.pause(attempt.forget_at);
        } else if attempt.retries < MAX_RETRIES && response.as_ref().is_err_and(|failure| failure.is_busy()) {
            self.delay_until(now + BUSY_DELAY_MS);
        } else {
            return Some(response);
        }
        self.retry = Some(attempt);
        None
    }

    /// Whether an unanswered request would get an answer that looks the same.
    fn is_ambiguous(&self, request: &Request) -> bool {
        let mut unanswered = self.unanswered.iter().map(|attempt| &attempt.request);
        unanswered.any(|old| old.unit == request.unit && old.answer_prefix == request.answer_prefix)
    }

    /// Fails the request in flight if its deadline has passed.
    pub(crate) fn expire(&mut self, now: u64) -> Result<Option<Response>, OutOfSync> {
        let Some(attempt) = self.in_flight.take_if(|attempt| attempt.deadline <= now) else { return Ok(None) };
        self.silent_timeouts = self.silent_timeouts.saturating_add(1);
        self.abandon(attempt, now);
        match &self.framer {
            Framer::Tcp(framer) if framer.is_within_frame() => Err(OutOfSync),
            Framer::Tcp(_) => Ok(Some(Err(Failure::Timeout))),
            Framer::Rtu(framer) => Ok(Some(Err(framer.failure()))),
        }
    }

    fn abandon(&mut self, attempt: Attempt, now: u64) {
        self.pause(now);
        if self.is_rtu() {
            self.delay_until(now + self.options.timeout_ms);
            self.unanswered.push(attempt);
        }
    }

    fn pause(&mut self, start: u64) {
        self.delay_until(start + self.options.pause_ms.max(self.frame_gap_ms()));
    }

    fn frame_gap_ms(&self) -> u64 {
        match self.link {
            Link::Tcp => 0,
            // The clock rounds down, so up to a millisecond of the gap may be missing.
            Link::Serial(_) => self.transmission_ms(FRAME_GAP_CHARACTERS).max(MIN_FRAME_GAP_MS) + 1,
        }
    }

    fn transmission_ms(&self, bytes: usize) -> u64 {
        match self.link {
            Link::Tcp => 0,
            Link::Serial(baud) => (bytes as u64 * CHARACTER_BITS * 1000).div_ceil(baud.max(1).into()),
        }
    }
}
