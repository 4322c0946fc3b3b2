//! Canaries. A canary is another version of one of a subscription's plugins, which handles a share of the sources
//! before it is rolled out to all.
//!
//! Both versions evaluate the canary's messages. This module compares their results and picks the one to use. The
//! current version keeps getting every message, so that its state is complete after a rollback.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits};
use tidegate_plugin::{BuiltInPlugin, PluginFault, PluginInstance, Verdict, World};

use super::consumer::Slot;
use super::subscription_extension::{CanarySpec, PluginPosition, PluginRef, PluginSettings, SubscriptionExtension};

const SLOT_COUNT: f64 = 65_536.0;

/// Converts a share of the sources to a number of slots, rounding up.
fn share_to_slots(share: f64) -> u32 {
    (share * SLOT_COUNT).ceil() as u32
}

/// The body of a PUT request for a canary.
#[derive(Clone, PartialEq, Debug)]
pub struct StartCanaryRequest {
    plugin: String,
    version: Option<u32>,
    settings: Option<PluginSettings>,
    share: f64,
    position: Option<PluginPosition>,
}

impl StartCanaryRequest {
    /// Parses `{"plugin","version","settings","share","place"}`. `plugin` and `share` are required.
    ///
    /// # Errors
    /// The error names the invalid field.
    pub fn parse(body: &[u8], limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let fields = JsonFields::parse(body, limits)?;
        fields.reject_unknown(&["plugin", "version", "settings", "share", "place"])?;
        let (plugin, version, settings) = PluginRef::parse_parts(&fields)?;
        let share = fields.get("share").ok_or_else(|| {
            InvalidInput::new("share", "is required: the fraction of the sources that the canary handles")
        })?;
        let share = json::number(share, "share")?;
        if !(share > 0.0 && share <= 1.0) {
            return Err(InvalidInput::new("share", "must be more than 0 and at most 1"));
        }
        let position = fields
            .get("place")
            .map(|raw| json::string(raw, "place")?.parse().map_err(|reason: &str| InvalidInput::new("place", reason)));
        Ok(Self { plugin, version, settings, share, position: position.transpose()? })
    }

    /// Resolves the request against a subscription. The canary's version may still be unspecified.
    ///
    /// # Errors
    /// Fails if the subscription has no plugin that the canary can replace.
    pub fn into_canary(self, subscription: &SubscriptionExtension, since_ms: i64) -> Result<CanarySpec, InvalidInput> {
        let position = match self.position {
            Some(position) => position,
            None => subscription.position_of(&self.plugin)?,
        };
        let current = subscription
            .plugin_at(position)
            .ok_or_else(|| InvalidInput::new("place", format!("the subscription has no plugin at {position}")))?;
        self.replacing(position, current, since_ms)
    }

    /// Resolves the request against the decoder of an input.
    ///
    /// # Errors
    /// Fails if the request has a `place`.
    pub fn into_decoder_canary(self, current: &PluginRef, since_ms: i64) -> Result<CanarySpec, InvalidInput> {
        if self.position.is_some_and(|position| position != PluginPosition::DECODER) {
            return Err(InvalidInput::new("place", "must be absent, because an input has only one plugin"));
        }
        self.replacing(PluginPosition::DECODER, current, since_ms)
    }

    fn replacing(
        self,
        position: PluginPosition,
        current: &PluginRef,
        since_ms: i64,
    ) -> Result<CanarySpec, InvalidInput> {
        let fragments_plugin = BuiltInPlugin::FragmentsToCopy.name();
        if [current.plugin.as_str(), &self.plugin].contains(&fragments_plugin) {
            let text = format!("'{fragments_plugin}' implements 'fragmentsToCopy' and has no versions");
            return Err(InvalidInput::new("plugin", text));
        }
        let mut settings = self.settings.unwrap_or_else(|| current.settings.clone());
        settings.keep_secrets(Some(&current.settings))?;
        let plugin_ref = PluginRef { plugin: self.plugin, version: self.version, settings };
        Ok(CanarySpec { place: position, named: plugin_ref, share: self.share, since_ms })
    }
}

/// Checks that a canary can take the place of `current`. Both would use the same stored state.
///
/// # Errors
/// Fails if either is a decoder or processor, and they are different plugins.
pub fn check_shared_state(current: &PluginInstance, canary: &PluginInstance) -> Result<(), InvalidInput> {
    let (current, canary) = (current.plugin(), canary.plugin());
    if (current.world().has_stored_state() || canary.world().has_stored_state())
        && current.id().name != canary.id().name
    {
        let text = format!(
            "must be '{}': the canary of a decoder or processor shares its state, so it must be another version or have \
             other settings",
            current.id().name
        );
        return Err(InvalidInput::new("plugin", text));
    }
    Ok(())
}

/// Thresholds for rolling back a canary.
#[derive(Clone, Copy, Debug)]
pub struct CanaryLimits {
    /// Number of messages that the canary must evaluate before its fault rate counts.
    pub min_messages: u64,
    /// Percentage of those messages on which it may fail.
    pub max_fault_percent: u64,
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
    slot_count: u32,
    started_at: Instant,
    statistics: Mutex<CanaryStatistics>,
}

/// Compares the results of a canary and the current version on the same messages. Each message counts as `equal`,
/// `passes_more`, `drops_more` or `bodies_differ`, unless either version failed on it.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct CanaryStatistics {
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
    pub current: VersionStatistics,
    /// Statistics of the canary.
    pub canary: VersionStatistics,
    /// The canary's most recent fault.
    pub last_fault: Option<PluginFault>,
}

/// Statistics of one of the two versions.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct VersionStatistics {
    /// Number of messages on which this version failed.
    pub faults: u64,
    /// CPU time spent on all messages.
    pub cpu_time: Duration,
}

/// A plugin's result and the CPU time that it took.
pub(crate) type TimedResult<T> = (Result<T, PluginFault>, Duration);

impl VersionStatistics {
    fn add<T>(&mut self, (result, time): &TimedResult<T>) {
        self.faults += u64::from(result.is_err());
        self.cpu_time += *time;
    }
}

impl ActiveCanary {
    /// Starts a canary in place of the plugin at `step`. `share` is the fraction of sources that it handles.
    pub fn new(world: World, step: usize, share: f64, instance: PluginInstance) -> Self {
        Self {
            instance,
            world,
            step,
            slot_count: share_to_slots(share),
            started_at: Instant::now(),
            statistics: Mutex::default(),
        }
    }

    /// Whether the canary handles the sources in this slot. A larger share includes all slots of a smaller one.
    #[must_use]
    pub fn covers(&self, slot: Slot) -> bool {
        u32::from(slot) < self.slot_count
    }

    /// Records the comparison, and returns the canary's result. If the canary failed, returns the current version's.
    pub(crate) fn decide<T: Clone + Into<Verdict>>(
        &self,
        current: TimedResult<T>,
        canary: TimedResult<T>,
    ) -> Result<T, PluginFault> {
        self.statistics.lock().compare(&current, &canary);
        canary.0.or(current.0)
    }

    /// The comparison so far.
    #[must_use]
    pub fn statistics(&self) -> CanaryStatistics {
        self.statistics.lock().clone()
    }

    /// When the comparison started.
    #[must_use]
    pub fn started_at(&self) -> Instant {
        self.started_at
    }
}

impl CanaryStatistics {
    fn compare<T: Clone + Into<Verdict>>(&mut self, current: &TimedResult<T>, canary: &TimedResult<T>) {
        // A full state says nothing about the version.
        let has_run = |(result, _): &TimedResult<T>| {
            !matches!(result, Err(PluginFault::Stopped | PluginFault::Loading | PluginFault::StateFull(_)))
        };
        if !(has_run(current) && has_run(canary)) {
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
                (Verdict::Results(current), Verdict::Results(canary)) if current.has_same_results(&canary) => {
                    self.equal += 1;
                }
                (current, canary) if current == canary => self.equal += 1,
                _ => self.bodies_differ += 1,
            },
        }
    }

    /// Returns a reason if the canary must be rolled back: it fails more often than the current version, and either
    /// exceeds the limit or is quarantined or unavailable.
    #[must_use]
    pub fn rollback_reason(&self, limits: CanaryLimits) -> Option<String> {
        let Self { messages, last_fault, .. } = self;
        let fault = last_fault.as_ref()?;
        let (current_faults, canary_faults) = (self.current.faults, self.canary.faults);
        let is_permanent = matches!(fault, PluginFault::Quarantined(_) | PluginFault::Unavailable(_));
        let too_often = *messages >= limits.min_messages && canary_faults * 100 > limits.max_fault_percent * messages;
        (canary_faults > current_faults && (is_permanent || too_often))
            .then(|| format!("it failed on {canary_faults} of {messages} messages, most recently with: {fault}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;

    const LIMITS: CanaryLimits = CanaryLimits { min_messages: 20, max_fault_percent: 5 };

    const MS: Duration = Duration::from_millis(1);

    fn fault() -> PluginFault {
        PluginFault::Trap("unreachable".into())
    }

    #[test]
    fn positions_parse_and_format_like_field_paths() {
        for (text, position) in [
            ("filters[0]", PluginPosition { world: World::Filter, at: 0 }),
            ("transforms[12]", PluginPosition { world: World::Transform, at: 12 }),
        ] {
            assert_eq!((text.parse(), position.to_string().as_str()), (Ok(position), text));
        }
        for text in ["", "filters", "filters[]", "filters[-1]", "filter[0]", "filters[0", "sinks[0]", "filters[0] "] {
            assert!(text.parse::<PluginPosition>().is_err(), "{text}");
        }
    }

    #[test]
    fn results_are_compared_per_message() {
        let mut statistics = CanaryStatistics::default();
        let results = [Ok(true), Ok(false), Err(fault())];
        for current in &results {
            for canary in &results {
                statistics.compare(&(current.clone(), MS), &(canary.clone(), 2 * MS));
            }
        }
        statistics.compare(&(Err(PluginFault::Stopped), MS), &(Ok(true), MS));
        statistics.compare(&(Ok(true), MS), &(Err(PluginFault::Stopped), MS));
        statistics.compare(&(Ok(true), MS), &(Err(PluginFault::Loading), MS));
        let expected = CanaryStatistics {
            messages: 9,
            equal: 2,
            passes_more: 1,
            drops_more: 1,
            bodies_differ: 0,
            current: VersionStatistics { faults: 3, cpu_time: 9 * MS },
            canary: VersionStatistics { faults: 3, cpu_time: 18 * MS },
            last_fault: Some(fault()),
        };
        assert_eq!(statistics, expected);
        let mut statistics = CanaryStatistics::default();
        let body = |text: &'static str| (Ok(Bytes::from_static(text.as_bytes())), MS);
        statistics.compare(&body("a"), &body("a"));
        statistics.compare(&body("a"), &body("b"));
        assert_eq!((statistics.messages, statistics.equal, statistics.bodies_differ), (2, 1, 1));
    }

    #[test]
    fn failing_canary_is_rolled_back() {
        let version_statistics = |faults| VersionStatistics { faults, ..VersionStatistics::default() };
        let failure = |messages, current, canary| {
            let last_fault = (canary > 0).then(fault);
            let (current, canary) = (version_statistics(current), version_statistics(canary));
            CanaryStatistics { messages, current, canary, last_fault, ..CanaryStatistics::default() }
                .rollback_reason(LIMITS)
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
        let quarantined = CanaryStatistics {
            messages: 1,
            canary: version_statistics(1),
            last_fault: Some(PluginFault::Quarantined("it traps".into())),
            ..CanaryStatistics::default()
        };
        assert!(quarantined.rollback_reason(LIMITS).is_some(), "a quarantined canary is never called again");
    }

    #[test]
    fn invalid_requests_name_the_field() {
        let parse = |text: &str| StartCanaryRequest::parse(text.as_bytes(), &JsonLimits::default());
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
        let subscription = SubscriptionExtension::from_request(body).unwrap();
        let canary = |text: &str| parse(text).unwrap().into_canary(&subscription, 7);
        let canary_a = canary(r#"{"plugin":"a","version":2,"share":0.1}"#).unwrap();
        assert_eq!(
            (canary_a.place.to_string().as_str(), canary_a.named.settings.as_str()),
            ("filters[0]", r#"{"x":1.50}"#)
        );
        assert_eq!((canary_a.share, canary_a.named.version, canary_a.since_ms), (0.1, Some(2), 7));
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
        fn share_maps_to_slots(share in 1e-9..=1.0_f64, larger in 0.0..=1.0_f64) {
            let slot_count = f64::from(share_to_slots(share));
            prop_assert!(
                (1.0..=SLOT_COUNT).contains(&slot_count) && (slot_count - share * SLOT_COUNT).abs() < 1.0,
                "{slot_count}"
            );
            prop_assert!(share_to_slots(share.max(larger)) >= share_to_slots(share));
        }
    }
}
