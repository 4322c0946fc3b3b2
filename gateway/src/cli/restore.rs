//! `tidegate restore`: puts a backup of either form into a data directory.

use std::fs::File;
use std::io;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use clap::Args;
use jiff::Timestamp;
use tidegate_backup::{RestoreOptions, StagedRestore};
use tidegate_base::process::data_dir::{lock, refuse_foreign_links};
use tidegate_base::time::timestamps;

use super::interruption::clean_up_on_signal;
use super::terminal::{ByteProgress, eprint, print};
use crate::features::FEATURES;

/// The data directory of the Debian package's service.
const PACKAGE_DATA_DIR: &str = "/var/lib/tidegate";
const MAX_LISTED_FILES: usize = 3;

/// `tidegate restore`
#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// Backup file, or - for standard input
    file: PathBuf,
    /// Data directory to restore into; created if missing (Debian package: /var/lib/tidegate)
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Directory for the configuration in a complete backup (Debian package: /etc/tidegate)
    #[arg(long, value_name = "DIR")]
    config_dir: Option<PathBuf>,
    /// File with the private key of an encrypted backup
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Replace existing data and files, which are kept in the data directory; also stops the Debian package's service
    #[arg(long)]
    force: bool,
    /// Leave the Debian package's service stopped, as for a downgrade
    #[arg(long)]
    no_start: bool,
}

/// Runs `tidegate restore`.
///
/// # Errors
/// Fails before anything changes if the backup is unusable, or if it would replace files without `--force`.
pub(crate) async fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    let name = if args.file == Path::new("-") { "standard input".to_owned() } else { args.file.display().to_string() };
    let refusal = || format!("cannot restore {name}, and nothing was changed");
    clean_up_on_signal("interrupted; run the restore again")?;
    let staged = stage(&args).await.with_context(refusal)?;
    let has_service = is_package_service(&args.data);
    let was_active = has_service && systemctl("is-active").is_ok();
    if was_active && args.force {
        eprint("stopping the service");
        systemctl("stop").with_context(refusal)?;
    }
    let lock = lock(&args.data).and_then(|lock| lock.context("the gateway is running: stop it first"));
    if lock.is_err() && was_active && args.force {
        systemctl("start")?;
    }
    let lock = lock.with_context(refusal)?;
    let start_commands =
        if has_service { vec!["sudo systemctl start tidegate".to_owned()] } else { staged.start_commands() };
    let mut lines = staged.install()?;
    drop(lock);
    lines.insert(0, format!("Restored {name} into {}.", args.data.display()));
    if has_service {
        lines.push("The passwords are those of the restored gateway, so the one in admin.env may be wrong.".to_owned());
    }
    // Starting the database of an earlier version would upgrade it again.
    let is_upgrade_copy =
        args.file.file_name().is_some_and(|name| name.to_string_lossy().starts_with("before-upgrade-"));
    if is_upgrade_copy {
        lines.extend(describe_upgrade_copy(&args.file));
        lines.push("Now install and start the earlier version. This one would upgrade the database again.".to_owned());
    } else if has_service && !args.no_start {
        print(&std::mem::take(&mut lines))?;
        systemctl("start").context("the service did not start; see `journalctl -u tidegate`")?;
        lines.push("The service is running.".to_owned());
    } else {
        lines.push("To start the gateway:".to_owned());
        lines.extend(start_commands.iter().map(|command| format!("  {command}")));
    }
    print(&lines)
}

/// Names the copy's date, because a later upgrade that made no copy leaves this one in place.
fn describe_upgrade_copy(file: &Path) -> Option<String> {
    let written = file.metadata().and_then(|metadata| metadata.modified()).ok()?;
    let written_ms = Timestamp::try_from(written).ok()?.as_millisecond();
    Some(format!(
        "Readings and rules are now as they were when the copy was made. The file is dated {}.",
        timestamps::format_ms(written_ms)
    ))
}

async fn stage(args: &RestoreArgs) -> anyhow::Result<StagedRestore> {
    let input: Box<dyn Read> = if args.file == Path::new("-") {
        Box::new(io::stdin())
    } else {
        let unpacked_database = args.file.join("data/tidegate.db");
        ensure!(
            !(args.file.join("manifest.json").is_file() && unpacked_database.is_file()),
            "it is an unpacked backup, which cannot be verified; choose the file that `tidegate backup` has written, \
             or {}, which is only the database",
            unpacked_database.display()
        );
        ensure!(!args.file.is_dir(), "it is a directory; name a backup in it, such as the one with the highest number");
        let log = PathBuf::from(format!("{}-wal", args.file.display()));
        ensure!(
            log.metadata().map_or(0, |log| log.len()) == 0,
            "it is a database whose newest data is in {}; make a backup of it with `tidegate backup --data DIR`",
            log.display()
        );
        Box::new(File::open(&args.file)?)
    };
    // Staging opens the replaced database before the directory is locked.
    refuse_foreign_links(&args.data)?;
    let options = RestoreOptions {
        data_dir: &args.data,
        config_dir: args.config_dir.as_deref(),
        identity: args.identity.as_deref(),
        settings: &FEATURES.settings(),
    };
    let mut staged = StagedRestore::stage(ByteProgress::new(input, "read"), &options).await?;
    let replaced = staged.replaced_files()?;
    let mut names: Vec<_> = replaced.iter().take(MAX_LISTED_FILES).map(|file| file.display().to_string()).collect();
    if replaced.len() > MAX_LISTED_FILES {
        names.push(format!("and {} more", replaced.len() - MAX_LISTED_FILES));
    }
    ensure!(
        args.force || replaced.is_empty(),
        "it would replace {}; --force does that, and keeps a copy",
        names.join(", ")
    );
    staged.skip_used_ids(Timestamp::now().as_millisecond()).await?;
    staged.apply_revocations()?;
    Ok(staged)
}

fn is_package_service(data_dir: &Path) -> bool {
    data_dir.canonicalize().is_ok_and(|dir| dir == Path::new(PACKAGE_DATA_DIR))
        && Path::new("/run/systemd/system").exists()
        && systemctl("cat").is_ok()
}

fn systemctl(action: &str) -> anyhow::Result<()> {
    let output = Command::new("systemctl").args([action, "tidegate.service"]).output()?;
    ensure!(output.status.success(), "systemctl {action}: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
