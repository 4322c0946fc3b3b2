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
use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use tidegate_base::config::Profile;
use tidegate_core::error::ApiError;
use tidegate_site_file::SetupSource;

use crate::link::SiteLinks;
use crate::rollouts::{Manifest, RevisionReport};

pub(crate) use self::runner::run;
use tidegate_feature::Gateway;
use tidegate_site_file::revision_steps::{ItemHashes, outline};

use self::state::StoredRevisions;

/// The largest revision that this gateway stores or applies. Both steps need several times its size in memory.
pub(crate) fn max_revision_bytes(app: &Gateway) -> usize {
    const SMALL_PROFILE_BYTES: usize = 8 << 20;
    if app.config.limits.profile == Profile::Small { SMALL_PROFILE_BYTES } else { Manifest::MAX_REVISION_BYTES }
}

/// The revisions of this gateway as a site.
pub(crate) struct SiteRevisions {
    /// The links of this gateway as a site. Set at startup.
    pub(crate) links: OnceLock<Arc<SiteLinks>>,
    /// The file with this gateway's values for the variables.
    variables: Option<PathBuf>,
    state: Mutex<StoredRevisions>,
    /// The items of a startup file that waits for devices.
    postponed_file: Mutex<Option<ItemHashes>>,
}

impl SiteRevisions {
    /// The state is read by [`SetupSource::resume`].
    pub(crate) fn new(variables: Option<PathBuf>) -> Self {
        Self { links: OnceLock::new(), variables, state: Mutex::default(), postponed_file: Mutex::default() }
    }
}

impl SetupSource for SiteRevisions {
    fn is_in_use(&self, app: &Gateway) -> bool {
        app.config.rollouts.accept_from.is_some()
    }

    fn resume<'a>(&self, app: &'a Gateway) -> BoxFuture<'a, Result<bool, ApiError>> {
        runner::resume_at_startup(app)
    }

    fn record_startup_file<'a>(&self, app: &'a Gateway, document: &'a Value) -> BoxFuture<'a, Result<(), ApiError>> {
        Box::pin(runner::record_startup_file(app, document))
    }
}

/// What the site tells the centre of this output. Returns `None` unless it accepts revisions from there.
pub(crate) async fn report(app: &Gateway, output: u64) -> Result<Option<RevisionReport>, ApiError> {
    if link::link_output(app) != Some(output) {
        return Ok(None);
    }
    // During a change of the set-up, the state says that its hashes are not known yet.
    let before = app.state::<SiteRevisions>().state.lock().clone();
    let present = ItemHashes::of(app, &outline(app).await?);
    let after = app.state::<SiteRevisions>().state.lock().clone();
    Ok(Some(after.report(app.features, (before == after).then_some(&present))))
}
