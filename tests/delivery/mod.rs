//! Subscriptions, their queues and consumers, and outputs.

mod backlog;
mod consumers;
mod dashboards;
mod failing_clients;
#[cfg(target_os = "linux")]
mod home_assistant;
mod keeping_queues;
pub(crate) mod live_stream;
pub(crate) mod losses;
mod mqtt_consumers;
pub(crate) mod named_subscriptions;
mod non_persistent_topics;
mod notifications;
mod outputs;
pub(crate) mod plain_consumers;
mod refill;
mod replay;
mod shared_consumers;
mod slow_clients;
mod subscription_updates;
mod subscriptions;
pub(crate) mod tokens;
mod topic_quota;
mod topics;
