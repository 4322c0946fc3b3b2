//! `tidegate check` and `tidegate recover`: check and repair the database.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::Args;
use tidegate_backup::{RestoreOptions, StagedRestore};
use tidegate_base::process::data_dir;
use tidegate_base::process::data_dir::lock;
use tidegate_store::{FILE_NAME, RecoverError, StoreError};

use super::backup::GATEWAY_RUNNING;
use super::interruption::clean_up_on_signal;
use super::terminal::{eprint, print, print_text};
use super::users_and_tenants::lock_database;

/// `tidegate check`
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// Backup file to check
    #[arg(required_unless_present = "data", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Data directory of a stopped gateway
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// File with the private key of an encrypted backup
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    identity: Option<PathBuf>,
}

/// `tidegate recover`
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Data directory of a stopped gateway
    #[arg(long, value_name = "DIR", default_value = data_dir::DEFAULT_DATA_DIR)]
    data: PathBuf,
}

/// Runs `tidegate check` and prints the problems found.
///
/// # Errors
/// Fails if there is a problem, or if the database is unreadable.
pub(crate) async fn check(args: CheckArgs) -> anyhow::Result<()> {
    let mut findings = Vec::new();
    let is_backup = args.file.is_some();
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
    let failure = || format!("{} failed the integrity check", file.display());
    // Whatever has overwritten the start of a gateway's own database is damage, not a wrong kind of file.
    let unpacked = if is_backup { unpack_archive(&file, args.identity.as_deref()).await } else { Ok(None) };
    let unpacked = unpacked.with_context(|| format!("cannot check {}", file.display()))?;
    let database = unpacked.as_ref().map_or_else(|| file.clone(), StagedRestore::database);
    let report = match tidegate_store::check(&database).await {
        Err(StoreError::Foreign) if is_backup => bail!(
            "{} is the SQLite database of another program; choose a file that `tidegate backup` has written",
            file.display()
        ),
        result => result.with_context(failure)?,
    };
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

/// Unpacks a complete backup into the temporary directory. Returns `None` for a database.
async fn unpack_archive(file: &Path, identity: Option<&Path>) -> anyhow::Result<Option<StagedRestore>> {
    if !tidegate_backup::is_archive(file)? {
        return Ok(None);
    }
    clean_up_on_signal("interrupted; the backup was not checked")?;
    let options = RestoreOptions { data_dir: &std::env::temp_dir(), config_dir: None, identity, settings: &[] };
    StagedRestore::stage(File::open(file)?, &options).await.map(Some)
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
