//! `tidegate rollout`: store a site file as a revision, and roll it out to the sites of a central gateway.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};
use tidegate_base::text::format_bytes;
use tidegate_base::text::text_encoding::read_file;
use tidegate_base::time::duration;
use tidegate_fleet::api::rollouts::{
    PromotionRequest, REVISIONS_PATH, ROLLOUT_PATH, RevisionContents, RevisionList, RevisionRequest, RolloutRequest,
    RolloutStatus,
};
use tidegate_fleet::rollouts::{Manifest, RevisionState, Rollout, RolloutOptions, SiteRevision};
use tidegate_site_file::source::{InvalidSiteFile, TomlFile, files_to_bundle};

use super::client::{ClientArgs, GatewayClient, decode, json_body};
use super::site_file::print_errors;
use super::terminal::{eprint, optional_cell, print_response, print_table, table};
use crate::features::FEATURES;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// In a larger fleet, the sites that have nothing to do are only counted.
const MAX_LISTED_SITES: usize = 30;

/// `tidegate rollout`
#[derive(Args, Debug)]
pub(crate) struct RolloutArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: RolloutCommand,
}

#[derive(Subcommand, Debug)]
enum RolloutCommand {
    /// List the stored revisions
    List,
    /// Show which revision each site runs and why it is behind, or print the site file of a revision
    Show {
        /// The number of the revision to print
        #[arg(conflicts_with = "wait")]
        revision: Option<u32>,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Store a site file with its plugins and tables as a new revision, and send it to the first sites
    Create {
        /// The site file (TOML)
        file: PathBuf,
        /// A site that gets it before the others; repeat for several
        #[arg(long = "site", value_name = "NAME", value_delimiter = ',')]
        sites: Vec<String>,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Send a stored revision to some sites
    Start {
        /// The number of the revision
        revision: u32,
        /// A site that gets it; repeat for several
        #[arg(long = "site", value_name = "NAME", value_delimiter = ',', required = true)]
        sites: Vec<String>,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Send the newest roll-out to all other sites, or take all sites back to an older revision
    Promote {
        /// The number of the revision (default: that of the newest roll-out)
        revision: Option<u32>,
        /// Promote it although it has not passed its trial at the first sites
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Send the newest roll-out to no further site; those that have it keep it
    Stop,
}

#[derive(Args, Debug)]
struct OptionArgs {
    /// How long each site watches the revision, and goes back if something fails; 0 for no trial (default: 5m)
    #[arg(long, value_name = "DURATION", value_parser = parse_trial)]
    trial: Option<u32>,
    /// Replace what people have changed at the sites
    #[arg(long)]
    overwrite: bool,
    /// After the trial, also delete removed items that hold messages, dead letters or plugin state, and apply a shorter
    /// retention
    #[arg(long)]
    prune: bool,
    /// Apply it even if a rule loses a target whose device does not confirm that it is switched off
    #[arg(long)]
    ignore_unconfirmed: bool,
}

#[derive(Args, Debug)]
struct WaitArgs {
    /// Wait until the connected sites have finished, and fail if one has not taken the revision
    #[arg(long)]
    wait: bool,
}

fn parse_trial(text: &str) -> Result<u32, String> {
    let milliseconds = if text == "0" { 0 } else { duration::parse_ms(text)? };
    u32::try_from(milliseconds.unsigned_abs().div_ceil(1000)).map_err(|_| "is too long".to_owned())
}

impl OptionArgs {
    fn is_given(&self) -> bool {
        self.trial.is_some() || self.overwrite || self.prune || self.ignore_unconfirmed
    }

    fn applied_to(&self, base: RolloutOptions) -> RolloutOptions {
        RolloutOptions {
            trial_seconds: self.trial.unwrap_or(base.trial_seconds),
            overwrite: self.overwrite || base.overwrite,
            prune: self.prune || base.prune,
            ignore_unconfirmed: self.ignore_unconfirmed || base.ignore_unconfirmed,
        }
    }
}

/// Runs `tidegate rollout`.
///
/// # Errors
/// Fails if the file has errors, or if the gateway is unreachable or refuses the request.
pub(crate) async fn run(RolloutArgs { gateway, json, command }: RolloutArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    let defaults = RolloutOptions::default();
    let (response, WaitArgs { wait }) = match command {
        RolloutCommand::List => {
            let notice = "There are no revisions. Store one with `tidegate rollout create FILE`.";
            let status = decode(&client.get_unlimited(ROLLOUT_PATH).await?)?;
            return print_table(json, client.get(REVISIONS_PATH).await?, |list| revision_table(list, &status), notice);
        }
        RolloutCommand::Show { revision: Some(number), .. } => {
            let response = client.get_unlimited(&format!("{REVISIONS_PATH}/{number}")).await?;
            return print_response(json, &response, revision_lines);
        }
        RolloutCommand::Show { revision: None, wait } => (client.get_unlimited(ROLLOUT_PATH).await?, wait),
        RolloutCommand::Create { file, sites, options, wait } => {
            let request = read_revision(&file, sites, options.applied_to(defaults)).map_err(print_errors)?;
            (client.send_unlimited(Method::POST, REVISIONS_PATH, json_body(&request)).await?, wait)
        }
        RolloutCommand::Start { revision, sites, options, wait } => {
            let request = RolloutRequest { revision, first_sites: sites, options: options.applied_to(defaults) };
            (client.post(ROLLOUT_PATH, &request).await?, wait)
        }
        RolloutCommand::Promote { revision, force, options, wait } => {
            let latest = decode::<RolloutStatus>(&client.get_unlimited(ROLLOUT_PATH).await?)?.rollout;
            let staged =
                latest.filter(|latest| !latest.is_promoted && revision.is_none_or(|number| number == latest.revision));
            let options =
                options.is_given().then(|| options.applied_to(staged.map_or(defaults, |staged| staged.options)));
            (
                client.post(&format!("{ROLLOUT_PATH}/promote"), &PromotionRequest { revision, options, force }).await?,
                wait,
            )
        }
        RolloutCommand::Stop => {
            (client.post(&format!("{ROLLOUT_PATH}/stop"), &json!({})).await?, WaitArgs { wait: false })
        }
    };
    let response = if wait { wait_for_sites(&client, response).await? } else { response };
    print_response(json, &response, status_lines)?;
    let status: RolloutStatus = decode(&response)?;
    if wait && let Some(rollout) = &status.rollout {
        // In a whole fleet, some site is always away, and catches up later.
        let is_missed = |site: &SiteRevision| match site.state {
            RevisionState::Current => false,
            RevisionState::Away | RevisionState::Unmanaged => !rollout.is_promoted,
            _ => true,
        };
        if rollout.stopped.is_some() || addressed(rollout, &status).any(is_missed) {
            bail!("revision {} has not reached all its sites", rollout.revision);
        }
    }
    Ok(())
}

fn read_revision(file: &Path, first_sites: Vec<String>, options: RolloutOptions) -> anyhow::Result<RevisionRequest> {
    let source = TomlFile::read_site_file(file)?;
    let paths =
        files_to_bundle(&source, FEATURES).map_err(|lines| InvalidSiteFile { name: source.name.clone(), lines })?;
    let mut files = BTreeMap::new();
    for path in paths {
        let local = file.with_file_name("").join(&path);
        let content = read_file(&local, Manifest::MAX_REVISION_BYTES as u64);
        files.insert(path, STANDARD.encode(content.with_context(|| format!("cannot read {}", local.display()))?));
    }
    let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(RevisionRequest { name, source: source.text, files, first_sites, options })
}

/// The sites that a roll-out is for.
fn addressed<'a>(rollout: &'a Rollout, status: &'a RolloutStatus) -> impl Iterator<Item = &'a SiteRevision> {
    let sites = status.sites.iter().filter(|(name, _)| rollout.includes(name));
    sites.map(|(_, site)| site)
}

fn is_busy(state: RevisionState) -> bool {
    matches!(state, RevisionState::Waiting | RevisionState::Downloading | RevisionState::Trial)
}

async fn wait_for_sites(client: &GatewayClient, mut response: Value) -> anyhow::Result<Value> {
    let mut shown = String::new();
    loop {
        let status: RolloutStatus = decode(&response)?;
        let Some(rollout) = &status.rollout else { return Ok(response) };
        if !addressed(rollout, &status).any(|site| is_busy(site.state)) {
            return Ok(response);
        }
        let counts = count_states(addressed(rollout, &status));
        if shown.is_empty() {
            eprint(&describe_rollout(rollout));
        }
        if counts != shown {
            eprint(&format!("revision {}: {counts}", rollout.revision));
            shown = counts;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        response = client.get_unlimited(ROLLOUT_PATH).await?;
    }
}

/// Such as `1 trial, 29 current`.
fn count_states<'a>(sites: impl Iterator<Item = &'a SiteRevision>) -> String {
    let mut counts = BTreeMap::<_, usize>::new();
    for site in sites {
        *counts.entry(site.state).or_default() += 1;
    }
    counts.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

fn revision_table(list: &RevisionList, status: &RolloutStatus) -> Vec<String> {
    let rows = list.revisions.iter().map(|revision| {
        let number = revision.number;
        let outcome = optional_cell(list.failed.contains(&number).then_some("failed"));
        let sites = status.sites.values().filter(|site| site.running == Some(number)).count();
        let (name, created, by) = (revision.name.clone(), revision.created.clone(), revision.by.clone());
        vec![number.to_string(), name, created, by, outcome, format_bytes(revision.bytes), sites.to_string()]
    });
    table(&["REVISION", "FILE", "CREATED", "BY", "TRIAL", "SIZE", "SITES"], 5, rows)
}

/// The digests tell revisions apart that differ only in a plugin.
fn revision_lines(revision: &RevisionContents) -> Vec<String> {
    let files = revision.files.iter().map(|(path, digest)| format!("# {path} has the SHA-256 digest {digest}"));
    revision.source.trim_end().lines().map(str::to_owned).chain(files).collect()
}

fn describe_rollout(rollout: &Rollout) -> String {
    let RolloutOptions { trial_seconds, overwrite, prune, ignore_unconfirmed } = rollout.options;
    let sites = match &rollout.first_sites[..] {
        _ if rollout.is_promoted => "goes to all sites".to_owned(),
        [] => "goes to no site yet".to_owned(),
        names => format!("goes to {} first", names.join(", ")),
    };
    let mut parts = vec![sites];
    parts.push(match trial_seconds {
        0 => "without a trial".to_owned(),
        seconds => format!("with a trial of {}", duration::format_ms(i64::from(seconds) * 1000)),
    });
    parts.extend(overwrite.then(|| "overwrites local edits".to_owned()));
    parts.extend(prune.then(|| "deletes data".to_owned()));
    parts.extend(ignore_unconfirmed.then(|| "ignores unconfirmed commands".to_owned()));
    match &rollout.stopped {
        Some(reason) => format!("revision {} is stopped: {reason}", rollout.revision),
        None => format!("revision {} {}", rollout.revision, parts.join(", ")),
    }
}

fn status_lines(status: &RolloutStatus) -> Vec<String> {
    let mut lines = vec![match &status.rollout {
        Some(rollout) => describe_rollout(rollout),
        None => "there is no roll-out; start one with `tidegate rollout create FILE`".to_owned(),
    }];
    let mut sites: Vec<_> = status.sites.iter().collect();
    if sites.len() > MAX_LISTED_SITES {
        lines.push(format!("sites: {}", count_states(status.sites.values())));
        sites.retain(|(_, site)| site.state != RevisionState::Current);
        sites.sort_by_key(|(_, site)| site.state);
        sites.truncate(MAX_LISTED_SITES);
    }
    if !sites.is_empty() {
        let cells = |(name, site): &(&String, &SiteRevision)| {
            vec![(*name).clone(), optional_cell(site.running), optional_cell(site.wanted), site.state.to_string()]
        };
        lines.extend(table(&["SITE", "RUNS", "WANTED", "STATE"], 4, sites.iter().map(cells)));
    }
    for (name, site) in sites {
        lines.extend(explanations(site).iter().map(|reason| format!("{name}: {reason}")));
    }
    if let Some(rollout) = status.rollout.as_ref().filter(|rollout| !rollout.is_promoted && rollout.stopped.is_none()) {
        let number = rollout.revision;
        let states = || addressed(rollout, status).map(|site| site.state);
        if rollout.first_sites.is_empty() {
            lines.push(format!("`tidegate rollout start {number} --site NAME` tries it at one site"));
        } else if states().all(|state| state == RevisionState::Current) {
            lines.push("`tidegate rollout promote` sends it to all sites".to_owned());
        } else if states().any(is_busy) {
            lines.push("`tidegate rollout show --wait` follows the first sites".to_owned());
        }
    }
    lines
}

/// The first reason of a failure only repeats the beginning of a later one.
pub(super) fn explanations(site: &SiteRevision) -> &[String] {
    match &site.reasons[..] {
        [first, rest @ ..] if rest.iter().any(|reason| reason.starts_with(first)) => rest,
        all => all,
    }
}
