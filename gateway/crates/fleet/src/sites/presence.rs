//! Decides whether a site is connected or silent. It uses only monotonic time, so a clock jump changes nothing.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_base::clock::Clock;
use tidegate_engine::output::formats::tidegate::MAX_HEARTBEAT_SECONDS;

/// One lost heartbeat is not an outage.
const SILENT_MS_PER_HEARTBEAT_SECOND: i64 = 2_500;
const SLOW_LINK_MS: i64 = 5_000;
/// While the centre was down, its sites have increased the delay between their attempts.
const RECONNECT_MS: i64 = 90_000;
const MAX_INSTANCES: usize = 32;
/// One delayed poll of an earlier instance causes two returns.
const MAX_INSTANCE_RETURNS: u32 = 2;

/// The state of a site's link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum SiteState {
    /// It is enrolled, and has not connected yet.
    #[default]
    Waiting,
    /// Its heartbeats arrive.
    Connected,
    /// It was connected when the central gateway stopped, and still has time to come back.
    Reconnecting,
    /// It has missed its heartbeats.
    Silent,
    /// Its key is no longer accepted.
    Revoked,
}

impl SiteState {
    /// Whether the link is taken to be up.
    pub(crate) fn is_reachable(self) -> bool {
        matches!(self, Self::Connected | Self::Reconnecting)
    }
}

impl fmt::Display for SiteState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Waiting => "waiting",
            Self::Connected => "connected",
            Self::Reconnecting => "reconnecting",
            Self::Silent => "silent",
            Self::Revoked => "revoked",
        })
    }
}

/// The state of a site, and its last contact. The serialized fields outlast a restart.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Presence {
    pub(super) state: SiteState,
    pub(super) heartbeat_seconds: Option<u32>,
    /// The wall-clock time of the last contact, which is only shown.
    pub(super) last_seen_ms: Option<i64>,
    /// The monotonic time from which silence counts. `None` until the listeners serve.
    #[serde(skip)]
    quiet_since_ms: Option<i64>,
}

impl Presence {
    /// Corrects the stored state after a start. The snapshot can be older than a change of the key.
    pub(super) fn resume(&mut self, is_revoked: bool) {
        self.state = match self.state {
            _ if is_revoked => SiteState::Revoked,
            SiteState::Revoked => SiteState::Waiting,
            SiteState::Connected => SiteState::Reconnecting,
            other => other,
        };
    }

    pub(super) fn record_contact(&mut self, clock: &Clock) {
        self.last_seen_ms = Some(clock.now_ms());
        self.quiet_since_ms = Some(clock.monotonic_ms());
    }

    /// Whether the site must become silent. The first call starts the time of a site that has to reconnect.
    pub(super) fn check_overdue(&mut self, clock: &Clock) -> bool {
        let now_ms = clock.monotonic_ms();
        let quiet_ms = now_ms - *self.quiet_since_ms.get_or_insert(now_ms + RECONNECT_MS);
        let seconds = self.heartbeat_seconds.unwrap_or(MAX_HEARTBEAT_SECONDS);
        self.state.is_reachable() && quiet_ms > max_silence_ms(seconds)
    }
}

fn max_silence_ms(heartbeat_seconds: u32) -> i64 {
    i64::from(heartbeat_seconds) * SILENT_MS_PER_HEARTBEAT_SECOND + SLOW_LINK_MS
}

/// Notices two gateways with one key. Each start of an output is a new instance, and those of one gateway do not
/// alternate.
#[derive(Default)]
pub(super) struct InstanceHistory {
    /// The latest first, each with the monotonic time at which it counts as gone.
    recent: Vec<(u32, i64)>,
    /// How often an earlier instance has come back since the newest began.
    returns: u32,
    /// The monotonic time of the last sign of a second gateway.
    pub(super) conflict_ms: Option<i64>,
    /// Until when that sign counts.
    shared_until_ms: Option<i64>,
}

impl InstanceHistory {
    /// For a site whose key was shared when the centre stopped. The gateways may take their time to connect again.
    pub(super) fn shared_since(now_ms: i64) -> Self {
        Self { conflict_ms: Some(now_ms), shared_until_ms: Some(now_ms + RECONNECT_MS), ..Self::default() }
    }

    pub(super) fn record(&mut self, instance: u32, heartbeat_seconds: u32, now_ms: i64) {
        let index = self.recent.iter().position(|(known, _)| *known == instance);
        match index {
            Some(0) => {}
            Some(_) => self.returns = self.returns.saturating_add(1),
            None => self.returns = 0,
        }
        self.recent.retain(|(known, _)| *known != instance);
        self.recent.insert(0, (instance, now_ms + max_silence_ms(heartbeat_seconds)));
        self.recent.truncate(MAX_INSTANCES);
        if index.is_some_and(|index| index > 0) && self.returns > MAX_INSTANCE_RETURNS {
            self.conflict_ms = Some(now_ms);
            // Either one may be the gateway that is switched off next.
            self.shared_until_ms = Some(self.recent[0].1.max(self.recent[1].1));
        }
    }

    /// How many gateways use the key at present.
    pub(super) fn gateway_count(&self, now_ms: i64) -> usize {
        if self.shared_until_ms.is_none_or(|until_ms| until_ms < now_ms) {
            return 1;
        }
        self.recent.iter().filter(|(_, gone_ms)| *gone_ms >= now_ms).count().max(2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connected(heartbeat_seconds: u32) -> Presence {
        Presence { state: SiteState::Connected, heartbeat_seconds: Some(heartbeat_seconds), ..Presence::default() }
    }

    fn seconds_until_overdue(presence: &mut Presence, clock: &Clock) -> Option<u32> {
        (0..10_000).find(|_| {
            let is_overdue = presence.check_overdue(clock);
            clock.advance(1000);
            is_overdue
        })
    }

    #[test]
    fn silence_depends_on_the_heartbeat_and_not_on_the_wall_clock() {
        for (heartbeat, jump_ms, expected) in [(60, 1 << 40, 156), (60, -1 << 30, 156), (2, 0, 11), (300, 0, 756)] {
            let clock = Clock::manual(1 << 40);
            let mut presence = connected(heartbeat);
            presence.record_contact(&clock);
            clock.jump(jump_ms);
            assert_eq!(seconds_until_overdue(&mut presence, &clock), Some(expected));
        }
    }

    #[test]
    fn after_a_slow_start_a_site_still_has_time_to_reconnect() {
        let clock = Clock::manual(0);
        let mut presence = connected(60);
        presence.resume(false);
        clock.advance(600_000);
        assert_eq!(seconds_until_overdue(&mut presence, &clock), Some(156 + 90));
        presence.resume(true);
        assert_eq!(seconds_until_overdue(&mut presence, &clock), None);
    }
}
