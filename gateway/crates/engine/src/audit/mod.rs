//! Writes the audit log. The crate `audit` decides which requests are recorded, and reads, trims and forwards the log.
//!
//! The code that accepts a request knows *who* acts, and the code that stores an item knows *what* changes. They meet
//! in an [`AuditScope`], which belongs to the current task, so the layers between them cannot forget to pass it on:
//!
//! 1. A request, the startup or an offline command opens a scope for its [`Actor`].
//! 2. Directly before it commits, the code that stores an item calls [`change`] or [`action`].
//! 3. The task's next commit takes these entries along, so that both are stored or neither.
//! 4. If the work succeeds, [`AuditScope::finish`] commits the entries that are left. A request that has described
//!    nothing gets its default entry.
//!
//! Outside a scope, as on the path of device data, each of these calls is one read of a thread-local.

mod entry;
mod scope;
mod view;

use serde_json::Value;

use self::entry::PendingEntry;
pub use self::entry::{Actor, AuditRecord};
pub use self::scope::{AuditScope, attach, identify, skip, suspended};
pub use self::view::{FieldChange, View};

/// The API of an entry's message to an output, and its `type`.
pub const AUDIT: &str = "audit";

/// Describes that the next commit creates, updates or deletes an item. `views` returns it before and afterwards, with
/// `None` where it does not exist.
pub fn change(kind: &'static str, name: &str, views: impl FnOnce() -> (Option<View>, Option<View>)) {
    if let Some(scope) = AuditScope::current()
        && let Some(entry) = PendingEntry::for_change(kind, name, &views())
    {
        scope.add(entry);
    }
}

/// Describes anything else that the next commit does. `details` returns a JSON object without secrets.
pub fn action(action: &'static str, kind: &'static str, name: &str, details: impl FnOnce() -> Value) {
    if let Some(scope) = AuditScope::current() {
        scope.add(PendingEntry::new(action, kind, name, view::differences(None, Some(&View::public(details())))));
    }
}
