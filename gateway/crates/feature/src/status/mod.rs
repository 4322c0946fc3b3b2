//! The types and words in which features report their problems.

mod formatting;
mod section;
mod sentences;

use tidegate_base::message::Tenant;
use tidegate_server::access::{Principal, Role};

pub use self::formatting::{abbreviate_list, percent, tenant_suffix};
pub use self::section::{
    MAX_LISTED_ITEMS, NEARLY_FULL_PERCENT, REFUSAL_WARNING_PERIOD, StatusProblem, StatusProblems, StatusSection,
};
pub use self::sentences::{labelled_rule, problem_sentence};

/// The user for whom the status is collected.
#[derive(Clone, Copy)]
pub struct Viewer<'a> {
    /// A description must not quote what this user may not read.
    pub principal: &'a Principal,
    /// The only tenant whose items the user sees. `None` stands for all tenants.
    pub tenant_filter: Option<&'a Tenant>,
    /// Whether to check what all tenants share, such as the disk.
    pub sees_shared: bool,
}

/// The roles for metrics and statistics may not list devices or their values.
pub fn sees_values(viewer: &Principal) -> bool {
    viewer.allows(Role::InventoryRead) && viewer.allows(Role::MeasurementRead)
}
