//! `tidegate input browse`: lists the nodes of an OPC UA server.

use clap::Args;
use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use tidegate_base::text::shorten;
use tidegate_site_file::toml_writer::format_string;

use crate::cli::client::{GatewayClient, decode, json_body};
use crate::cli::terminal::{cell, eprint, print, print_result, table};

/// One long text would widen its column in every row.
const MAX_VALUE_CHARS: usize = 40;

#[derive(Args, Debug)]
pub(super) struct BrowseArgs {
    /// Folder to list, such as 'ns=3;s=Hydraulics' (default: Objects)
    node: Option<String>,
    /// Also list the contents of its folders
    #[arg(long)]
    recursive: bool,
    /// Print the supported variables as a `nodes` list for a site file
    #[arg(long, conflicts_with = "json")]
    settings: bool,
}

#[derive(Deserialize)]
struct BrowseAnswer {
    nodes: Vec<BrowsedNode>,
    truncated: bool,
}

/// A folder has none of the fields after `kind`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct BrowsedNode {
    node: String,
    path: Vec<String>,
    name: String,
    kind: String,
    r#type: Option<String>,
    supported: bool,
    writable: bool,
    value: Value,
    unit: Option<String>,
    status: Option<String>,
}

pub(super) async fn browse(client: &GatewayClient, path: &str, args: &BrowseArgs, json: bool) -> anyhow::Result<()> {
    let query = json!({"browse": args.node, "recursive": args.recursive});
    let answer: Value = client.send_unlimited(Method::POST, path, json_body(&query)).await?;
    let BrowseAnswer { nodes, truncated } = decode(&answer)?;
    if args.settings {
        print_settings(&nodes)?;
    } else {
        let headers = ["PATH", "TYPE", "ACCESS", "VALUE", "NODE"];
        let lines = table(&headers, headers.len(), nodes.iter().map(node_row));
        print_result(json, answer, &lines, "the folder is empty")?;
    }
    if truncated {
        eprint("warning: the list is incomplete: the folder is too large or partly forbidden; browse its subfolders");
    }
    Ok(())
}

fn print_settings(nodes: &[BrowsedNode]) -> anyhow::Result<()> {
    let mut lines = vec!["nodes = [".to_owned()];
    for BrowsedNode { node, name, kind, supported, .. } in nodes {
        if *supported {
            lines.push(format!("  {{ name = {}, node = {} }},", format_string(name), format_string(node)));
        } else if kind == "variable" {
            eprint(&format!("left out {node}: its type or length is not supported"));
        }
    }
    if !nodes.iter().any(|node| node.supported) {
        eprint("found no supported variable; name another folder, or include its folders with --recursive");
    }
    lines.push("]".to_owned());
    print(&lines)
}

fn node_row(node: &BrowsedNode) -> Vec<String> {
    let access = match node {
        BrowsedNode { kind, .. } if kind == "folder" => "-",
        BrowsedNode { supported: false, .. } => "unsupported",
        BrowsedNode { writable: true, .. } => "read, write",
        _ => "read",
    };
    let type_name = node.r#type.as_ref().unwrap_or(&node.kind);
    vec![node.path.join("/"), type_name.clone(), access.to_owned(), value_cell(node), node.node.clone()]
}

fn value_cell(BrowsedNode { value, unit, status, .. }: &BrowsedNode) -> String {
    let mut parts = vec![shorten(&cell(value), MAX_VALUE_CHARS).into_owned()];
    parts.extend(unit.clone());
    parts.extend(status.iter().filter(|status| *status != "Good").map(|status| format!("({status})")));
    parts.join(" ")
}
