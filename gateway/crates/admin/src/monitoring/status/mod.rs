//! `/tidegate/v1/status`: a health report that names everything that needs attention.
//!
//! Everything except the database's size and growth and the quality of values comes from memory, so the report works
//! while the disk rejects writes, and with thousands of topics.

mod bridge_checks;
mod checks;
mod connection_checks;
mod disk_checks;
mod display_names;
mod formatting;
mod gateway_checks;
mod identity_checks;
mod input_checks;
mod kafka_checks;
mod loss_checks;
mod mqtt_checks;
mod output_checks;
mod plugin_checks;
mod publication_checks;
mod quotes;
mod remedies;
mod replay_checks;
mod report;
mod rule_checks;
mod section;
mod sentences;
mod site_checks;
mod storage_checks;
mod stream_checks;
mod tls_checks;
mod topic_checks;
mod value_checks;

pub use tidegate_base::text::format_bytes;
use tidegate_base::text::pluralize;

pub(crate) use self::checks::{SharedChecks, reads_statistics, sees_all_tenants};
pub(crate) use self::display_names::{consumer_subject, topic_subject};
use self::formatting::{abbreviate_list, percent, tenant_suffix};
pub(crate) use self::input_checks::input_state;
pub(crate) use self::output_checks::output_state;
pub use self::remedies::SILENT_SITE_REMEDY;
pub(crate) use self::report::{ProblemViewer, STATISTICS_READERS, TenantProblem, report, routes, tenant_problems};
pub use self::report::{STATUS_PATH, Status, StatusPart};
pub(crate) use self::section::REFUSAL_WARNING_PERIOD;
use self::section::{NEARLY_FULL_PERCENT, StatusProblem, StatusProblems};
pub(crate) use self::sentences::{labelled_rule, problem_sentence};
pub(crate) use self::site_checks::site_subject;
pub use self::topic_checks::UNFED_QUEUE;
pub(crate) use self::topic_checks::{consumer_state, needs_subscription, topic_state, unread_messages};
pub(crate) use self::value_checks::device_name;
