//! At a site: downloads, applies and tries the revisions that the central gateway offers.
//!
//! ```text
//! offer ─▶ download ─▶ fill in variables ─▶ store the previous set-up ─▶ apply ─▶ trial ─┬─▶ remove the rest
//!                            └─▶ refused                                                 └─▶ go back
//! ```
//!
//! Each step is stored before it takes effect (`state.rs`), and can be repeated. So a start continues where a power cut
//! has interrupted it, and needs no link for that. The work has its own task, because a revision can replace the link.

mod added_access;
mod attempt;
mod health;
mod link;
mod runner;
mod state;

use std::path::PathBuf;

use parking_lot::Mutex;
use tidegate_base::config::Profile;
use tidegate_core::error::ApiError;
use tidegate_fleet::rollouts::{Manifest, RevisionReport};

pub use self::runner::{record_startup_file, resume_at_startup, run};
use self::state::StoredRevisions;
use crate::AdminState;
use crate::site_file::revision_steps::{ItemHashes, outline};

/// The largest revision that this gateway stores or applies. Both steps need several times its size in memory.
pub(crate) fn max_revision_bytes(app: &AdminState) -> usize {
    const SMALL_PROFILE_BYTES: usize = 8 << 20;
    if app.config.limits.profile == Profile::Small { SMALL_PROFILE_BYTES } else { Manifest::MAX_REVISION_BYTES }
}

/// The revisions of this gateway as a site.
pub struct SiteRevisions {
    /// The file with this gateway's values for the variables.
    variables: Option<PathBuf>,
    state: Mutex<StoredRevisions>,
    /// The items of a startup file that waits for devices.
    postponed_file: Mutex<Option<ItemHashes>>,
}

impl SiteRevisions {
    /// The state is read by [`resume_at_startup`].
    pub fn new(variables: Option<PathBuf>) -> Self {
        Self { variables, state: Mutex::default(), postponed_file: Mutex::default() }
    }
}

/// What the site tells the centre of this output. Returns `None` unless it accepts revisions from there.
pub(crate) async fn report(app: &AdminState, output: u64) -> Result<Option<RevisionReport>, ApiError> {
    if link::link_output(app) != Some(output) {
        return Ok(None);
    }
    // During a change of the set-up, the state says that its hashes are not known yet.
    let before = app.revisions.state.lock().clone();
    let present = ItemHashes::of(&outline(app).await?);
    let after = app.revisions.state.lock().clone();
    Ok(Some(after.report((before == after).then_some(&present))))
}
