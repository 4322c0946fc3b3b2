//! Collects what users should know about the results of a query.

use std::collections::BTreeMap;

use jiff::tz::TimeZone;
use tidegate_base::counter::CounterDoubt;
use tidegate_base::time::timestamps::format_local;
use tidegate_base::units::Conversion;
use tidegate_core::history_query::page::Notice;

use super::response::HistoryNotice;
use super::values::ResolvedValue;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum NoticeKind {
    Converted,
    MixedUnits,
    KeepsFalling,
    NewHardware,
    NewLevel,
    Unconfirmed,
}

/// The last notice of each kind for each value, so their number is bounded.
#[derive(Default)]
pub(super) struct Notices(BTreeMap<(usize, NoticeKind), Notice>);

impl Notices {
    pub(super) fn add(&mut self, value: usize, notice: Notice) {
        let kind = match notice {
            Notice::FirstUnit | Notice::Unit { conversion: Conversion::Identity, .. } => return,
            Notice::Unit { conversion: Conversion::Linear { .. }, .. } => NoticeKind::Converted,
            Notice::Unit { conversion: Conversion::Impossible, .. } => NoticeKind::MixedUnits,
            Notice::Counter { doubt: CounterDoubt::KeepsFalling, .. } => NoticeKind::KeepsFalling,
            Notice::Counter { doubt: CounterDoubt::NewLevel { .. }, .. } => NoticeKind::NewLevel,
            Notice::Counter { doubt: CounterDoubt::Unconfirmed { .. }, .. } => NoticeKind::Unconfirmed,
            Notice::NewHardware { .. } => NoticeKind::NewHardware,
        };
        self.0.insert((value, kind), notice);
    }

    pub(super) fn describe(&self, values: &[ResolvedValue], zone: &TimeZone) -> Vec<HistoryNotice> {
        let describe = |(&(value, _), notice): (&(usize, NoticeKind), &Notice)| {
            let (text, time) = match notice {
                Notice::FirstUnit => return None,
                Notice::Unit { from, to, conversion } => (conversion.describe(from, to)?, None),
                Notice::Counter { time_ms, doubt } => (doubt.to_string(), Some(format_local(*time_ms, zone))),
                Notice::NewHardware { time_ms, baseline } => {
                    let text = format!("the device was replaced, so counting starts again at {baseline}");
                    (text, Some(format_local(*time_ms, zone)))
                }
            };
            Some(HistoryNotice { value: values[value].address.clone(), time, text })
        };
        self.0.iter().filter_map(describe).collect()
    }
}
