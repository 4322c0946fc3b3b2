//! The site file: `tidegate apply` and `tidegate export`.

pub(super) mod apply;
pub(super) mod export;
pub(super) mod schema;

use tidegate_site_file::source::InvalidSiteFile;

use super::terminal::eprint;

/// Prints the lines of an invalid site file, whose error only counts them.
pub(super) fn print_errors(error: anyhow::Error) -> anyhow::Error {
    for line in error.downcast_ref::<InvalidSiteFile>().iter().flat_map(|file| &file.lines) {
        eprint(line);
    }
    error
}
