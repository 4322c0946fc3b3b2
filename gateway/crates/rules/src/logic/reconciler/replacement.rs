//! Divides the desired values of a device between its old and its new hardware.

use super::Reconciler;
use super::desired_value::{DesiredValue, Lifetime, Phase, Progress};
use crate::logic::firing::{Cause, Effect, Target};
use crate::logic::index::InstanceKey;
use crate::spec::{Branch, Name, Upkeep, ValueRef};

impl Reconciler {
    /// `last_commands` are the safe commands that the rules would send if they were deleted. Those for other devices are
    /// ignored.
    pub(in crate::logic) fn replace_hardware(
        &mut self,
        addresses: &[Name],
        retired: &str,
        last_commands: Vec<(InstanceKey, Effect)>,
        now_ms: i64,
    ) {
        let mut commands = Vec::new();
        let mut targets = Vec::new();
        for (value, desired) in addresses.iter().flat_map(|address| self.table.of_device(address)) {
            if desired.is_safe() && desired.is_unsettled() {
                commands.push((desired.owner.clone(), desired.command.clone()));
            }
            targets.push(Target::Value(value.clone()));
        }
        for target in targets {
            self.update(&target, Cause::Replaced, |desired| desired.start_again(now_ms));
        }
        for (owner, mut command) in commands.into_iter().chain(last_commands) {
            let Effect::Set { target, options, .. } = &mut command else { continue };
            if addresses.contains(&target.device) {
                *target = ValueRef::new(retired, &target.value);
                options.upkeep = Upkeep::default();
                let target = Target::Value(target.clone());
                let mut orphan = DesiredValue::new(command, owner, Branch::Else, Lifetime::Orphan, now_ms);
                orphan.plan_first_attempt(now_ms);
                self.replace(&target, Some(orphan), Cause::Replaced);
            }
        }
    }
}

impl DesiredValue {
    /// Nothing is known about the new hardware. A person's change at the old one does not apply to it.
    fn start_again(&mut self, now_ms: i64) {
        self.progress = Progress::default();
        self.is_manually_changed = false;
        if self.phase == Phase::AwaitsReading {
            return;
        }
        if self.is_held() || (self.is_safe() && self.is_unsettled()) {
            self.plan_first_attempt(now_ms);
        } else {
            self.end();
        }
    }

    /// A command that has reached nobody may be the first one of a driver, which a repetition may not.
    fn plan_first_attempt(&mut self, now_ms: i64) {
        self.phase = Phase::Failed;
        self.progress.resend_ms = Some(now_ms);
    }
}
