//! `tidegate backup`: copies the database, or all that a new machine needs.

use std::fs::File;
use std::io;
use std::io::{BufWriter, IsTerminal as _, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use clap::Args;
use hyper::{Method, StatusCode};
use tempfile::NamedTempFile;
use tidegate_api::storage::backup::{BACKUP_PATH, COMPLETE_BACKUP_PATH};
use tidegate_backup::{Contents, Recipient};
use tidegate_base::process::temp_paths::RemoveOnSignal;
use tidegate_site_file::source::find_references;
use tidegate_store::{BackupScope, FILE_NAME, Installation};

use super::client::has_status;
use super::interruption::clean_up_on_signal;
use super::terminal::{ByteProgress, eprint, print};
use super::users_and_tenants::{ResolvedTarget, TargetArgs, lock_database};

pub(super) const GATEWAY_RUNNING: &str = "the gateway is running: stop it, or make a backup with --url";

/// `tidegate backup`
#[derive(Args, Debug)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Backup file to create, which must not exist, or - for standard output
    file: PathBuf,
    /// Include the keys, the configuration and the files that it names, so that `tidegate restore` sets up a new machine
    #[arg(long)]
    complete: bool,
    /// Leave out the history of values
    #[arg(long, requires = "complete")]
    without_history: bool,
    /// Encrypt the backup to this public key of age, which starts with age1
    #[arg(long, value_name = "KEY", requires = "complete")]
    recipient: Option<String>,
}

/// Runs `tidegate backup`. The file appears atomically, once it is complete.
///
/// # Errors
/// Fails if the file exists or cannot be written, or if the gateway refuses the request.
pub(crate) async fn backup(args: BackupArgs) -> anyhow::Result<()> {
    let (file, is_complete) = (args.file.clone(), args.complete);
    clean_up_on_signal("interrupted; the backup was not written")?;
    if file == Path::new("-") {
        ensure!(!io::stdout().is_terminal(), "a backup is not text: redirect standard output, or name a file");
        return write(args, &std::env::temp_dir(), &mut io::stdout().lock()).await;
    }
    if file.exists() {
        bail!("{} already exists; choose another file name", file.display());
    }
    let parent_dir = file.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let write_error = || format!("cannot write {}", file.display());
    // Created with mode 0600, and deleted on drop.
    let mut temp_file = NamedTempFile::new_in(parent_dir).with_context(write_error)?;
    let _remove_on_signal = RemoveOnSignal::new(temp_file.path());
    write(args, parent_dir, temp_file.as_file_mut()).await.map_err(|error| {
        let is_full = error.downcast_ref::<io::Error>().is_some_and(|it| it.kind() == io::ErrorKind::StorageFull);
        if is_full { error.context(write_error()) } else { error }
    })?;
    temp_file.as_file().sync_all().with_context(write_error)?;
    temp_file.persist_noclobber(&file).map_err(|error| error.error).with_context(write_error)?;
    File::open(parent_dir).and_then(|directory| directory.sync_all()).with_context(write_error)?;
    let size = file.metadata().with_context(write_error)?.len();
    let mut lines = Vec::new();
    if !is_complete {
        lines = restore_needs(&Installation::of_backup(&file).await.unwrap_or_default());
    }
    lines.push(format!("wrote the backup to {} ({size} bytes)", file.display()));
    print(&lines)
}

/// The database of a stopped gateway is first copied to `temp_dir`.
async fn write(args: BackupArgs, temp_dir: &Path, output: &mut impl Write) -> anyhow::Result<()> {
    let recipient = args.recipient.as_deref().map(str::parse::<Recipient>).transpose().context("--recipient")?;
    let mut output = BufWriter::new(ByteProgress::new(output, "written"));
    let data = match args.target.resolve()? {
        ResolvedTarget::Gateway(client, _) => {
            let mut query = form_urlencoded::Serializer::new(String::new());
            query.append_pair("withoutHistory", &args.without_history.to_string());
            query.extend_pairs(args.recipient.map(|recipient| ("recipient", recipient)));
            let path = if args.complete {
                format!("{COMPLETE_BACKUP_PATH}?{}", query.finish())
            } else {
                BACKUP_PATH.to_owned()
            };
            let downloaded = client.download(Method::POST, &path, Bytes::new(), &mut output).await;
            let is_unknown = downloaded.as_ref().is_err_and(|error| has_status(error, StatusCode::NOT_FOUND));
            ensure!(!(args.complete && is_unknown), "the gateway is too old for --complete");
            downloaded?;
            return Ok(output.flush()?);
        }
        ResolvedTarget::Directory(data) => data,
    };
    let _lock = lock_database(&data, GATEWAY_RUNNING).await?;
    // The copy is not encrypted, so it must stay off a disk that is not trusted.
    let temp_dir = if recipient.is_some() { &data } else { temp_dir };
    let copy = NamedTempFile::new_in(temp_dir).with_context(|| format!("cannot write to {}", temp_dir.display()))?;
    let _remove_on_signal = RemoveOnSignal::new(copy.path());
    let scope = if args.without_history { BackupScope::WithoutHistory } else { BackupScope::Everything };
    tidegate_store::back_up_stopped(&data.join(FILE_NAME), scope, copy.path()).await?;
    if !args.complete {
        io::copy(&mut copy.as_file(), &mut output)?;
        return Ok(output.flush()?);
    }
    let installation = Installation::of_backup(copy.path()).await.unwrap_or_default();
    if installation.files.is_empty() {
        eprint("warning: the database does not record its configuration, so the backup has only the data and the keys");
    }
    let contents = Contents::collect(&data, &installation, find_references)?.with_scope(scope);
    if let Some(error) = contents.site_errors.first() {
        bail!(
            "{error}\nA restored gateway would not start. Run this command with the gateway's environment variables."
        );
    }
    contents.write(copy.as_file(), recipient.as_ref(), &mut output)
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
    lines.push("`tidegate backup --complete` includes all of this.".to_owned());
    lines
}
