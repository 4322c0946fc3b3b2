//! `serve --site`: applies a site file at startup.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{anyhow, bail};
use tidegate_base::config::{Config, OnSiteError};
use tidegate_base::text::shorten;
use tidegate_feature::Gateway;
use tidegate_server::access::DEFAULT_TENANT;
use tidegate_site_file::source::{InvalidSiteFile, SiteFile};
use tidegate_site_file::{SiteFileError, SiteFiles, apply_at_startup, has_stored_setup};

use super::args::ServeArgs;
use crate::cli::site_file::apply::change_lines;
use crate::cli::site_file::print_errors;

/// Keeps the status readable. The log has every error in full.
const MAX_REASON_CHARS: usize = 400;

/// A site file, or the reason why the gateway runs without it.
pub(super) type StartupSiteFile = anyhow::Result<SiteFile>;

/// See [`SiteFileError::BlockedByUpload`].
#[derive(Debug)]
struct BlockedByUpload(String);

impl fmt::Display for BlockedByUpload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

pub(super) struct SiteFilePaths {
    pub(super) site: Option<PathBuf>,
    pub(super) variables: Option<PathBuf>,
}

impl SiteFilePaths {
    /// The environment is not left to clap, because it also applies to `tidegate` without arguments, and an empty value
    /// means no file.
    pub(super) fn new(args: &ServeArgs) -> Self {
        let from_env = |name: &str| std::env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        Self {
            site: args.site.clone().or_else(|| from_env("TIDEGATE_SITE")),
            variables: args.variables.clone().or_else(|| from_env("TIDEGATE_VARIABLES")),
        }
    }
}

/// Fails only if the gateway must not start.
pub(super) fn read(paths: &SiteFilePaths, config: &Config, data_dir: &Path) -> anyhow::Result<Option<StartupSiteFile>> {
    let variables = paths.variables.as_deref();
    if config.rollouts.accept_from.is_some() {
        // The errors of the file do not matter if a revision has taken its place, which only the store knows.
        return Ok(paths.site.as_ref().map(|path| SiteFile::read_beside_revisions(path, variables).and_then(validate)));
    }
    let result = match &paths.site {
        Some(path) => SiteFile::read(path, variables).and_then(validate),
        None if variables.is_some() => {
            Err(anyhow!("a variables file needs a site file; add --site, or set TIDEGATE_SITE"))
        }
        None => return Ok(None),
    };
    // Whether a data directory with any content has a setup is known only once the store is open or recovered.
    let may_have_setup = data_dir.read_dir().is_ok_and(|mut entries| entries.next().is_some());
    match result {
        Err(error) if stops_on_error(config, may_have_setup) => Err(print_errors(error)),
        result => Ok(Some(result)),
    }
}

fn stops_on_error(config: &Config, has_setup: bool) -> bool {
    match config.startup.on_site_error {
        OnSiteError::Auto => !has_setup,
        OnSiteError::Stop => true,
        OnSiteError::Continue => false,
    }
}

fn validate(file: SiteFile) -> StartupSiteFile {
    if file.has_errors() { Err(file.report_errors(Vec::new())) } else { Ok(file) }
}

/// Fails only if the gateway must not start.
pub(super) async fn apply(app: &Arc<Gateway>, site: StartupSiteFile) -> anyhow::Result<()> {
    let Err(error) = try_apply(app, site).await else { return Ok(()) };
    // A full or failing store is no error of the file, and must not keep the stored rules from running.
    let is_store_error = app.writer.is_rejecting() && !error.is::<InvalidSiteFile>();
    // In doubt the gateway runs, because its rules may have equipment to switch off.
    let has_setup = has_stored_setup(app).await.unwrap_or(true);
    // The role for uploads must not be enough to stop the gateway.
    let is_blocked = has_setup && error.is::<BlockedByUpload>();
    if stops_on_error(&app.config, has_setup) && !is_store_error && !is_blocked {
        return Err(error);
    }
    // An interrupted file has its own problem, which ends when the gateway has applied the rest.
    if app.state::<SiteFiles>().unfinished.has_journal(&DEFAULT_TENANT.into()) && !error.is::<InvalidSiteFile>() {
        tracing::error!(%error, "the site file is applied only in part");
        return Ok(());
    }
    let reason = match error.downcast_ref::<InvalidSiteFile>().map(|site| &site.lines[..]) {
        Some([only]) => only.clone(),
        Some([first, others @ ..]) => format!("{first} (and {} more in the log)", others.len()),
        _ => format!("{error:#}"),
    };
    tracing::error!(reason, "cannot apply the site file; running with the stored setup");
    let reason = shorten(&reason, MAX_REASON_CHARS);
    *app.state::<SiteFiles>().startup_error.lock() =
        Some(format!("running with the stored setup; correct the file and apply it: {reason}"));
    Ok(())
}

async fn try_apply(app: &Arc<Gateway>, site: StartupSiteFile) -> anyhow::Result<()> {
    let mut file = site.map_err(print_errors)?;
    match apply_at_startup(app, file.site.take(), file.hash).await {
        Ok(report) => {
            let changes = change_lines(&report);
            for change in &changes {
                tracing::info!(change, "the site file changed the gateway");
            }
            for warning in file.warning_lines(report.warnings) {
                tracing::warn!(warning, "the site file has a warning");
            }
            tracing::info!(changes = changes.len(), "applied the site file");
            Ok(())
        }
        Err(SiteFileError::Postponed) => {
            tracing::info!("the site file is applied after the start, because rules must first switch equipment off");
            Ok(())
        }
        Err(SiteFileError::Invalid(errors)) => Err(print_errors(file.report_errors(errors))),
        Err(SiteFileError::BlockedByUpload(reason)) => Err(anyhow!(BlockedByUpload(file.hide_secrets(&reason)))),
        Err(SiteFileError::Failed(reason)) => bail!("cannot apply the site file: {reason}"),
    }
}
