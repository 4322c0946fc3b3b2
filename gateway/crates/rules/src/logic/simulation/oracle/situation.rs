//! What the checks share.

use jiff::tz::TimeZone;

use crate::logic::simulation::circuit::Circuit;
use crate::logic::simulation::device::DeviceModel;
use crate::logic::simulation::journal::Coverage;

/// Which invariant is broken, and how.
pub(in crate::logic::simulation) type Violation = &'static str;

/// One circuit at one moment.
pub(in crate::logic::simulation) struct Situation<'a> {
    pub(crate) circuit: &'a Circuit,
    pub(crate) device: DeviceModel,
    pub(crate) zone: &'a TimeZone,
    pub(crate) true_ms: i64,
    pub(crate) wall_ms: i64,
    pub(crate) coverage: &'a mut Coverage,
}
