//! The `tidegate` command line.

mod api_client_commands;
mod audit;
mod backup_check_recover;
mod bridge;
mod ca;
mod chart;
pub(crate) mod client;
mod compact;
mod context_commands;
mod csv_options;
mod demo;
mod destination_commands;
mod device;
mod field_assignments;
mod fleet;
mod history;
mod import;
mod input_commands;
mod listen;
mod manual;
mod messaging;
mod mqtt_commands;
mod output_commands;
mod plugin;
mod print_status;
mod problem_alarms;
mod retention;
mod rule;
mod secrets;
mod serve;
mod session_commands;
mod site_file;
mod subscription_commands;
pub(crate) mod terminal;
mod topic_commands;
mod users_and_tenants;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use tidegate_plugin::loading::compiler;

use self::api_client_commands::ApiClientArgs;
use self::audit::AuditArgs;
use self::backup_check_recover::{BackupArgs, CheckArgs, RecoverArgs};
use self::bridge::BridgeArgs;
use self::ca::CaArgs;
use self::chart::ChartArgs;
use self::compact::CompactArgs;
use self::context_commands::ContextArgs;
use self::demo::DemoArgs;
use self::destination_commands::DestinationArgs;
use self::device::DeviceArgs;
use self::fleet::SiteArgs;
use self::history::HistoryArgs;
use self::import::ImportArgs;
use self::input_commands::InputArgs;
use self::listen::ListenArgs;
use self::messaging::MessagingArgs;
use self::mqtt_commands::MqttArgs;
use self::output_commands::OutputArgs;
use self::plugin::{ExplainArgs, PluginArgs};
use self::print_status::StatusArgs;
use self::problem_alarms::ProblemAlarmsArgs;
use self::retention::RetentionArgs;
use self::rule::RuleArgs;
use self::serve::ServeArgs;
use self::session_commands::SessionArgs;
use self::site_file::apply::ApplyArgs;
use self::site_file::export::ExportArgs;
use self::subscription_commands::SubscriptionsArgs;
use self::terminal::{StdoutClosed, eprint};
use self::topic_commands::{ConsumersArgs, TopicsArgs};
use self::users_and_tenants::{TenantArgs, UserArgs};

/// The status that a shell reports for a process killed by SIGPIPE: 128 plus the signal number.
const SIGPIPE_EXIT_CODE: u8 = 141;

/// An edge gateway and MQTT broker: receives device data over HTTP and MQTT, filters it with sandboxed plugins, and
/// stores it until every consumer has acknowledged it.
#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Subcommand)]
enum Command {
    /// Run the gateway (the default command)
    Serve(ServeArgs),
    /// Consume a topic and print its messages
    Listen(ListenArgs),
    /// Run a demo with simulated devices and a crash
    Demo(DemoArgs),
    /// Manage devices and show and set their values, or send data as a device
    Device(DeviceArgs),
    /// Print the history of values as CSV or JSON, as readings or by hour, day or month
    History(HistoryArgs),
    /// Pin charts to the console's first page
    Chart(ChartArgs),
    /// Manage users, their roles and their passwords
    User(UserArgs),
    /// List and end the sessions of browsers that stay logged in to the console
    Session(SessionArgs),
    /// Show who changed the setup, deleted data or sent commands, newest first
    Audit(AuditArgs),
    /// Add, remove and list tenants
    Tenant(TenantArgs),
    /// Manage the MQTT broker's clients, sessions and permissions, and list retained messages
    Mqtt(MqttArgs),
    /// Manage bridges, which forward MQTT topics to and from another broker
    Bridge(BridgeArgs),
    /// Import another broker's setup, Modbus registers, or history from InfluxDB or a CSV file
    Import(ImportArgs),
    /// Manage inputs, which decode the payloads of devices, and show their raw messages
    Input(InputArgs),
    /// Manage rules, which act on values and times, and try them on past values
    Rule(RuleArgs),
    /// Manage outputs, which send data to a destination, and their dead letters
    Output(OutputArgs),
    /// Allow outputs, inputs and bridges to connect to private addresses
    Destination(DestinationArgs),
    /// Create or update everything that a site file describes
    Apply(ApplyArgs),
    /// Write the gateway's inputs, rules, outputs and other items as a site file
    Export(ExportArgs),
    /// Print the JSON Schema of the site file, for completion in editors
    Schema,
    /// Enrol, list and revoke the sites of a central gateway
    Site(SiteArgs),
    /// Manage Messaging API clients and their permissions
    ApiClient(ApiClientArgs),
    /// Copy streams and Messaging API clients to another gateway
    Messaging(MessagingArgs),
    /// Manage the JSON-LD contexts for NGSI-LD
    Context(ContextArgs),
    /// Show the health of a running gateway; exits with 1 if something needs attention
    Status(StatusArgs),
    /// Print the certificate of the gateway's local CA, for clients to trust; needs no login
    Ca(CaArgs),
    /// Show or set whether problems and offline devices raise alarms
    ProblemAlarms(ProblemAlarmsArgs),
    /// List topics and change their settings
    Topics(TopicsArgs),
    /// List subscriptions and their plugins
    Subscriptions(SubscriptionsArgs),
    /// List and unsubscribe consumers
    Consumers(ConsumersArgs),
    /// Explain why a message, read from standard input, is or is not delivered
    Explain(ExplainArgs),
    /// Create, test, upload and roll out plugins
    Plugin(PluginArgs),
    /// Show or change how long history is kept
    Retention(RetentionArgs),
    /// Compress all measurements that are older than a day, and shrink the database file
    Compact(CompactArgs),
    /// Back up the database of a running or stopped gateway
    Backup(BackupArgs),
    /// Check the integrity of a backup, or of a stopped gateway's database
    Check(CheckArgs),
    /// Copy the readable rows of a damaged database into a new one; the gateway must be stopped
    Recover(RecoverArgs),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write the manual pages into a directory, for packaging
    #[command(hide = true)]
    ManPages {
        /// Output directory
        directory: PathBuf,
    },
    /// Compile a plugin from standard input to standard output, under resource limits (used internally by the gateway)
    #[command(name = compiler::CHILD_COMMAND, hide = true)]
    CompilePlugin(compiler::CompilerArgs),
}

/// Parses the process's arguments and runs the command.
#[must_use]
pub(crate) fn main() -> ExitCode {
    let result = match Cli::parse().command {
        // Run without a tokio runtime, whose threads could exceed the child's resource limits.
        Some(Command::CompilePlugin(args)) => compiler::run_child(&args).map_err(anyhow::Error::msg),
        None => serve::run(ServeArgs::default()),
        Some(Command::Serve(args)) => serve::run(args),
        Some(Command::Listen(args)) => run(listen::run(args)),
        Some(Command::Demo(args)) => run(demo::run(args)),
        Some(Command::Device(args)) => run(device::run(args)),
        Some(Command::History(args)) => run(history::run(args)),
        Some(Command::User(args)) => run(users_and_tenants::run_user(args)),
        Some(Command::Session(args)) => run(session_commands::run(args)),
        Some(Command::Audit(args)) => run(audit::run(args)),
        Some(Command::Tenant(args)) => run(users_and_tenants::run_tenant(args)),
        Some(Command::Mqtt(args)) => run(mqtt_commands::run(args)),
        Some(Command::Bridge(args)) => run(bridge::run(args)),
        Some(Command::Chart(args)) => run(chart::run(args)),
        Some(Command::Import(args)) => run(import::run(args)),
        Some(Command::Input(args)) => run(input_commands::run(args)),
        Some(Command::Rule(args)) => run(rule::run(args)),
        Some(Command::Output(args)) => run(output_commands::run(args)),
        Some(Command::Retention(args)) => run(retention::run(args)),
        Some(Command::Destination(args)) => run(destination_commands::run(args)),
        Some(Command::Apply(args)) => run(site_file::apply::run(args)),
        Some(Command::Export(args)) => run(site_file::export::run(args)),
        Some(Command::Schema) => {
            terminal::print_text(&format!("{:#}", site_file::variables::schema::site_file_schema()))
        }
        Some(Command::Site(args)) => run(fleet::run(args)),
        Some(Command::ApiClient(args)) => run(api_client_commands::run(args)),
        Some(Command::Messaging(args)) => run(messaging::run(args)),
        Some(Command::Context(args)) => run(context_commands::run(args)),
        Some(Command::Status(args)) => run(print_status::run(args)),
        Some(Command::Ca(args)) => run(ca::run(args)),
        Some(Command::ProblemAlarms(args)) => run(problem_alarms::run(args)),
        Some(Command::Topics(args)) => run(topic_commands::run_topics(args)),
        Some(Command::Subscriptions(args)) => run(subscription_commands::run_subscriptions(args)),
        Some(Command::Consumers(args)) => run(topic_commands::run_consumers(args)),
        Some(Command::Explain(args)) => run(plugin::explain(args)),
        Some(Command::Plugin(args)) => run(plugin::run(args)),
        Some(Command::Compact(args)) => run(compact::run(args)),
        Some(Command::Backup(args)) => run(backup_check_recover::backup(args)),
        Some(Command::Check(args)) => run(backup_check_recover::check(args)),
        Some(Command::Recover(args)) => run(backup_check_recover::recover(args)),
        Some(Command::Completions { shell }) => manual::print_completions(&Cli::command(), shell),
        Some(Command::ManPages { directory }) => manual::write_pages(&Cli::command(), &directory),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<StdoutClosed>() => ExitCode::from(SIGPIPE_EXIT_CODE),
        Err(error) => {
            let hint = error.chain().find_map(|cause| cause.downcast_ref::<client::Error>()?.hint());
            let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
            format!("tidegate: {error:#}{hint}").split('\n').for_each(eprint);
            ExitCode::FAILURE
        }
    }
}

fn run(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    run_boxed(Box::pin(command))
}

/// This function is not generic, so that the runtime is compiled once and the commands are not inlined into it.
fn run_boxed(command: LocalBoxFuture<'_, anyhow::Result<()>>) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let result = runtime.block_on(command);
    // A thread that is blocked on file I/O must not keep the process alive.
    runtime.shutdown_timeout(Duration::from_secs(1));
    result
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[track_caller]
    fn assert_usage_error(arguments: &[&str], reason: &str) {
        let error = Cli::try_parse_from(["tidegate"].iter().chain(arguments)).err().unwrap();
        assert_eq!(error.exit_code(), 2, "{arguments:?}: {error}");
        assert!(error.to_string().contains(reason), "{arguments:?}: {error}");
    }

    #[test]
    fn name_instead_of_an_id_error_says_where_to_find_ids() {
        let hint = "`tidegate subscriptions` lists them";
        for command in ["canary", "promote", "rollback", "usage", "explain"] {
            assert_usage_error(&["plugin", command, "jumps"], hint);
        }
        assert_usage_error(&["explain", "jumps"], hint);
        let listen = ["listen", "--subscription", "s", "--subscriber", "a", "--subscribe", "--source", "pump"];
        assert_usage_error(&listen, "GET /inventory/managedObjects lists them");
    }

    #[test]
    fn plugin_settings_must_be_json() {
        for arguments in [
            &["plugin", "check", "mine.wasm", "--settings", "{"][..],
            &["plugin", "upload", "mine.wasm", "--settings", "{"],
            &["plugin", "roll", "7", "mine", "2", "--settings", "{"],
        ] {
            assert_usage_error(arguments, "EOF while parsing an object at line 1 column 1");
        }
    }

    #[test]
    fn last_messages_require_a_subscription() {
        assert_usage_error(&["plugin", "try", "mine", "--last", "7"], "--subscription <ID>");
    }

    #[test]
    fn demo_duration_is_limited() {
        for seconds in ["9", "601", "x"] {
            assert_usage_error(&["demo", "--seconds", seconds], "--seconds");
        }
    }
}
