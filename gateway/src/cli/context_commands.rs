//! `tidegate context`: manage the JSON-LD contexts that NGSI-LD uses.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use hyper::header::{HeaderName, HeaderValue};
use serde_json::Value;
use tidegate_base::text::file_kind::ExpectedFile;
use tidegate_base::text::text_encoding::{decode_expected, open_file};
use tidegate_ngsi::tenants::TENANT_HEADER;
use tidegate_server::http::request::encode_path_segment;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{cell, print, print_text, table};

const CONTEXTS_PATH: &str = "/ngsi-ld/v1/jsonldContexts";

/// `tidegate context`
#[derive(Args, Debug)]
pub(crate) struct ContextArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Tenant to use when ngsi.auth = none, as clients send it in NGSILD-Tenant
    #[arg(long, global = true, value_name = "NAME")]
    tenant: Option<String>,
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Subcommand, Debug)]
enum ContextCommand {
    /// List all contexts known to the gateway
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print a context
    Show {
        /// URL or id of the context
        #[arg(value_name = "URL")]
        context: String,
        /// Print the JSON on one line
        #[arg(long)]
        json: bool,
    },
    /// Store a context under its original URL, replacing an earlier copy
    Create {
        /// The JSON-LD document, or - for standard input
        file: PathBuf,
        /// URLs by which clients refer to the context
        #[arg(required = true, value_name = "URL")]
        urls: Vec<String>,
    },
    /// Delete stored contexts; existing subscriptions are not affected
    Delete {
        /// URLs or ids of the contexts
        #[arg(required = true, value_name = "URL")]
        contexts: Vec<String>,
    },
}

/// Runs `tidegate context`.
///
/// # Errors
/// Fails if the file is unreadable, or if the gateway is unreachable or refuses the request.
pub(crate) async fn run(args: ContextArgs) -> anyhow::Result<()> {
    let mut client = args.gateway.client()?;
    if let Some(tenant) = &args.tenant {
        let tenant = HeaderValue::from_bytes(tenant.as_bytes()).context("--tenant contains a control character")?;
        client = client.with_header(HeaderName::try_from(TENANT_HEADER)?, tenant);
    }
    match args.command {
        ContextCommand::Create { file, urls } => add(&client, &file, &urls).await,
        ContextCommand::List { json } => list(&client, json).await,
        ContextCommand::Show { context, json } => {
            let document = client.get_unlimited(&context_path(&context)).await?;
            if json { print(&[document]) } else { print_text(&format!("{document:#}")) }
        }
        ContextCommand::Delete { contexts } => {
            for context in contexts {
                client.delete(&context_path(&context)).await?;
                print(&[format!("removed {context}")])?;
            }
            Ok(())
        }
    }
}

async fn add(client: &GatewayClient, file: &Path, urls: &[String]) -> anyhow::Result<()> {
    let document = read_document(file).with_context(|| format!("cannot read {}", file.display()))?;
    let query: Vec<_> = urls.iter().map(|url| format!("url={}", encode_path_segment(url))).collect();
    client.upload(&format!("{CONTEXTS_PATH}?{}", query.join("&")), "application/json", document.into()).await?;
    print(&urls.iter().map(|url| format!("stored {url}")).collect::<Vec<_>>())
}

/// Reads a file, or standard input for `-`, and converts the text to UTF-8.
fn read_document(file: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    if file == Path::new("-") {
        std::io::stdin().read_to_end(&mut bytes)?;
    } else {
        open_file(file)?.read_to_end(&mut bytes)?;
    }
    Ok(decode_expected(bytes, &ExpectedFile::JSON)?)
}

async fn list(client: &GatewayClient, json: bool) -> anyhow::Result<()> {
    let contexts = client.get_unlimited(&format!("{CONTEXTS_PATH}?details=true")).await?;
    if json {
        return print(&[contexts]);
    }
    let row = |context: &Value| {
        let source = context["extraInfo"]["source"].as_str().unwrap_or("stored").to_owned();
        vec![cell(&context["URL"]), cell(&context["kind"]), source, cell(&context["numberOfHits"])]
    };
    print(&table(&["URL", "KIND", "SOURCE", "USES"], 3, contexts.as_array().into_iter().flatten().map(row)))
}

fn context_path(context: &str) -> String {
    format!("{CONTEXTS_PATH}/{}", encode_path_segment(context))
}
