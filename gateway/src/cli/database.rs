//! `tidegate backup`, `tidegate check` and `tidegate recover`: copy, check and repair the database.

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use clap::Args;
use hyper::Method;
use tempfile::NamedTempFile;

use super::accounts::{Reached, Target, hold_database};
use crate::base::data_dir::{self, lock};
use crate::cli::output::{eprint, print};
use crate::store;
use crate::store::{FILE_NAME, RecoverError};

const RUNNING: &str = "the gateway is running: stop it, or make a backup with --url";

/// `tidegate backup`
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    place: Target,
    /// The file to write; it must not exist
    file: PathBuf,
}

/// `tidegate check`
#[derive(Args, Debug)]
pub(crate) struct CheckArgs {
    /// A backup
    #[arg(required_unless_present = "data", conflicts_with = "data")]
    file: Option<PathBuf>,
    /// Data directory of a gateway that is not running
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// `tidegate recover`
#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// Data directory of a gateway that is not running
    #[arg(long, value_name = "DIR", default_value = data_dir::DEFAULT)]
    data: PathBuf,
}

/// Runs `tidegate backup`. The file is there when it is whole, or not at all.
///
/// # Errors
/// When it exists, or cannot be written; refusals of the gateway.
pub(crate) async fn backup(args: BackupArgs) -> anyhow::Result<()> {
    let file = args.file;
    if file.exists() {
        bail!("{} exists already, and is left as it is", file.display());
    }
    let beside = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let unwritable = || format!("{} cannot be written", file.display());
    // Mode 0600; it goes when it is dropped.
    let mut unfinished = NamedTempFile::new_in(beside).with_context(unwritable)?;
    match args.place.reach()? {
        Reached::Gateway(client, _) => {
            let copy = unfinished.as_file_mut();
            client.download(Method::POST, "/tidegate/v1/backup", Bytes::new(), copy).await?;
        }
        Reached::Directory(data) => {
            let _lock = hold_database(&data, RUNNING)?;
            store::copy_stopped(&data.join(FILE_NAME), unfinished.path()).await?;
        }
    }
    unfinished.as_file().sync_all().with_context(unwritable)?;
    unfinished.persist_noclobber(&file).map_err(|error| error.error).with_context(unwritable)?;
    File::open(beside).and_then(|directory| directory.sync_all()).with_context(unwritable)?;
    let bytes = file.metadata().with_context(unwritable)?.len();
    print(&[format!("{} has everything up to now, in {bytes} bytes", file.display())])
}

/// Runs `tidegate check`: prints what is wrong.
///
/// # Errors
/// When anything is, or the database cannot be read.
pub(crate) async fn check(args: CheckArgs) -> anyhow::Result<()> {
    let mut findings = Vec::new();
    let (file, _lock) = match (args.file, args.data) {
        (Some(file), _) => (file, None),
        (None, data) => {
            let data = data.context("a file or --data must say what to check")?;
            let lock = hold_database(&data, RUNNING)?;
            if store::has_missing_log(&data).await {
                findings.push(
                    "the write-ahead log is missing after an unclean stop, so the last commits may be lost".into(),
                );
            }
            (data.join(FILE_NAME), Some(lock))
        }
    };
    if file.is_dir() {
        bail!("{0} is a directory: --data {0} checks the database in it", file.display());
    }
    if !file.is_file() {
        bail!("there is no file {}", file.display());
    }
    // SQLite takes an empty file for an empty database.
    if file.metadata()?.len() == 0 {
        bail!("{} is empty: it holds no database", file.display());
    }
    findings.extend(store::check(&file).await.with_context(|| format!("{} is not sound", file.display()))?);
    if findings.is_empty() {
        return print(&[format!("{} is sound", file.display())]);
    }
    print(&findings)?;
    bail!("{} is not sound; restore a backup, or save its readable rows with `tidegate recover`", file.display())
}

/// Runs `tidegate recover`: prints what was saved and what is lost.
///
/// # Errors
/// When the gateway is running, or the database could not be recovered.
pub(crate) async fn recover(RecoverArgs { data }: RecoverArgs) -> anyhow::Result<()> {
    let failed = || format!("the database in {} was not recovered", data.display());
    // Taking the lock would create the directory.
    if !data.is_dir() {
        return Err(RecoverError::Missing).with_context(failed);
    }
    let _lock = lock(&data)?.context("the gateway is running: stop it first")?;
    let report = store::recover(&data, |step| eprint(&format!("{step} ..."))).await.with_context(failed)?;
    print(&[report])
}
