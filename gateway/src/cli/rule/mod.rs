//! `tidegate rule`: manage rules, and try them on past values.

mod display;
mod options;
mod trial;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::rules::{RULES_PATH, RuleResponse, SITE_SETTINGS_PATH, SiteTimeZone, spec_fields};
use tidegate_input::command::CommandState;
use tidegate_rules::runtime::RuleRun;

use self::display::{LocalTimes, describe_action, print_warnings, rule_lines, rule_table};
use self::options::RuleOptions;
use self::trial::TrialArgs;
use super::client::{ClientArgs, GatewayClient, decode, json_body};
use super::item::{ItemKind, SaveMode};
use super::terminal::{eprint, print, print_pages};

const RULES: ItemKind = ItemKind { noun: "rule", path: RULES_PATH };

/// `tidegate rule`
#[derive(Args, Debug)]
pub(crate) struct RuleArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the gateway's response as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: RuleCommand,
}

#[derive(Subcommand, Debug)]
enum RuleCommand {
    /// List the rules with their states and next timers
    List {
        /// List only the rules that have a problem
        #[arg(long)]
        problems: bool,
    },
    /// Show a rule's fields, its state and its last firings
    Show(RuleName),
    /// Create a rule
    Create(Box<RuleDefinitionArgs>),
    /// Change the given options of a rule
    Update(Box<RuleDefinitionArgs>),
    /// Delete a rule, finish its safe commands, and switch off what it has switched on, unless "on" is its safe state
    Delete(RuleName),
    /// Run a rule's actions once, as its trigger would
    Run(RuleName),
    /// Start a disabled rule
    Enable(RuleName),
    /// Stop a rule as `delete` does, but keep its definition
    Disable(RuleName),
    /// Show when a rule would have fired, on stored history or a CSV file; nothing is sent or stored
    Try(Box<TrialArgs>),
}

#[derive(Args, Debug)]
struct RuleDefinitionArgs {
    #[command(flatten)]
    rule: RuleName,
    #[command(flatten)]
    options: RuleOptions,
}

#[derive(Args, Debug)]
struct RuleName {
    /// Rule name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
}

/// Runs `tidegate rule`.
///
/// # Errors
/// Fails if the gateway is unreachable or refuses the request, or if a file cannot be read.
pub(crate) async fn run(RuleArgs { gateway, json, command }: RuleArgs) -> anyhow::Result<()> {
    let client = gateway.client()?;
    match command {
        RuleCommand::List { problems } => list(&client, problems, json).await,
        RuleCommand::Show(RuleName { name }) => {
            let rule = client.get_unlimited(&RULES.item_path(&name)).await?;
            if json { print(&[rule]) } else { print(&rule_lines(rule, &local_times(&client).await?)?) }
        }
        RuleCommand::Create(args) => save(&client, &args, SaveMode::Create, json).await,
        RuleCommand::Update(args) => save(&client, &args, SaveMode::Update, json).await,
        RuleCommand::Run(RuleName { name }) => run_once(&client, &name, json).await,
        RuleCommand::Enable(RuleName { name }) => set_enabled(&client, &name, true, json).await,
        RuleCommand::Disable(RuleName { name }) => set_enabled(&client, &name, false, json).await,
        RuleCommand::Delete(RuleName { name }) => RULES.delete(&client, &name, json).await,
        RuleCommand::Try(args) => trial::run(&client, &args, json).await,
    }
}

async fn save(client: &GatewayClient, args: &RuleDefinitionArgs, mode: SaveMode, json: bool) -> anyhow::Result<()> {
    let name = &args.rule.name;
    let mut fields = spec_fields(RULES.current_fields(client, mode, name).await?);
    args.options.apply(&mut fields)?;
    store(client, name, &fields, mode.past_tense(), json).await
}

async fn local_times(client: &GatewayClient) -> anyhow::Result<LocalTimes> {
    let site: SiteTimeZone = decode(&client.get(SITE_SETTINGS_PATH).await?)?;
    Ok(LocalTimes::new(site.name()))
}

async fn list(client: &GatewayClient, problems: bool, json: bool) -> anyhow::Result<()> {
    let rules = client.get_all_pages(&format!("{RULES_PATH}?problems={problems}"), "rules").await?;
    let times = local_times(client).await?;
    let notice = if problems { "no rule has a problem".to_owned() } else { RULES.empty_notice() };
    print_pages(json, "rules", rules, |rules: &[RuleResponse]| rule_table(rules, &times), &notice)
}

async fn run_once(client: &GatewayClient, name: &str, json: bool) -> anyhow::Result<()> {
    let path = format!("{}/run", RULES.item_path(name));
    let response: Value = client.send_unlimited(Method::POST, &path, json_body(&json!({}))).await?;
    let RuleRun { firing, recorded } = decode(&response)?;
    if json {
        print(&[response])?;
    } else {
        let mut lines = vec![format!("ran the rule {name}")];
        lines.extend(firing.actions.iter().map(describe_action));
        print(&lines)?;
    }
    if !recorded {
        eprint("warning: the run is not recorded, because the store is full or failing");
    }
    let has_failed = firing.actions.iter().any(|action| action.outcome.result == Some(CommandState::Failed.into()));
    anyhow::ensure!(!has_failed, "an action has failed");
    Ok(())
}

async fn set_enabled(client: &GatewayClient, name: &str, enabled: bool, json: bool) -> anyhow::Result<()> {
    let mut fields = spec_fields(client.get_unlimited(&RULES.item_path(name)).await?);
    fields["enabled"] = enabled.into();
    store(client, name, &fields, if enabled { "enabled" } else { "disabled" }, json).await
}

async fn store(client: &GatewayClient, name: &str, fields: &Value, verb: &str, json: bool) -> anyhow::Result<()> {
    let stored = RULES.put(client, name, fields).await?;
    print_warnings(&stored);
    RULES.print_change(verb, name, &stored, json)
}
