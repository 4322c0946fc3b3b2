//! The revisions of a central gateway, and their roll-outs.
//!
//! A *revision* is a site file with its plugins and tables. It never changes. A *roll-out* offers one revision to some
//! sites, and after its promotion to all. The centre only offers: each site downloads, applies and tries the revision
//! by itself (`revisions/`), and reports how far it has got.
//!
//! A site takes only a roll-out that is newer than its last one. So neither stopping a roll-out nor restoring the
//! centre takes a site back. Going back is a new roll-out of an older revision.

mod files;
mod messages;
mod plan;
mod registry;

pub(crate) use self::files::PART_BYTES;
pub use self::files::{Manifest, RevisionFiles};
pub use self::messages::{AttemptState, RevisionAttempt, RevisionOffer, RevisionReport, RolloutOptions};
pub use self::plan::{RevisionState, Rollout, SiteRevision};
pub use self::registry::{NewRevision, Revision, Rollouts};
