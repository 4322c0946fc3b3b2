//! What the end of its rule's state, an edit of that rule or its deletion means for a desired value.

use super::desired_value::{DesiredValue, Lifetime, Phase};
use crate::logic::firing::Effect;
use crate::logic::values::MINUTE_MS;

/// No user can cancel a publication or a refused command, so those of a deleted rule are given up at this age.
const MAX_ORPHAN_AGE_MS: i64 = 7 * 24 * 60 * MINUTE_MS;

impl DesiredValue {
    pub(in crate::logic) fn lasts_with_state(&self) -> bool {
        self.lifetime == Lifetime::State
    }

    pub(in crate::logic) fn is_orphan(&self) -> bool {
        self.lifetime == Lifetime::Orphan
    }

    /// Whether its rule has ended so long ago that it may be given up.
    pub(super) fn is_old_orphan(&self, now_ms: i64) -> bool {
        self.is_orphan() && now_ms - self.orphaned_ms.unwrap_or(self.requested_ms) > MAX_ORPHAN_AGE_MS
    }

    /// Whether it stays desired once it is settled.
    pub(super) fn is_held(&self) -> bool {
        matches!(self.lifetime, Lifetime::State | Lifetime::UntilReplaced) && self.phase != Phase::Ended
    }

    /// The state of its rule has ended.
    pub(super) fn release(&mut self) {
        self.lifetime = Lifetime::Command;
        if !self.is_safe() && !matches!(self.phase, Phase::Sent | Phase::Settled) {
            self.end();
        }
    }

    /// Its rule has been edited.
    pub(super) fn adapt(&mut self, command: Effect, lifetime: Lifetime, now_ms: i64) {
        let has_other_lease = command.options().upkeep.lease_ms != self.options().upkeep.lease_ms;
        let becomes_safe = command.options().is_safe && !self.is_safe();
        // The delivery of a publication is followed only if it is safe.
        let may_be_lost =
            matches!(self.phase, Phase::Failed | Phase::AwaitsReading) || matches!(command, Effect::Publish { .. });
        self.former_lease = self.remaining_lease(now_ms);
        self.command = command;
        self.lifetime = lifetime;
        if lifetime == Lifetime::Command {
            self.release();
        } else if becomes_safe && may_be_lost {
            self.make_due(now_ms);
        } else if has_other_lease && matches!(self.phase, Phase::Sent | Phase::Settled) && !self.is_manually_changed {
            // The device's timer still has the old duration.
            self.make_due(now_ms);
        }
    }

    pub(super) fn make_orphan(&mut self, now_ms: i64) {
        if !self.is_orphan() {
            self.orphaned_ms = Some(now_ms);
        }
        self.lifetime = Lifetime::Orphan;
        self.progress.failures = 0;
        if self.phase != Phase::Sent {
            self.make_due(now_ms);
        }
    }
}
