//! What a running gateway remembers about site files.

use parking_lot::Mutex;

use super::item_records::Leftovers;
use super::unfinished::UnfinishedSiteFiles;

/// The state of [`crate::SiteFileFeature`].
#[derive(Default)]
pub struct SiteFiles {
    /// Why the site file was not applied at startup, until an operator applies one.
    pub startup_error: Mutex<Option<String>>,
    /// The site files that are applied only in part.
    pub unfinished: UnfinishedSiteFiles,
    /// The items that have left the site file which is applied at startup.
    pub(crate) leftovers: Leftovers,
}
