//! What a start of the gateway means for a stored desired value.

use tidegate_store::PreviousRun;

use super::desired_value::{DesiredValue, Lifetime, Phase, VERIFICATION_MS};
use crate::logic::firing::Effect;

/// How soon a lease is renewed after its value was loaded.
const RESUMED_RENEWAL_DELAY_MS: i64 = 500;

/// Which settled values a start calls into question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doubt {
    None,
    /// The last commits may be missing, so safe values are compared with the next reports.
    SafeValues,
    /// A run on an unwritable disk may have left the safe states, so they are sent again. A recorded manual change stands.
    UnrecordedRun,
    /// The database is a copy, and anything may have been sent since it was made.
    AnyValue,
}

impl From<PreviousRun> for Doubt {
    fn from(previous_run: PreviousRun) -> Self {
        match previous_run {
            PreviousRun::Clean => Self::None,
            PreviousRun::Unclean => Self::SafeValues,
            PreviousRun::BeforeReboot => Self::UnrecordedRun,
            PreviousRun::Copy | PreviousRun::Degraded => Self::AnyValue,
        }
    }
}

impl DesiredValue {
    /// Continues from the stored part.
    pub(super) fn resume(&mut self, now_ms: i64) {
        self.progress.is_interrupted = self.is_unsettled();
        match self.phase {
            Phase::Sent if self.is_unstored => self.distrust(now_ms),
            Phase::Due => self.distrust(now_ms),
            Phase::Failed => self.plan_retry(now_ms),
            Phase::Settled if self.is_unverified => self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS),
            _ => {}
        }
        // The lease may have expired while the gateway was not running, and the clock may be wrong.
        if let Some(lease) = &mut self.former_lease {
            lease.end_ms = now_ms + lease.duration_ms.max(VERIFICATION_MS);
        }
        // The reports of a failed commit come first, because one of them may show a person's change.
        let upkeep = self.options().upkeep;
        if let Some(interval_ms) = upkeep.lease_ms.and(upkeep.interval_ms()).filter(|_| self.phase == Phase::Settled) {
            self.progress.sent_ms = Some(now_ms + RESUMED_RENEWAL_DELAY_MS - interval_ms);
        }
    }

    /// Call this after a start.
    pub(super) fn review(&mut self, doubt: Doubt, now_ms: i64) {
        if self.phase == Phase::Ended || self.is_manually_changed {
            // A person's change in a backup may be long over, and the rule may have switched on since.
            if doubt == Doubt::AnyValue && self.is_safe() && self.lifetime != Lifetime::Command {
                self.make_due(now_ms);
            }
            return;
        }
        if self.phase != Phase::Settled {
            return;
        }
        let may_have_expired = self.is_held() && self.options().upkeep.lease_ms.is_some();
        let may_have_changed = match doubt {
            Doubt::None | Doubt::SafeValues => false,
            Doubt::UnrecordedRun => self.is_safe(),
            Doubt::AnyValue => self.is_held() || self.is_safe(),
        };
        if may_have_expired || may_have_changed {
            self.distrust(now_ms);
        } else if doubt == Doubt::SafeValues && self.is_safe() && matches!(self.command, Effect::Set { .. }) {
            self.is_unverified = true;
            self.progress.verify_until_ms = Some(now_ms + VERIFICATION_MS);
        }
    }
}
