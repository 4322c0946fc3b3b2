//! A processor that aggregates measurements over tumbling windows. `docs/reference/processors.md` describes the rules.

mod aggregate;
mod bounds;
#[cfg(target_arch = "wasm32")]
mod component;
mod history;
mod state;

use std::borrow::Cow;
use std::ops::{Range, RangeInclusive};

use readings::document::{Document, Kind, Value};
use readings::settings::Settings;
use readings::time;

pub use crate::aggregate::Aggregate;
use crate::aggregate::{OpenWindow, Series, WINDOW_FRAGMENT};
use crate::history::History;
use crate::state::State;

const MAX_OPEN_WINDOWS: usize = 64;
/// The number of types per source for which late messages are recognized.
const MAX_HISTORIES: usize = 128;
/// Below the default of `plugins.state_bytes`.
const MAX_STATE_BYTES: usize = 60 << 10;
/// Larger measurements pass unchanged, so that a call stays within the limits on time and output.
const MAX_BODY_BYTES: usize = 256 << 10;
const MAX_READINGS: usize = 1000;
/// A window stays open for at most this many times its length and grace period, even if the device's clock stops.
const MAX_OPEN_PERIODS: i64 = 3;
/// The gateway runs a timer that is due before the next message. So a message that finds a deadline overdue by more
/// than this shows that the clock was set forward.
const MIN_CLOCK_JUMP_MS: i64 = 5_000;
const HOUR_MS: i64 = 3_600_000;
/// A device that loses its connection in the middle of a window sends the rest when it is back. Unless that counts as
/// late, its aggregate replaces the first one at the destination.
const MIN_RETENTION_MS: i64 = 30 * 24 * HOUR_MS;

/// The gateway's functions that the processor calls.
#[derive(Debug, Clone, Copy)]
pub struct Host {
    /// Returns the seconds that the site's zone is ahead of UTC at a time.
    pub site_offset: fn(i64) -> i32,
    /// Converts a number from the first unit to the second, if that is possible.
    pub convert: fn(f64, &str, &str) -> Option<f64>,
}

/// A message that the processor receives.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// The API, such as `measurements`.
    pub api: &'a str,
    /// The action, such as `CREATE`.
    pub action: &'a str,
    /// The message's type.
    pub kind: Option<&'a str>,
    /// The message's time, in ISO 8601.
    pub time: Option<&'a str>,
    /// The JSON body.
    pub body: &'a str,
}

/// The result of a call.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The windows that closed.
    pub aggregates: Vec<Aggregate>,
    /// Whether the received message follows them unchanged.
    pub passes: bool,
    /// Whether the received message is late.
    pub late: bool,
    /// The new state of the source.
    pub state: Vec<u8>,
    /// The milliseconds until [`Window::wake`] is due.
    pub wake_after: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LatePolicy {
    Separate,
    Drop,
    Pass,
}

/// The configured processor.
#[derive(Debug, Clone, Copy)]
pub struct Window {
    length_ms: i64,
    grace_ms: i64,
    late: LatePolicy,
    host: Host,
}

impl Window {
    /// Parses the settings.
    ///
    /// # Errors
    /// Names the invalid field.
    pub fn parse(settings: &str, host: Host) -> Result<Self, String> {
        let settings = Settings::parse(settings, &["seconds", "graceSeconds", "late"])?;
        let seconds = |name, range: RangeInclusive<i64>| {
            let error = format!("must be a whole number from {} to {}", range.start(), range.end());
            let whole = |number: f64| (number.fract() == 0.0).then_some(number as i64);
            settings.read(name, |number| whole(number).filter(|number| range.contains(number)).ok_or(error))
        };
        let late = settings.text("late", |text| match text {
            "separate" => Ok(LatePolicy::Separate),
            "drop" => Ok(LatePolicy::Drop),
            "pass" => Ok(LatePolicy::Pass),
            _ => Err("must be `separate`, `drop` or `pass`".to_owned()),
        })?;
        Ok(Self {
            length_ms: seconds("seconds", 1..=604_800)?.unwrap_or(60) * 1000,
            grace_ms: seconds("graceSeconds", 0..=86_400)?.unwrap_or(10) * 1000,
            late: late.unwrap_or(LatePolicy::Separate),
            host,
        })
    }

    /// Processes one message of `source`. `now` is the gateway's clock in Unix milliseconds.
    ///
    /// # Errors
    /// If the state is unreadable.
    pub fn process(self, message: &Message<'_>, source: &str, state: &[u8], now: i64) -> Result<Outcome, String> {
        let is_candidate =
            (message.api, message.action) == ("measurements", "CREATE") && message.body.len() <= MAX_BODY_BYTES;
        let document = is_candidate.then(|| Document::parse(message.body).ok()).flatten();
        let readings = document.as_ref().and_then(|document| readings(document.root()));
        let time = message.time.and_then(time::parse);
        let mut call = Call::new(self, source, state, now)?;
        call.follow_clock_jump(time);
        match (message.kind, time, readings) {
            (Some(kind), Some(time), Some(readings)) if time::RANGE.contains(&time) => call.add(kind, time, readings),
            _ => call.outcome.passes = true,
        }
        Ok(call.finish())
    }

    /// Closes the windows of `source` that are due.
    ///
    /// # Errors
    /// If the state is unreadable.
    pub fn wake(self, source: &str, state: &[u8], now: i64) -> Result<Outcome, String> {
        Call::new(self, source, state, now).map(Call::finish)
    }

    /// How long the history of an idle type is kept.
    fn retention_ms(self) -> i64 {
        MIN_RETENTION_MS.max(10 * self.length_ms)
    }

    /// The longest gap between emitted windows that the history may close.
    fn max_gap_ms(self) -> i64 {
        HOUR_MS.max(10 * self.length_ms)
    }
}

/// Returns the series of a measurement, unless it has none or too many.
fn readings(body: Value<'_>) -> Option<Vec<Series<'_>>> {
    let mut readings = Vec::new();
    let mut name_bytes = 0;
    for (fragment, fields) in body.fields() {
        if matches!(&*fragment, "source" | "type" | "time" | WINDOW_FRAGMENT) {
            continue;
        }
        for (name, series) in fields.fields() {
            let Some(value) = series.field("value").filter(|value| value.kind() == Kind::Number) else { continue };
            let value = value.raw().parse().ok().filter(|value: &f64| value.is_finite())?;
            let unit = series.field("unit").filter(|unit| unit.kind() == Kind::String);
            // Each series has a copy of its fragment's name, which an earlier transform can make arbitrarily long.
            name_bytes += fragment.len();
            if readings.len() == MAX_READINGS || name_bytes > MAX_BODY_BYTES {
                return None;
            }
            readings.push(Series::reading(fragment.clone(), name, unit.map_or(Cow::Borrowed(""), Value::text), value));
        }
    }
    Some(readings).filter(|readings| !readings.is_empty())
}

/// One call of `process` or `wake`.
struct Call<'a> {
    settings: Window,
    source: &'a str,
    now: i64,
    state: State<'a>,
    outcome: Outcome,
}

impl<'a> Call<'a> {
    fn new(settings: Window, source: &'a str, state: &'a [u8], now: i64) -> Result<Self, String> {
        Ok(Self { settings, source, now, state: State::decode(state)?, outcome: Outcome::default() })
    }

    /// Sets the deadlines again that were set by another clock, so that a jump of the clock splits no window.
    fn follow_clock_jump(&mut self, message_time: Option<i64>) {
        let Window { length_ms, grace_ms, host, .. } = self.settings;
        for window in &mut self.state.windows {
            let max_delay = window.end - window.start + grace_ms;
            if !(-MIN_CLOCK_JUMP_MS..=2 * max_delay).contains(&(window.deadline - self.now)) {
                let until_end = |time| bounds::containing(time, length_ms, host).end - time;
                let remaining_ms = message_time.filter(|time| time::RANGE.contains(time)).map_or(length_ms, until_end);
                window.deadline = self.now + remaining_ms + grace_ms;
                window.last_deadline = self.now + MAX_OPEN_PERIODS * (length_ms + grace_ms);
            }
        }
    }

    fn add(&mut self, kind: &'a str, time: i64, mut readings: Vec<Series<'a>>) {
        let Window { length_ms, grace_ms, late, host } = self.settings;
        self.close(|window| window.kind == kind && window.end <= time);
        let Range { start, end } = bounds::containing(time, length_ms, host);
        let was_emitted = self.renew_history(kind).contains(time);
        let windows = &mut self.state.windows;
        let mut open = windows.iter().position(|window| (window.kind, window.start, window.end) == (kind, start, end));
        let is_late = open.map_or(was_emitted, |index| windows[index].is_late);
        self.outcome.late = is_late;
        if is_late && late != LatePolicy::Separate {
            self.outcome.passes = late == LatePolicy::Pass;
            return;
        }
        if let Some(index) = open.take_if(|index| !windows[*index].convert(&mut readings, host)) {
            self.close_early(index);
        }
        let windows = &mut self.state.windows;
        let index = open.unwrap_or_else(|| {
            let last_deadline = self.now + MAX_OPEN_PERIODS * (length_ms + grace_ms);
            windows.push(OpenWindow { kind, start, end, is_late, deadline: 0, last_deadline, series: Vec::new() });
            windows.len() - 1
        });
        let window = &mut windows[index];
        window.deadline = window.last_deadline.min(self.now + (end - time) + grace_ms);
        window.add(readings);
    }

    /// Returns the history of a type, and postpones its expiry.
    fn renew_history(&mut self, kind: &'a str) -> &mut History<'a> {
        let histories = &mut self.state.histories;
        let index = histories.iter().position(|history| history.kind == kind);
        let emitted = index.map(|index| histories.remove(index).emitted).unwrap_or_default();
        histories.push(History { kind, expires: self.now + self.settings.retention_ms(), emitted });
        histories.last_mut().expect("invariant: one was just added")
    }

    /// Emits the windows for which `is_due` holds, in the order of their times.
    fn close(&mut self, is_due: impl Fn(&OpenWindow<'a>) -> bool) {
        let mut due: Vec<_> = self.state.windows.extract_if(.., |window| is_due(window)).collect();
        due.sort_by_key(|window| window.start);
        let max_gap = self.settings.max_gap_ms();
        for window in due {
            self.renew_history(window.kind).record(window.start..window.end, max_gap);
            self.outcome.aggregates.push(window.render(self.source, false));
        }
    }

    /// Emits a window without recording it, because the rest of its readings are not late.
    fn close_early(&mut self, index: usize) {
        self.outcome.aggregates.push(self.state.windows.remove(index).render(self.source, true));
    }

    fn finish(mut self) -> Outcome {
        let (now, grace_ms, retention_ms) = (self.now, self.settings.grace_ms, self.settings.retention_ms());
        // A deadline that is much further ahead than it can have been set means that the gateway's clock went back.
        let is_due = |deadline: i64, max_delay: i64| deadline <= now || deadline - now > 2 * max_delay;
        self.close(|window| is_due(window.deadline, window.end - window.start + grace_ms));
        self.state.histories.retain(|history| !is_due(history.expires, retention_ms));
        self.outcome.state = self.encode_within_limits();
        let deadlines = self.state.windows.iter().map(|window| window.deadline);
        let next = deadlines.chain(self.state.histories.iter().map(|history| history.expires)).min();
        self.outcome.wake_after = next.map(|next| u32::try_from(next - now).unwrap_or(u32::MAX));
        self.outcome
    }

    fn encode_within_limits(&mut self) -> Vec<u8> {
        while self.state.windows.len() > MAX_OPEN_WINDOWS {
            self.close_early(0);
        }
        let excess = self.state.histories.len().saturating_sub(MAX_HISTORIES);
        self.state.histories.drain(..excess);
        let encoded = self.state.encode();
        let mut bytes = encoded.len();
        if bytes <= MAX_STATE_BYTES {
            return encoded;
        }
        while let Some(oldest) = self.state.windows.first().filter(|_| bytes > MAX_STATE_BYTES) {
            bytes -= state::window_bytes(oldest);
            self.close_early(0);
        }
        if bytes > MAX_STATE_BYTES {
            self.state.histories.clear();
        }
        self.state.encode()
    }
}
