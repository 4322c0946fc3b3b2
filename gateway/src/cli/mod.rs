//! The `tidegate` command line.

mod account_display;
mod alarm;
mod api_client_commands;
mod audit;
mod backup;
mod bridge;
mod ca;
mod chart;
mod check_recover;
pub(crate) mod client;
mod compact;
mod consumer;
mod context_commands;
mod csv_options;
mod dead_letters;
mod demo;
mod destination_commands;
mod device;
mod field_assignments;
mod fleet;
mod help;
mod history;
mod import;
mod input_commands;
mod interruption;
mod item;
mod listen;
mod lookup_table;
mod manual;
mod message_lines;
mod messaging;
mod mqtt_commands;
mod output_commands;
mod plugin;
mod print_status;
mod problem_alarms;
mod queue;
mod replay;
mod restore;
mod retention;
mod rollout;
mod rule;
mod rule_targets;
mod secrets;
mod selection;
pub(crate) mod serve;
mod session_commands;
mod site_file;
mod subscription_commands;
pub(crate) mod terminal;
#[cfg(test)]
mod tests;
mod users_and_tenants;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures_util::future::LocalBoxFuture;
use tidegate_plugin::loading::compiler;

use self::alarm::AlarmArgs;
use self::api_client_commands::ApiClientArgs;
use self::audit::AuditArgs;
use self::backup::BackupArgs;
use self::bridge::BridgeArgs;
use self::ca::CaArgs;
use self::chart::ChartArgs;
use self::check_recover::{CheckArgs, RecoverArgs};
use self::compact::CompactArgs;
use self::consumer::ConsumerArgs;
use self::context_commands::ContextArgs;
use self::demo::DemoArgs;
use self::destination_commands::DestinationArgs;
use self::device::DeviceArgs;
use self::fleet::SiteArgs;
use self::history::HistoryArgs;
use self::import::ImportArgs;
use self::input_commands::InputArgs;
use self::listen::ListenArgs;
use self::lookup_table::TableArgs;
use self::messaging::MessagingArgs;
use self::mqtt_commands::MqttArgs;
use self::output_commands::OutputArgs;
use self::plugin::{ExplainArgs, PluginArgs};
use self::print_status::StatusArgs;
use self::queue::QueueArgs;
use self::restore::RestoreArgs;
use self::retention::RetentionArgs;
use self::rollout::RolloutArgs;
use self::rule::RuleArgs;
use self::serve::ServeArgs;
use self::session_commands::SessionArgs;
use self::site_file::apply::ApplyArgs;
use self::site_file::export::ExportArgs;
use self::subscription_commands::SubscriptionArgs;
use self::terminal::{StdoutClosed, eprint};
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
    /// Show the health of a running gateway; exits with 1 if something needs attention
    Status(StatusArgs),
    /// Run a demo with simulated devices and a crash
    Demo(DemoArgs),
    /// Manage devices and show and set their values, or send data as a device
    Device(DeviceArgs),
    /// List, raise, acknowledge and clear alarms
    Alarm(AlarmArgs),
    /// Print the history of values as CSV or JSON, or as a month's record
    History(HistoryArgs),
    /// Pin charts to the console's first page
    Chart(ChartArgs),
    /// Manage inputs, which decode the payloads of devices, and show their raw messages
    Input(InputArgs),
    /// Manage rules, which act on values and times, and try them on past values
    Rule(RuleArgs),
    /// Manage outputs, which send data to a destination, and their dead letters
    Output(OutputArgs),
    /// Allow outputs, inputs and bridges to connect to private addresses
    Destination(DestinationArgs),
    /// Create, test, upload and roll out plugins
    Plugin(PluginArgs),
    /// Upload CSV or JSON tables, in which plugins look up rows
    Table(TableArgs),
    /// Manage subscriptions, which select and filter data for a queue
    Subscription(SubscriptionArgs),
    /// Inspect the queues of subscriptions and outputs, and change their limits
    Queue(QueueArgs),
    /// Inspect and unsubscribe consumers, which read a queue
    Consumer(ConsumerArgs),
    /// Consume a queue and print its messages
    Listen(ListenArgs),
    /// Explain why a message, read from standard input, is or is not delivered
    Explain(ExplainArgs),
    /// Create or update everything that a site file describes
    Apply(ApplyArgs),
    /// Write the gateway's inputs, rules, outputs and other items as a site file
    Export(ExportArgs),
    /// Print the JSON Schema of the site file, for completion in editors
    Schema,
    /// Import another broker's setup, Modbus registers, or history from InfluxDB or a CSV file
    Import(ImportArgs),
    /// Manage the MQTT broker's clients, sessions and permissions, and list retained messages
    Mqtt(MqttArgs),
    /// Manage bridges, which forward MQTT topics to and from another broker
    Bridge(BridgeArgs),
    /// Manage sites: the remote gateways that report to this one
    Site(SiteArgs),
    /// Send a site file with its plugins and tables to the sites of this gateway
    Rollout(RolloutArgs),
    /// Manage users, their roles and their passwords
    User(UserArgs),
    /// Manage tenants, which keep their users and data apart
    Tenant(TenantArgs),
    /// List and end the sessions of browsers that stay logged in to the console
    Session(SessionArgs),
    /// Show who changed the setup, deleted data or sent commands, newest first
    Audit(AuditArgs),
    /// Print the certificate of the gateway's local CA, for clients to trust; needs no login
    Ca(CaArgs),
    /// Show or change how long history is kept
    Retention(RetentionArgs),
    /// Back up a running or stopped gateway: its database, or all that a new machine needs
    Backup(BackupArgs),
    /// Restore a backup into a data directory, with its configuration
    Restore(RestoreArgs),
    /// Check the integrity of a backup, or of a stopped gateway's database
    Check(CheckArgs),
    /// Copy the readable rows of a damaged database into a new one; the gateway must be stopped
    Recover(RecoverArgs),
    /// Compress all measurements that are older than a day, and shrink the database file
    Compact(CompactArgs),
    /// Manage Messaging API clients and their permissions
    ApiClient(ApiClientArgs),
    /// Copy streams and Messaging API clients to another gateway
    Messaging(MessagingArgs),
    /// Manage the JSON-LD contexts for NGSI-LD
    Context(ContextArgs),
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

fn command_line() -> clap::Command {
    help::with_grouped_help(Cli::command())
}

/// Parses the process's arguments and runs the command.
pub(crate) fn main() -> ExitCode {
    let cli = Cli::from_arg_matches(&command_line().get_matches()).unwrap_or_else(|error| error.exit());
    let result = match cli.command {
        // Run without a tokio runtime, whose threads could exceed the child's resource limits.
        Some(Command::CompilePlugin(args)) => compiler::run_child(&args).map_err(anyhow::Error::msg),
        None => serve::run(ServeArgs::default()),
        Some(Command::Serve(args)) => serve::run(args),
        Some(Command::Listen(args)) => run(listen::run(args)),
        Some(Command::Demo(args)) => run(demo::run(args)),
        Some(Command::Device(args)) => run(device::run(args)),
        Some(Command::Alarm(args)) => run(alarm::run(args)),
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
        Some(Command::Schema) => site_file::schema::print(),
        Some(Command::Site(args)) => run(fleet::run(args)),
        Some(Command::Rollout(args)) => run(rollout::run(args)),
        Some(Command::ApiClient(args)) => run(api_client_commands::run(args)),
        Some(Command::Messaging(args)) => run(messaging::run(args)),
        Some(Command::Context(args)) => run(context_commands::run(args)),
        Some(Command::Status(args)) => run(print_status::run(args)),
        Some(Command::Ca(args)) => run(ca::run(args)),
        Some(Command::Queue(args)) => run(queue::run(args)),
        Some(Command::Subscription(args)) => run(subscription_commands::run(args)),
        Some(Command::Consumer(args)) => run(consumer::run(args)),
        Some(Command::Explain(args)) => run(plugin::explain(args)),
        Some(Command::Plugin(args)) => run(plugin::run(args)),
        Some(Command::Table(args)) => run(lookup_table::run(args)),
        Some(Command::Compact(args)) => run(compact::run(args)),
        Some(Command::Backup(args)) => run(backup::backup(args)),
        Some(Command::Restore(args)) => run(restore::restore(args)),
        Some(Command::Check(args)) => run(check_recover::check(args)),
        Some(Command::Recover(args)) => run(check_recover::recover(args)),
        Some(Command::Completions { shell }) => manual::print_completions(&Cli::command(), shell),
        Some(Command::ManPages { directory }) => manual::write_pages(&Cli::command(), &directory),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<StdoutClosed>() => ExitCode::from(SIGPIPE_EXIT_CODE),
        Err(error) => {
            let hint = error.chain().find_map(|cause| cause.downcast_ref::<client::Error>()?.hint());
            let hint = hint.map(|hint| format!("\n{hint}")).unwrap_or_default();
            let message = escape_quoted_arguments(format!("tidegate: {error:#}{hint}"));
            message.split('\n').for_each(eprint);
            ExitCode::FAILURE
        }
    }
}

/// An error can have several lines, but a line break in an argument that it quotes must not start one.
fn escape_quoted_arguments(mut message: String) -> String {
    for argument in std::env::args_os().filter_map(|argument| argument.into_string().ok()) {
        let value = argument.strip_prefix("--").and_then(|option| option.split_once('='));
        let value = value.map_or(argument.as_str(), |(_, value)| value);
        if value.contains('\n') && !value.trim().is_empty() {
            message = message.replace(value, &terminal::escape_line(value));
        }
    }
    message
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
