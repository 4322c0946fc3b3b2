//! The parts of a site file that features and the API share: its sections, and the errors of its fields.

pub mod field_errors;
mod outline;
mod section;

pub use self::outline::{ItemKind, SectionOutline, SectionShape};
pub use self::section::{PlannedItem, Section, SectionPlan, SiteFileItem, StoredItem};
