//! Outputs that select their messages themselves, and own their queue. The API and the site file share this code.
//!
//! Such an output consists of an output, the settings of the topic `output.NAME`, and a tenant-wide subscription
//! that feeds the topic and has the consumer's id. User-chosen topic names cannot contain a dot, so the name alone
//! marks the ownership, and no other subscription or consumer can use the topic.
//!
//! Each part has its own commit. The consumer is created last and deleted first, and a topic without a consumer stores
//! nothing, so the output exists exactly as long as its consumer does. The other parts are removed after a refusal, and
//! at the start after a crash.

pub mod changes;
pub mod limits;
pub mod spec;
