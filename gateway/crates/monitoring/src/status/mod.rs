//! `/tidegate/v1/status`: a health report that names everything that needs attention.
//!
//! Everything except the database's size and growth and the quality of values comes from memory, so the report works
//! while the disk rejects writes, and with thousands of topics.

mod bridge_checks;
mod checks;
mod connection_checks;
mod disk_checks;
mod display_names;
mod gateway_checks;
mod identity_checks;
mod input_checks;
mod lines;
mod loss_checks;
mod mqtt_checks;
mod output_checks;
mod plugin_checks;
mod publication_checks;
mod quotes;
mod remedies;
mod replay_checks;
pub mod report;
mod rule_checks;
mod storage_checks;
mod tls_checks;
mod topic_checks;
mod value_checks;

pub use self::checks::{SharedChecks, reads_statistics, sees_all_tenants};
pub(crate) use self::display_names::{consumer_subject, topic_subject};
pub use self::input_checks::input_state;
pub use self::output_checks::output_state;
pub use self::remedies::SILENT_SITE_REMEDY;
pub(crate) use self::report::routes;
pub use self::report::{
    ProblemViewer, STATISTICS_READERS, STATUS_PATH, Status, StatusPart, TenantProblem, report, tenant_problems,
};
pub use self::topic_checks::{UNFED_QUEUE, consumer_state, needs_subscription, topic_state, unread_messages};
pub(crate) use self::value_checks::device_name;
