//! `serve --site`: applies a site file at startup.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::bail;
use tidegate_admin::AdminState;
use tidegate_admin::site::{SiteError, apply_at_startup};

use crate::cli::site::apply::change_lines;
use crate::cli::site::reader::SiteFile;

/// The file that the option or else `TIDEGATE_SITE` names. The variable is not left to clap, because it also applies to
/// `tidegate` without arguments, and an empty value means no file.
pub(super) fn path(option: Option<&Path>) -> Option<PathBuf> {
    let from_env = std::env::var_os("TIDEGATE_SITE").filter(|path| !path.is_empty()).map(PathBuf::from);
    option.map(Path::to_owned).or(from_env)
}

pub(super) fn read(path: Option<&Path>) -> anyhow::Result<Option<SiteFile>> {
    match path.map(SiteFile::read).transpose()? {
        Some(file) if file.has_errors() => Err(file.report_errors(Vec::new())),
        file => Ok(file),
    }
}

pub(super) async fn apply(app: &Arc<AdminState>, mut file: SiteFile) -> anyhow::Result<()> {
    match apply_at_startup(app, file.site.take()).await {
        Ok(report) => {
            let changes = change_lines(&report);
            for change in &changes {
                tracing::info!(change, "the site file changed the gateway");
            }
            for warning in file.warning_lines(report.warnings) {
                tracing::warn!(warning, "the site file may have a mistake");
            }
            tracing::info!(changes = changes.len(), "applied the site file");
            Ok(())
        }
        Err(SiteError::Invalid(errors)) => Err(file.report_errors(errors)),
        Err(SiteError::Failed(reason)) => bail!("cannot apply the site file: {reason}"),
    }
}
