//! Reads the files of Mosquitto 1.6 to 2.1.
//!
//! A read error must not widen permissions. Skipping a line that grants something is safe. If a line or a file may
//! restrict something, the users that it could concern are left out, and an import after the correction adds them.
//!
//! Findings name a line by its file and number, and do not quote its value, which may be a password.

mod acl;
mod bridges;
mod config;
mod listeners;
mod passwords;
mod persistence;
mod skipped_options;
mod source;
#[cfg(test)]
mod tests;
mod users;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tidegate_api::import::document::{ImportedBridge, ImportedMessage, ImportedUser};
use tidegate_base::text::file_kind::{ExpectedFile, FileKind};

use self::config::MosquittoConfig;
pub(super) use self::source::Findings;
use self::source::{PathResolver, read_lines_of_kind};

const CONFIGURATION_FILE: ExpectedFile = ExpectedFile {
    name: "Mosquitto's configuration",
    accepts: &[FileKind::Empty],
    advice: "choose mosquitto.conf, which names the other files",
};

#[derive(clap::Args, Debug, Default)]
pub(super) struct ReadOptions {
    /// Import the users and rights of this listener only, if the listeners differ
    #[arg(long, value_name = "PORT")]
    listener: Option<u16>,
    /// Admit clients without a password on all listeners, even if Mosquitto did so only on some, or only by default
    #[arg(long)]
    allow_anonymous: bool,
    /// Look for the files below FROM in TO, as in /mosquitto=/srv/mosquitto for a container's volume; can be repeated
    #[arg(long, value_name = "FROM=TO", value_parser = parse_mapping)]
    map_path: Vec<(PathBuf, PathBuf)>,
}

fn parse_mapping(text: &str) -> Result<(PathBuf, PathBuf), &'static str> {
    let (from, to) = text.split_once('=').ok_or("write two folders, as in /mosquitto=/srv/mosquitto")?;
    Ok((from.into(), to.into()))
}

/// What Mosquitto's files describe, in the gateway's form.
pub(super) struct BrokerContents {
    pub(super) users: Vec<ImportedUser>,
    pub(super) bridges: Vec<ImportedBridge>,
    pub(super) retained: Vec<ImportedMessage>,
    /// Lines for the gateway's configuration file.
    pub(super) listener_settings: Vec<String>,
    pub(super) findings: Findings,
}

/// Reads a configuration file, and the files that it names.
pub(super) fn read(file: &Path, options: &ReadOptions) -> anyhow::Result<BrokerContents> {
    let lines =
        read_lines_of_kind(file, &CONFIGURATION_FILE).with_context(|| format!("cannot read {}", file.display()))?;
    let paths = PathResolver { config_file: file, mappings: &options.map_path };
    let mut findings = Findings::default();
    let mut config = MosquittoConfig::parse(&lines, &paths, &mut findings);
    if let Some(port) = options.listener {
        config.listeners.retain(|listener| listener.port == port);
        ensure!(!config.listeners.is_empty(), "{} has no listener on port {port}", file.display());
    }
    let listener_settings = listeners::gateway_settings(&config.listeners, &mut findings);
    let users = users::collect(&config, options.allow_anonymous, &mut findings);
    let bridges = bridges::convert_all(&config, &paths, &mut findings);
    let retained = match config.persistence.path() {
        Some(path) => persistence::read_retained(&paths.resolve(path), &mut findings),
        None => Vec::new(),
    };
    findings.remove_repeated_problems();
    if users.is_empty() && bridges.is_empty() && retained.is_empty() && findings.problems.is_empty() {
        findings.problem(&file.display().to_string(), "found nothing to import; is this the main configuration file?");
    }
    Ok(BrokerContents { users, bridges, retained, listener_settings, findings })
}
