//! `tidegate backup`, `tidegate check` and `tidegate recover`: copy, check and repair the database.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::Args;
use hyper::Method;
use tempfile::NamedTempFile;
use tidegate_admin::api::storage::backup::BACKUP_PATH;
use tidegate_base::process::data_dir;
use tidegate_base::process::data_dir::lock;
use tidegate_store::{FILE_NAME, Installation, RecoverError};

use super::terminal::{eprint, print, print_text};
use super::users_and_tenants::{ResolvedTarget, TargetArgs, lock_database};

const GATEWAY_RUNNING: &str = "the gateway is running: stop it, or make a backup with --url";

/// `tidegate backup`
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Backup file to create; it must not exist
    file: PathBuf,
}

/// `tidegate check`
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Backup file to check
    #[arg(required_unless_present = "data", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Data directory of a stopped gateway
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// `tidegate recover`
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Data directory of a stopped gateway
    #[arg(long, value_name = "DIR", default_value = data_dir::DEFAULT_DATA_DIR)]
    data: PathBuf,
}

/// Runs `tidegate backup`. The file appears atomically, once it is complete.
///
/// # Errors
/// Fails if the file exists or cannot be written, or if the gateway refuses the request.
pub(crate) async fn backup(args: BackupArgs) -> anyhow::Result<()> {
    let file = args.file;
    if file.exists() {
        bail!("{} already exists; choose another file name", file.display());
    }
    let parent_dir = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let write_error = || format!("cannot write {}", file.display());
    // Created with mode 0600, and deleted on drop.
    let mut temp_file = NamedTempFile::new_in(parent_dir).with_context(write_error)?;
    match args.target.resolve()? {
        ResolvedTarget::Gateway(client, _) => {
            let backup_file = temp_file.as_file_mut();
            client.download(Method::POST, BACKUP_PATH, Bytes::new(), backup_file).await?;
        }
        ResolvedTarget::Directory(data) => {
            let _lock = lock_database(&data, GATEWAY_RUNNING).await?;
            tidegate_store::back_up_stopped(&data.join(FILE_NAME), temp_file.path()).await?;
        }
    }
    temp_file.as_file().sync_all().with_context(write_error)?;
    temp_file.persist_noclobber(&file).map_err(|error| error.error).with_context(write_error)?;
    File::open(parent_dir).and_then(|directory| directory.sync_all()).with_context(write_error)?;
    let size = file.metadata().with_context(write_error)?.len();
    let mut lines = restore_needs(&Installation::of_backup(&file).await.unwrap_or_default());
    lines.push(format!("wrote the backup to {} ({size} bytes)", file.display()));
    print(&lines)
}

/// Lists what a restore needs besides the backup. The record is empty if an earlier version last ran the gateway.
fn restore_needs(Installation { settings, files }: &Installation) -> Vec<String> {
    let mut lines = vec!["The backup has only the database. To restore it on another machine, also keep:".to_owned()];
    if files.is_empty() {
        lines.push("  the folder keys in the data directory".to_owned());
        lines.push("  the configuration file and the site file, with the files that they name".to_owned());
    }
    lines.extend(files.iter().map(|(purpose, path)| format!("  {path} ({purpose})")));
    lines.push("  the gateway's options and environment variables (Debian: /etc/tidegate/site/site.env)".to_owned());
    if !settings.is_empty() {
        lines.push("These settings differ from the defaults:".to_owned());
        lines.extend(settings.iter().map(|(key, value)| format!("  {key} = {value}")));
    }
    lines
}

/// Runs `tidegate check` and prints the problems found.
///
/// # Errors
/// Fails if there is a problem, or if the database is unreadable.
pub(crate) async fn check(args: CheckArgs) -> anyhow::Result<()> {
    let mut findings = Vec::new();
    let (file, _lock) = match (args.file, args.data) {
        (Some(file), _) => (file, None),
        (None, data) => {
            let data = data.context("specify a backup file or --data")?;
            let lock = lock_database(&data, GATEWAY_RUNNING).await?;
            if tidegate_store::has_missing_wal(&data).await {
                findings.push(
                    "the write-ahead log is missing after an unclean stop, so the last commits may be lost".into(),
                );
            }
            (data.join(FILE_NAME), Some(lock))
        }
    };
    if file.is_dir() {
        bail!("{0} is a directory: use --data {0} to check the database in it", file.display());
    }
    if !file.is_file() {
        bail!("there is no file {}", file.display());
    }
    // SQLite would accept an empty file as an empty database.
    if file.metadata()?.len() == 0 {
        bail!("{} is empty: it contains no database", file.display());
    }
    let report =
        tidegate_store::check(&file).await.with_context(|| format!("{} failed the integrity check", file.display()))?;
    findings.extend(report.findings);
    if report.newer_chunks > 0 {
        eprint(&format!("chunks not verified because a newer version sealed them: {}", report.newer_chunks));
    }
    if findings.is_empty() {
        return print(&[format!("{} passed the integrity check", file.display())]);
    }
    print(&findings)?;
    bail!(
        "{} failed the integrity check; restore a backup, or save its readable rows with `tidegate recover`",
        file.display()
    )
}

/// Runs `tidegate recover` and prints what was saved and what was lost.
///
/// # Errors
/// Fails if the gateway is running, or if the database cannot be recovered.
pub(crate) async fn recover(RecoverArgs { data }: RecoverArgs) -> anyhow::Result<()> {
    let failure_context = || format!("the database in {} was not recovered", data.display());
    // Taking the lock would create the directory.
    if !data.is_dir() {
        return Err(RecoverError::Missing).with_context(failure_context);
    }
    let _lock = lock(&data)?.context("the gateway is running: stop it first")?;
    let report =
        tidegate_store::recover(&data, |step| eprint(&format!("{step} ..."))).await.with_context(failure_context)?;
    print_text(&report.to_string())
}
