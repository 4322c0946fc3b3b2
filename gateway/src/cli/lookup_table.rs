//! `tidegate table`: the tables in which plugins look up rows.

use std::io;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::Value;
use tidegate_api::tables::{TABLES_PATH, TableList, TableSummary};
use tidegate_base::config::Profile;
use tidegate_base::text::text_encoding::{TextEncoding, open_file};
use tidegate_csv::DecimalMark;
use tidegate_engine::tables::{TableLimits, TableOptions, check_name};
use tidegate_server::http::request::encode_path_segment;

use super::client::ClientArgs;
use super::terminal::{labelled_lines, optional_cell, print, print_response, print_table, table};

/// `tidegate table`
#[derive(Args, Debug)]
pub(crate) struct TableArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Print the result as JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: TableCommand,
}

#[derive(Subcommand, Debug)]
enum TableCommand {
    /// List the lookup tables
    List,
    /// Show a table's columns and size, or one row as a plugin gets it
    Show {
        #[command(flatten)]
        table: TableName,
        /// The key of the row to print
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        key: Option<String>,
    },
    /// Delete a table; plugins that still use it fail on their messages
    Delete(TableName),
    /// Create or replace a table from a CSV or JSON file
    Upload {
        #[command(flatten)]
        table: TableName,
        /// The file, or - for standard input
        file: PathBuf,
        #[command(flatten)]
        options: TableFileArgs,
    },
}

// The options for a table's file. A doc comment would become the description of the commands that have them.
#[derive(Args, Debug)]
pub(crate) struct TableFileArgs {
    /// The table's column that has the keys; by default, the first
    #[arg(long, value_name = "COLUMN", value_parser = NonEmptyStringValueParser::new())]
    key: Option<String>,
    /// The encoding of a table without a byte order mark, such as windows-1252 [default: utf-8]
    #[arg(long, value_name = "NAME")]
    encoding: Option<TextEncoding>,
    /// How to read a number such as 1.234 in a table
    #[arg(long, value_name = "MARK", value_parser = super::csv_options::decimal_mark_parser())]
    decimal_mark: Option<DecimalMark>,
}

impl TableFileArgs {
    pub(crate) fn to_options(&self) -> TableOptions {
        TableOptions {
            key: self.key.clone(),
            encoding: self.encoding,
            decimal_mark: self.decimal_mark,
            is_legacy: false,
        }
    }
}

#[derive(Args, Debug)]
struct TableName {
    /// The name by which plugins know the table
    #[arg(value_parser = parse_name)]
    name: String,
}

impl TableName {
    fn path(&self) -> String {
        format!("{TABLES_PATH}/{}", self.name)
    }
}

fn parse_name(name: &str) -> Result<String, String> {
    check_name(name).map_err(|error| format!("the name of a table {}", error.reason))?;
    Ok(name.to_owned())
}

/// Runs `tidegate table`.
///
/// # Errors
/// Fails if the file cannot be read, or if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: TableArgs) -> anyhow::Result<()> {
    let client = args.gateway.client()?;
    match args.command {
        TableCommand::List => {
            let response = client.get(TABLES_PATH).await?;
            print_table(args.json, response, list_lines, "there are no tables; `tidegate table upload` adds one")
        }
        TableCommand::Show { table, key: None } => {
            print_response(args.json, &client.get(&table.path()).await?, summary_lines)
        }
        TableCommand::Show { table, key: Some(key) } => {
            let path = format!("{}/rows/{}", table.path(), encode_path_segment(&key));
            // As text, so that the columns keep their order and the numbers their digits.
            print(&[client.get_text(&path).await?])
        }
        TableCommand::Delete(table) => Ok(client.delete(&table.path()).await?),
        TableCommand::Upload { table, file, options } => {
            let content = read_file(&file).with_context(|| format!("cannot read {}", file.display()))?;
            let options = options.to_options();
            let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(options.pairs()).finish();
            let path = if query.is_empty() { table.path() } else { format!("{}?{query}", table.path()) };
            let response: Value = client.send_unlimited(Method::PUT, &path, content.into()).await?;
            print_response(args.json, &response, summary_lines)
        }
    }
}

fn read_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    let max_bytes = TableLimits::for_profile(Profile::Standard).table_bytes;
    let source: Box<dyn io::Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(open_file(path)?) };
    let mut content = Vec::new();
    source.take(max_bytes as u64 + 1).read_to_end(&mut content)?;
    ensure!(
        content.len() <= max_bytes,
        "a table may have at most {} MiB; remove the rows or columns that no plugin reads",
        max_bytes >> 20
    );
    Ok(content)
}

fn rows_cell(summary: &TableSummary) -> String {
    if summary.damaged { "damaged".to_owned() } else { summary.rows.to_string() }
}

fn list_lines(list: &TableList) -> Vec<String> {
    let row = |summary: &TableSummary| {
        vec![
            summary.name.clone(),
            optional_cell(summary.key.as_ref()),
            summary.upload_time.clone(),
            rows_cell(summary),
            summary.size.to_string(),
        ]
    };
    table(&["NAME", "KEY", "UPLOADED", "ROWS", "BYTES"], 3, list.tables.iter().map(row))
}

fn summary_lines(summary: &TableSummary) -> Vec<String> {
    let mut lines = labelled_lines([
        ("name", summary.name.clone()),
        ("format", optional_cell(summary.format.as_ref())),
        ("key", optional_cell(summary.key.as_ref())),
        ("columns", summary.columns.join(", ")),
        ("rows", rows_cell(summary)),
        ("bytes", summary.size.to_string()),
        ("uploaded", format!("{} by {}", summary.upload_time, summary.author)),
    ]);
    lines.extend(summary.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}
