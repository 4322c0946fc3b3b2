//! `tidegate import`: sends another broker's setup, a CSV file or InfluxDB's history to a running gateway, or converts
//! register maps.

mod csv;
mod influx;
mod login;
mod modbus;
mod mosquitto;
mod report;
mod upload;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};

use self::csv::CsvImportOptions;
use self::influx::options::InfluxImportOptions;
use self::modbus::ModbusImportOptions;
use self::mosquitto::ReadOptions;
use self::report::ImportReport;
use self::upload::Uploader;
use super::client::ClientArgs;
use super::terminal::print;

/// `tidegate import`
#[derive(Args, Debug)]
pub(crate) struct ImportArgs {
    #[command(subcommand)]
    command: ImportCommand,
    #[command(flatten)]
    gateway: ClientArgs,
}

#[derive(Subcommand, Debug)]
enum ImportCommand {
    /// Import Mosquitto's users, permissions, bridges and retained messages; exits with 1 if some are left out
    Mosquitto {
        /// Mosquitto's configuration file, such as /etc/mosquitto/mosquitto.conf
        file: PathBuf,
        /// Only show what would be imported
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        options: ReadOptions,
    },
    /// Add older readings from a CSV file to the history; skips those that are already stored
    Csv {
        /// Export of Home Assistant, InfluxDB, Grafana, Shelly or a spreadsheet
        file: PathBuf,
        #[command(flatten)]
        options: CsvImportOptions,
    },
    /// Copy InfluxDB's history; skips values that are already stored
    Influx(InfluxImportOptions),
    /// Convert another program's Modbus registers into CSV maps; needs no gateway
    Modbus(ModbusImportOptions),
}

/// Runs `tidegate import`.
///
/// # Errors
/// Fails if the file cannot be read, if a request fails, or if the import is incomplete.
pub(crate) async fn run(ImportArgs { command, gateway }: ImportArgs) -> anyhow::Result<()> {
    match command {
        ImportCommand::Mosquitto { file, dry_run, options } => {
            import_mosquitto(gateway, &file, &options, dry_run).await
        }
        ImportCommand::Csv { file, options } => csv::run(&login::client(gateway)?, &file, &options).await,
        ImportCommand::Influx(options) => influx::run(gateway, &options).await,
        ImportCommand::Modbus(options) => modbus::run(&options),
    }
}

async fn import_mosquitto(
    gateway: ClientArgs,
    file: &Path,
    options: &ReadOptions,
    dry_run: bool,
) -> anyhow::Result<()> {
    let broker = mosquitto::read(file, options)?;
    let gateway_url = gateway.url.clone();
    let uploader = Uploader { client: login::client(gateway)?, is_dry_run: dry_run };
    let mut report = ImportReport::new(broker.findings, dry_run);

    // Devices subscribe as soon as they can log in, and must then find the retained messages.
    let results = uploader.send("retained", &broker.retained).await?;
    report.add_retained(broker.retained.iter().map(|message| &message.topic), &results);
    let results = uploader.send("users", &broker.users).await?;
    report.add_users(&broker.users, results);
    let results = uploader.send("bridges", &broker.bridges).await?;
    report.add_items("bridge", broker.bridges.iter().map(|bridge| &bridge.name), &results);

    print(&report.lines(&broker.listener_settings, &gateway_url))?;
    anyhow::ensure!(report.is_complete(), "the import is incomplete: see 'Not imported' above, and then run it again");
    Ok(())
}
