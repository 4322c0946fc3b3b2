//! Canaries. A canary is another version of one of a subscription's plugins, which handles a share of the sources
//! before it is rolled out to all.
//!
//! Both versions evaluate the canary's messages. This module compares their results and picks the one to use. The
//! current version keeps getting every message, so that its state is complete after a rollback.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::consumer::Slot;
use super::subscription_extension::{Canary, Extension, PluginSettings, PluginSlot, PluginUse};
use crate::base::json::{self, InvalidInput, JsonFields, JsonLimits};
use crate::plugin::{BuiltInPlugin, PluginFault, PluginInstance, Verdict, World};

const SLOTS: f64 = 65_536.0;

/// Converts a share of the sources to a number of slots, rounding up.
fn slots(share: f64) -> u32 {
    (share * SLOTS).ceil() as u32
}

/// The body of a PUT request for a canary.
#[derive(Clone, PartialEq, Debug)]
pub struct CanaryRequest {
    plugin: String,
    version: Option<u32>,
    settings: Option<PluginSettings>,
    share: f64,
    place: Option<PluginSlot>,
}

impl CanaryRequest {
    /// Parses `{"plugin","version","settings","share","place"}`. `plugin` and `share` are required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(body: &[u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let members = JsonFields::parse(body, limits)?;
        members.reject_unknown(&["plugin", "version", "settings", "share", "place"])?;
        let (plugin, version, settings) = PluginUse::parts(&members)?;
        let share = members.get("share").ok_or_else(|| {
            InvalidInput::new("share", "is required: the fraction of the sources that the canary handles")
        })?;
        let share = json::number(share, "share")?;
        if !(share > 0.0 && share <= 1.0) {
            return Err(InvalidInput::new("share", "must be more than 0 and at most 1"));
        }
        let place = members
            .get("place")
            .map(|raw| json::string(raw, "place")?.parse().map_err(|reason: &str| InvalidInput::new("place", reason)));
        Ok(Self { plugin, version, settings, share, place: place.transpose()? })
    }

    /// Resolves the request against a subscription. The canary's version may still be unspecified.
    ///
    /// # Errors
    /// Fails if the subscription has no plugin that the canary can replace.
    pub fn of(self, subscription: &Extension, since_ms: i64) -> Result<Canary, InvalidInput> {
        let place = match self.place {
            Some(place) => place,
            None => subscription.place_of(&self.plugin)?,
        };
        let current = subscription
            .at(place)
            .ok_or_else(|| InvalidInput::new("place", format!("the subscription has no plugin at {place}")))?;
        let fragments = BuiltInPlugin::FragmentsToCopy.name();
        if [current.plugin.as_str(), &self.plugin].contains(&fragments) {
            let text = format!("'{fragments}' implements 'fragmentsToCopy' and has no versions");
            return Err(InvalidInput::new("plugin", text));
        }
        let settings = self.settings.unwrap_or_else(|| current.settings.clone());
        let named = PluginUse { plugin: self.plugin, version: self.version, settings };
        Ok(Canary { place, named, share: self.share, since_ms })
    }
}

/// Thresholds for rolling back a canary.
#[derive(Clone, Copy, Debug)]
pub struct CanaryLimits {
    /// Number of messages that the canary must evaluate before its fault rate counts.
    pub messages: u64,
    /// Percentage of those messages on which it may fail.
    pub fault_percent: u64,
}

/// A running canary.
#[derive(Debug)]
pub struct ActiveCanary {
    /// The canary's plugin instance.
    pub instance: PluginInstance,
    /// Whether the canary replaces a filter or a transform, and at which index.
    pub(super) world: World,
    pub(super) step: usize,
    /// The canary handles the slots below this number.
    slots: u32,
    since: Instant,
    figures: Mutex<Figures>,
}

/// Compares the results of a canary and the current version on the same messages. Each message counts as `equal`,
/// `passes_more`, `drops_more` or `bodies_differ`, unless either version failed on it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Figures {
    /// Messages that both versions evaluated.
    pub messages: u64,
    /// Same verdict, same body.
    pub equal: u64,
    /// Messages that the canary passes and the current version drops.
    pub passes_more: u64,
    /// Messages that the canary drops and the current version passes.
    pub drops_more: u64,
    /// Messages whose transformed bodies are not byte for byte the same.
    pub bodies_differ: u64,
    /// Statistics of the current version.
    pub current: Side,
    /// Statistics of the canary.
    pub canary: Side,
    /// The canary's most recent fault.
    pub last_fault: Option<PluginFault>,
}

/// Statistics of one of the two versions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Side {
    /// Number of messages on which this version failed.
    pub faults: u64,
    /// CPU time spent on all messages.
    pub processor_time: Duration,
}

/// A plugin's result and the CPU time that it took.
pub type Judged<T> = (Result<T, PluginFault>, Duration);

impl Side {
    fn add<T>(&mut self, (answer, time): &Judged<T>) {
        self.faults += u64::from(answer.is_err());
        self.processor_time += *time;
    }
}

impl ActiveCanary {
    pub(super) fn new(world: World, step: usize, share: f64, instance: PluginInstance) -> Self {
        Self { instance, world, step, slots: slots(share), since: Instant::now(), figures: Mutex::default() }
    }

    /// Whether the canary handles the sources in this slot. A larger share includes all slots of a smaller one.
    #[must_use]
    pub fn takes(&self, slot: Slot) -> bool {
        u32::from(slot) < self.slots
    }

    /// Records the comparison, and returns the canary's result. If the canary failed, returns the current version's.
    pub fn decide<T: Clone + Into<Verdict>>(&self, current: Judged<T>, canary: Judged<T>) -> Result<T, PluginFault> {
        self.figures.lock().unwrap_or_else(PoisonError::into_inner).compare(&current, &canary);
        canary.0.or(current.0)
    }

    /// The comparison so far.
    #[must_use]
    pub fn figures(&self) -> Figures {
        self.figures.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// When the comparison started.
    #[must_use]
    pub fn since(&self) -> Instant {
        self.since
    }
}

impl Figures {
    fn compare<T: Clone + Into<Verdict>>(&mut self, current: &Judged<T>, canary: &Judged<T>) {
        let was_asked = |(answer, _): &Judged<T>| !matches!(answer, Err(PluginFault::Stopped | PluginFault::Loading));
        if !(was_asked(current) && was_asked(canary)) {
            return;
        }
        self.messages += 1;
        self.current.add(current);
        self.canary.add(canary);
        match (&current.0, &canary.0) {
            (_, Err(fault)) => self.last_fault = Some(fault.clone()),
            (Err(_), Ok(_)) => {}
            (Ok(current), Ok(canary)) => match (current.clone().into(), canary.clone().into()) {
                (Verdict::Drop, Verdict::Pass) => self.passes_more += 1,
                (Verdict::Pass, Verdict::Drop) => self.drops_more += 1,
                (current, canary) if current == canary => self.equal += 1,
                _ => self.bodies_differ += 1,
            },
        }
    }

    /// Returns a reason if the canary must be rolled back: it fails more often than the current version, and either
    /// exceeds the limit or is quarantined or unavailable.
    #[must_use]
    pub fn failure(&self, limits: CanaryLimits) -> Option<String> {
        let Self { messages, last_fault, .. } = self;
        let last = last_fault.as_ref()?;
        let (current_faults, canary_faults) = (self.current.faults, self.canary.faults);
        let for_good = matches!(last, PluginFault::Quarantined(_) | PluginFault::Unavailable(_));
        let too_often = *messages >= limits.messages && canary_faults * 100 > limits.fault_percent * messages;
        (canary_faults > current_faults && (for_good || too_often))
            .then(|| format!("it failed on {canary_faults} of {messages} messages, most recently with: {last}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const LIMITS: CanaryLimits = CanaryLimits { messages: 20, fault_percent: 5 };

    const MS: Duration = Duration::from_millis(1);

    fn fault() -> PluginFault {
        PluginFault::Trap("unreachable".into())
    }

    #[test]
    fn places_are_written_like_the_fields_that_errors_name() {
        for (text, place) in [
            ("filters[0]", PluginSlot { world: World::Filter, at: 0 }),
            ("transforms[12]", PluginSlot { world: World::Transform, at: 12 }),
        ] {
            assert_eq!((text.parse(), place.to_string().as_str()), (Ok(place), text));
        }
        for text in ["", "filters", "filters[]", "filters[-1]", "filter[0]", "filters[0", "sinks[0]", "filters[0] "] {
            assert!(text.parse::<PluginSlot>().is_err(), "{text}");
        }
    }

    #[test]
    fn the_answers_are_compared_message_by_message() {
        let mut figures = Figures::default();
        let answers = [Ok(true), Ok(false), Err(fault())];
        for current in &answers {
            for canary in &answers {
                figures.compare(&(current.clone(), MS), &(canary.clone(), 2 * MS));
            }
        }
        figures.compare(&(Err(PluginFault::Stopped), MS), &(Ok(true), MS));
        figures.compare(&(Ok(true), MS), &(Err(PluginFault::Stopped), MS));
        figures.compare(&(Ok(true), MS), &(Err(PluginFault::Loading), MS));
        let expected = Figures {
            messages: 9,
            equal: 2,
            passes_more: 1,
            drops_more: 1,
            bodies_differ: 0,
            current: Side { faults: 3, processor_time: 9 * MS },
            canary: Side { faults: 3, processor_time: 18 * MS },
            last_fault: Some(fault()),
        };
        assert_eq!(figures, expected);
        let mut figures = Figures::default();
        let body = |text: &'static str| (Ok(Bytes::from_static(text.as_bytes())), MS);
        figures.compare(&body("a"), &body("a"));
        figures.compare(&body("a"), &body("b"));
        assert_eq!((figures.messages, figures.equal, figures.bodies_differ), (2, 1, 1));
    }

    #[test]
    fn a_canary_that_fails_too_often_is_taken_back() {
        let side = |faults| Side { faults, ..Side::default() };
        let failure = |messages, current, canary| {
            let last_fault = (canary > 0).then(fault);
            let (current, canary) = (side(current), side(canary));
            Figures { messages, current, canary, last_fault, ..Figures::default() }.failure(LIMITS)
        };
        for (messages, current, canary) in [(0, 0, 0), (19, 0, 19), (20, 0, 1), (100, 0, 5), (100, 50, 50)] {
            assert_eq!(failure(messages, current, canary), None, "{messages} {current} {canary}");
        }
        for (messages, current, canary) in [(20, 0, 2), (100, 0, 6), (100, 50, 51)] {
            assert!(failure(messages, current, canary).is_some(), "{messages} {current} {canary}");
        }
        assert_eq!(
            failure(20, 0, 2).unwrap(),
            "it failed on 2 of 20 messages, most recently with: the plugin failed: unreachable"
        );
        let in_quarantine = Figures {
            messages: 1,
            canary: side(1),
            last_fault: Some(PluginFault::Quarantined("it traps".into())),
            ..Figures::default()
        };
        assert!(in_quarantine.failure(LIMITS).is_some(), "a quarantined canary is never called again");
    }

    #[test]
    fn a_request_says_what_is_wrong_with_it() {
        let parse = |text: &str| CanaryRequest::parse(text.as_bytes(), &JsonLimits::default());
        for (text, expected) in [
            ("[]", ""),
            (r#"{"share":1}"#, "plugin: must name a plugin"),
            (r#"{"plugin":"a"}"#, "share: is required"),
            (r#"{"plugin":"a","share":0}"#, "share: must be more than 0 and at most 1"),
            (r#"{"plugin":"a","share":1.01}"#, "share: must be more than 0"),
            (r#"{"plugin":"a","share":"1"}"#, "share: "),
            (r#"{"plugin":"a","share":1,"place":"filters"}"#, "place: must be like 'filters[0]'"),
            (r#"{"plugin":"a","share":1,"version":0}"#, "version: must be a positive integer"),
            (r#"{"plugin":"a","share":1,"x":1}"#, "x: is not a known field"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
        let body = br#"{"context":"tenant","subscription":"s","tidegate":{
            "filters":[{"plugin":"a","version":1,"settings":{"x":1.50}},{"plugin":"b","version":1},{"plugin":"b","version":1}],
            "transforms":[{"plugin":"c","version":7}]}}"#;
        let subscription = Extension::of(body).unwrap();
        let canary = |text: &str| parse(text).unwrap().of(&subscription, 7);
        let of_a = canary(r#"{"plugin":"a","version":2,"share":0.1}"#).unwrap();
        assert_eq!((of_a.place.to_string().as_str(), of_a.named.settings.as_str()), ("filters[0]", r#"{"x":1.50}"#));
        assert_eq!((of_a.share, of_a.named.version, of_a.since_ms), (0.1, Some(2), 7));
        let other = canary(r#"{"plugin":"z","settings":[],"share":1,"place":"transforms[0]"}"#).unwrap();
        assert_eq!((other.named.plugin.as_str(), other.named.settings.as_str()), ("z", "[]"));
        for (text, expected) in [
            (r#"{"plugin":"z","share":1}"#, "plugin: the subscription does not use 'z'"),
            (r#"{"plugin":"b","share":1}"#, "place: is required, because the subscription uses 'b' more than once"),
            (r#"{"plugin":"b","share":1,"place":"filters[3]"}"#, "place: the subscription has no plugin at filters[3]"),
        ] {
            let error = canary(text).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{text}: {error}");
        }
    }

    proptest! {
        /// The share is accurate to one slot, and a larger share never has fewer slots.
        #[test]
        fn a_share_is_a_part_of_the_slots(share in 1e-9..=1.0_f64, larger in 0.0..=1.0_f64) {
            let of = f64::from(slots(share));
            prop_assert!((1.0..=SLOTS).contains(&of) && (of - share * SLOTS).abs() < 1.0, "{of}");
            prop_assert!(slots(share.max(larger)) >= slots(share));
        }
    }
}
