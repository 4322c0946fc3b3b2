//! Divides the desired values of a device between its old and its new hardware.

use super::Reconciler;
use super::desired_value::{DesiredValue, Lifetime, Phase, Progress};
use crate::logic::firing::{Cause, Effect, Target};
use crate::logic::index::InstanceKey;
use crate::spec::{Branch, Name, Upkeep, ValueRef};

/// The addresses in a replacement.
pub(crate) struct HardwareSwap<'a> {
    /// Those of the device that is kept, the usual one first. They have meant the old hardware, and will mean the new one.
    pub(crate) kept: &'a [Name],
    /// Those that the new hardware has had so far.
    pub(crate) new: &'a [Name],
    /// The one that the old hardware gets.
    pub(crate) retired: &'a str,
}

impl HardwareSwap<'_> {
    pub(in crate::logic) fn addresses(&self) -> impl Iterator<Item = &Name> {
        self.kept.iter().chain(self.new)
    }
}

impl Reconciler {
    /// `last_commands` are the safe commands that the rules would send if they were deleted. Each follows its hardware to
    /// the new address, unless a rule sets that value there anyway. Those for other devices are ignored.
    pub(in crate::logic) fn replace_hardware(
        &mut self,
        swap: &HardwareSwap<'_>,
        last_commands: Vec<(InstanceKey, Effect)>,
        now_ms: i64,
    ) {
        let desired = swap.addresses().flat_map(|address| self.table.of_device(address));
        let unfinished = desired.filter(|(_, desired)| desired.is_safe() && desired.is_unsettled());
        let commands: Vec<_> =
            unfinished.map(|(_, desired)| (desired.owner.clone(), desired.command.clone())).collect();
        let of_kept = swap.kept.iter().flat_map(|address| self.table.of_device(address));
        let mut resent = Vec::new();
        for value in of_kept.map(|(value, _)| value.clone()).collect::<Vec<_>>() {
            let target = Target::Value(value.clone());
            self.update(&target, Cause::Replaced, |desired| desired.start_again(now_ms));
            resent.extend(self.table.get(&target).is_some_and(DesiredValue::is_unsettled).then_some(value.value));
        }
        for (owner, mut command) in commands.into_iter().chain(last_commands) {
            let Effect::Set { target, options, .. } = &mut command else { continue };
            let address = if swap.kept.contains(&target.device) {
                swap.retired
            } else if swap.new.contains(&target.device) && !resent.contains(&target.value) {
                &swap.kept[0]
            } else {
                continue;
            };
            *target = ValueRef::new(address, &target.value);
            options.upkeep = Upkeep::default();
            let target = Target::Value(target.clone());
            let mut orphan = DesiredValue::new(command, owner, Branch::Else, Lifetime::Orphan, now_ms);
            orphan.plan_first_attempt(now_ms);
            self.replace(&target, Some(orphan), Cause::Replaced);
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

    /// Plans the command as a retry and not as a repetition, because only a retry may be a driver's first write.
    fn plan_first_attempt(&mut self, now_ms: i64) {
        self.phase = Phase::Failed;
        self.progress.resend_ms = Some(now_ms);
    }
}
