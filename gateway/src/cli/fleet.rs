//! `tidegate site`: enrol, list and revoke the sites of a central gateway.

use std::io::Write as _;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use hyper::Uri;
use serde_json::json;
use tempfile::NamedTempFile;
use tidegate_api::devices::Device;
use tidegate_base::text::format_bytes;
use tidegate_base::text::text_encoding::read_small_text;
use tidegate_fleet::api::sites::{NewSite, SITES_PATH, SiteAlarm, SiteDetails, SiteEnrolment, SiteList};
use tidegate_fleet::report::{ProblemDetails, SiteHealth};
use tidegate_fleet::rollouts::{RevisionState, SiteRevision};
use tidegate_fleet::sites::{SiteLimits, SiteLimitsPatch, SiteState, SiteStatus};
use tidegate_monitoring::status::SILENT_SITE_REMEDY;
use tidegate_server::http::request::encode_path_segment;
use tidegate_site_file::toml_writer::format_string;

use super::client::{ClientArgs, GatewayClient, decode};
use super::device::lookup::fetch_by_ids;
use super::rollout::explanations;
use super::terminal::{eprint, optional_cell, print, print_response, print_table, print_text, table};

/// `tidegate site`
#[derive(Args, Debug)]
pub(crate) struct SiteArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    #[command(subcommand)]
    command: SiteCommand,
}

#[derive(Subcommand, Debug)]
enum SiteCommand {
    /// List the sites with their health
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a site's alarms, problems, revision, devices and limits
    Show {
        /// The site's name
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Enrol a remote gateway as a site, and print its variables file, which contains its key
    Create {
        /// The site's name
        name: String,
        /// The URL at which the site reaches this gateway
        #[arg(long, value_name = "URL", value_parser = parse_url)]
        central: Option<String>,
        /// Give an enrolled site a new key, as for a replacement gateway; the old key stops working
        #[arg(long, conflicts_with = "LimitArgs")]
        replace: bool,
        /// Write a new file that only you can read; with --replace, change only the key in an existing one
        #[arg(long, value_name = "FILE")]
        output: Option<PathBuf>,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Change a site's limits
    Update {
        /// The site's name
        name: String,
        #[command(flatten)]
        limits: LimitArgs,
    },
    /// Forget a site; its devices and their history stay
    Delete {
        /// The site's name
        name: String,
    },
    /// Refuse a site's key from now on; its history stays
    Revoke {
        /// The site's name
        name: String,
    },
}

#[derive(Args, Clone, Copy, Debug)]
struct LimitArgs {
    /// How many devices it may have (at first 200)
    #[arg(long, value_name = "N")]
    max_devices: Option<u32>,
    /// How many values its devices may have together (at first 4,000)
    #[arg(long, value_name = "N")]
    max_values: Option<u32>,
    /// Its weight when the database is divided between the sites (at first 1)
    #[arg(long, value_name = "N")]
    disk_weight: Option<u32>,
}

impl From<LimitArgs> for SiteLimitsPatch {
    fn from(LimitArgs { max_devices, max_values, disk_weight }: LimitArgs) -> Self {
        Self { max_devices, max_values, disk_weight }
    }
}

/// Runs `tidegate site`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: SiteArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    let path = |name: &str, rest: &str| format!("{SITES_PATH}/{}{rest}", encode_path_segment(name));
    match args.command {
        SiteCommand::Create { name, central, replace, output, limits } => {
            let file = output.map(|path| VariablesFile::prepare(path, &name, replace)).transpose()?;
            let keeps_address = file.as_ref().is_some_and(|file| file.previous.is_some());
            ensure!(
                !(keeps_address && central.is_some()),
                "only the key of an existing file changes; omit --central, and edit `central` in the file"
            );
            let response = if replace {
                client.post(&path(&name, "/key"), &json!({})).await?
            } else {
                client.post(SITES_PATH, &NewSite { name, limits: limits.into() }).await?
            };
            let mut enrolment: SiteEnrolment = decode(&response)?;
            enrolment.central = central.unwrap_or(enrolment.central);
            if let Some(warning) = address_warning(&enrolment).filter(|_| !keeps_address) {
                eprint(&format!("warning: {warning}"));
            }
            match file {
                Some(file) => file.write(&enrolment).context("cannot save the key; repeat the command with --replace"),
                None => print_text(&variables(&enrolment)),
            }
        }
        SiteCommand::List { json } => {
            let notice = "There are no sites. Add one with `tidegate site create NAME`.";
            print_table(json, client.get_unlimited(SITES_PATH).await?, site_table, notice)
        }
        SiteCommand::Show { name, json } => {
            let response = client.get(&path(&name, "")).await?;
            print_response(json, &response, details)?;
            if json { Ok(()) } else { print_devices(&client, &decode(&response)?).await }
        }
        SiteCommand::Update { name, limits } => {
            let patch = SiteLimitsPatch::from(limits);
            if patch == SiteLimitsPatch::default() {
                bail!("nothing to change: give --max-devices, --max-values or --disk-weight");
            }
            print_response(false, &client.put(&path(&name, "/limits"), &patch).await?, details)
        }
        SiteCommand::Revoke { name } => {
            client.delete(&path(&name, "/key")).await?;
            print(&[format!("revoked {name}")])
        }
        SiteCommand::Delete { name } => {
            client.delete(&path(&name, "")).await?;
            print(&[format!("removed {name}")])
        }
    }
}

/// The file of `--output`. It is checked before the gateway creates a key, which it returns only once.
struct VariablesFile {
    path: PathBuf,
    temporary: NamedTempFile,
    /// The text of the existing file, and the key in it.
    previous: Option<(String, String)>,
}

impl VariablesFile {
    fn prepare(path: PathBuf, site: &str, replaces_key: bool) -> anyhow::Result<Self> {
        let shown = path.display();
        let mut previous = None;
        if path.exists() {
            ensure!(replaces_key, "{shown} exists; choose another file, or add --replace for a new key");
            let text = read_small_text(&path).with_context(|| format!("cannot read {shown}"))?;
            let key =
                key_of(&text, site).with_context(|| format!("{shown} has no key of {site}; choose another file"))?;
            previous = Some((text, key));
        }
        let directory = std::path::absolute(&path)?.with_file_name("");
        let temporary = NamedTempFile::new_in(directory).with_context(|| format!("cannot write {shown}"))?;
        Ok(Self { path, temporary, previous })
    }

    fn write(mut self, enrolment: &SiteEnrolment) -> anyhow::Result<()> {
        let text = match &self.previous {
            Some((text, old_key)) => text.replace(old_key, &enrolment.key),
            None => variables(enrolment) + "\n",
        };
        self.temporary.write_all(text.as_bytes())?;
        self.temporary.as_file().sync_all()?;
        self.temporary.persist(&self.path)?;
        let address = if self.previous.is_none() { format!(", for {}", enrolment.central) } else { String::new() };
        eprint(&format!("wrote {}{address}", self.path.display()));
        Ok(())
    }
}

/// The key in a variables file, if the file is that of `site` and the key can be replaced as text.
fn key_of(text: &str, site: &str) -> Option<String> {
    let variables: toml::Table = text.parse().ok()?;
    let key = variables.get("central_key")?.as_str()?;
    (variables.get("site")?.as_str()? == site && text.matches(key).count() == 1).then(|| key.to_owned())
}

fn parse_url(text: &str) -> Result<String, &'static str> {
    let is_http = text.parse::<Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    if is_http && !text.contains('@') {
        Ok(text.to_owned())
    } else {
        Err("give a URL without a login, such as https://central.example:8443")
    }
}

/// A wrong address would only show at the site, which may be far away.
fn address_warning(SiteEnrolment { central, ca_hosts, .. }: &SiteEnrolment) -> Option<String> {
    let uri: Uri = central.parse().ok()?;
    let host = uri.host()?.trim_matches(['[', ']']);
    if host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback()) {
        Some(format!("other machines cannot reach {central}; edit `central` in the file"))
    } else if uri.scheme_str() == Some("http") {
        Some(format!("{central} is not encrypted; start this gateway with --tls"))
    } else if !ca_hosts.is_empty() && !ca_hosts.iter().any(|valid| valid.eq_ignore_ascii_case(host)) {
        Some(format!("`central_ca` is not valid for {host}, only for {}; see network.tls_names", ca_hosts.join(", ")))
    } else {
        None
    }
}

fn variables(SiteEnrolment { name, key, central, ca, .. }: &SiteEnrolment) -> String {
    let mut text = "# For `tidegate apply site.toml --variables FILE`. Keep this file secret.".to_owned();
    for (variable, value) in [("site", name), ("central", central), ("central_key", key)] {
        text += &format!("\n{variable} = {}", format_string(value));
    }
    if let Some(ca) = ca {
        text += &format!("\ncentral_ca = '''\n{ca}'''");
    }
    text
}

const COLUMNS: [&str; 10] =
    ["SITE", "STATE", "VERSION", "SET-UP", "PROBLEMS", "DISK", "BACKLOG", "DEVICES", "ALARMS", "REVISION"];
/// The rest of the devices are in `tidegate device list`.
const MAX_LISTED_DEVICES: usize = 200;

fn cells(site: &SiteStatus) -> Vec<String> {
    let report = site.report.as_ref();
    let state = match (site.state, &site.last_seen) {
        (SiteState::Silent, Some(time)) => format!("silent since {time}"),
        (state, _) if site.has_conflict => format!("{state}, several gateways"),
        (state, _) if site.refusal.is_some() => format!("{state}, at a limit"),
        (state, _) if site.is_filling => format!("{state}, share nearly full"),
        (state, _) => state.to_string(),
    };
    vec![
        site.name.clone(),
        state,
        optional_cell(report.map(|report| &report.version)),
        optional_cell(report.and_then(|report| report.setup_hash.as_ref())),
        optional_cell(report.map(|report| report.problem_count)),
        optional_cell(report.and_then(|report| report.disk_percent).map(|percent| format!("{percent}%"))),
        optional_cell(report.map(|report| report.backlog_messages)),
        site.devices.to_string(),
        site.open_alarms.to_string(),
        revision_cell(site),
    ]
}

fn site_table(list: &SiteList) -> Vec<String> {
    table(&COLUMNS, 4, list.sites.iter().map(cells))
}

/// Such as `4`, `4, edited` or `4, 5 refused`.
fn revision_cell(site: &SiteStatus) -> String {
    let Some(SiteRevision { running, wanted, state, .. }) = &site.revision else { return optional_cell(None::<u32>) };
    let mut parts = vec![optional_cell(*running)];
    match (state, wanted) {
        (RevisionState::Current, _) => {}
        (RevisionState::Trial | RevisionState::Ahead, _) | (_, None) => parts.push(state.to_string()),
        (_, Some(wanted)) => parts.push(format!("{wanted} {state}")),
    }
    let report = site.report.as_ref().and_then(|report| report.revisions.as_ref());
    if report.is_some_and(|report| !report.local_edits.is_empty()) {
        parts.push("edited".to_owned());
    }
    parts.join(", ")
}

fn details(SiteDetails { status: site, alarms, .. }: &SiteDetails) -> Vec<String> {
    let SiteLimits { max_devices, max_values, disk_weight } = site.limits;
    let mut facts: Vec<_> = COLUMNS.into_iter().zip(cells(site)).collect();
    facts.extend(site.revision.iter().flat_map(explanations).map(|reason| ("", reason.clone())));
    if let Some(report) = site.report.as_ref().and_then(|report| report.revisions.as_ref()) {
        facts.extend(report.local_edits.iter().map(|edit| ("local edit", edit.clone())));
        let kept = |item| {
            format!("{item} has left the revisions, but is disabled or holds data; a roll-out with --prune deletes it")
        };
        facts.extend(report.leftovers.iter().map(|item| ("leftover", kept(item))));
        facts.extend(report.warnings.iter().map(|line| ("warning", line.trim_start_matches("warning: ").to_owned())));
    }
    facts.push(("last seen", optional_cell(site.last_seen.as_ref())));
    facts.extend((site.state == SiteState::Silent).then(|| ("  remedy", SILENT_SITE_REMEDY.to_owned())));
    facts.push(("stored", format!("{} of {}", format_bytes(site.stored_bytes), format_bytes(site.max_bytes))));
    facts.push(("limits", format!("devices {max_devices}, values {max_values}, disk weight {disk_weight}")));
    facts.extend(site.refusal.iter().map(|reason| ("refused", reason.clone())));
    facts.extend(site.report.iter().flat_map(problem_facts));
    let mut lines: Vec<_> =
        facts.into_iter().map(|(label, value)| format!("{:<11}{value}", label.to_lowercase())).collect();
    if let Some(alarms) = alarms.as_ref().filter(|alarms| !alarms.is_empty()) {
        let cells = |alarm: &SiteAlarm| {
            let SiteAlarm { id, device, severity, status, text, since, .. } = alarm;
            vec![
                id.clone(),
                severity.to_lowercase(),
                status.to_lowercase(),
                since.clone(),
                optional_cell(device.as_ref()),
                text.clone(),
            ]
        };
        lines.push(String::new());
        lines.extend(table(&["ALARM", "SEVERITY", "STATUS", "SINCE", "DEVICE", "TEXT"], 6, alarms.iter().map(cells)));
    }
    lines
}

fn problem_facts(report: &SiteHealth) -> Vec<(&'static str, String)> {
    let mut facts = Vec::new();
    for ProblemDetails { summary, cause, remedy } in &report.details {
        facts.push(("problem", summary.clone()));
        facts.extend(cause.iter().map(|cause| ("  cause", cause.clone())));
        facts.push(("  remedy", remedy.clone()));
    }
    if report.details.iter().any(|details| details.cause.is_none()) {
        facts.push(("", "operators see the causes if the site's output has `statusDetails = true`".to_owned()));
    }
    facts
}

/// Prints nothing for a user who may not list devices.
async fn print_devices(client: &GatewayClient, site: &SiteDetails) -> anyhow::Result<()> {
    let ids: Vec<_> = site.object_ids.iter().take(MAX_LISTED_DEVICES).map(String::as_str).collect();
    let mut devices: Vec<Device> = fetch_by_ids(client, &ids).await?.into_values().collect();
    if devices.is_empty() {
        return Ok(());
    }
    let without_reading = |device: &Device| {
        let values = device.values.iter().flatten();
        let names = values.filter_map(|(name, value)| Some(format!("{name} {}", json!(value)["quality"].as_str()?)));
        names.collect::<Vec<_>>().join(", ")
    };
    devices.sort_by_cached_key(|device| {
        (device.online != Some(false), without_reading(device).is_empty(), device.id.clone())
    });
    let cells = |device: &Device| {
        let availability = device.online.map(|is_online| if is_online { "online" } else { "offline" });
        vec![
            device.id.clone(),
            optional_cell(availability),
            optional_cell(device.last_seen.as_ref()),
            without_reading(device),
        ]
    };
    print(&[""])?;
    print(&table(
        &["DEVICE", "AVAILABILITY", "LAST MESSAGE", "WITHOUT A CURRENT READING"],
        4,
        devices.iter().map(cells),
    ))?;
    if site.object_ids.len() > ids.len() {
        eprint(&format!("there are more devices; run `tidegate device list {}:device:`", site.status.name));
    }
    Ok(())
}
