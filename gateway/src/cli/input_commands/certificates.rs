//! `tidegate input certificate` and `trust`: the two certificates of a driver's secure connection.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use hyper::Method;
use serde_json::{Value, json};
use tidegate_api::inputs::status_json::{OwnCertificate, PeerCertificate};

use super::display::{certificate_lines, peer_lines};
use super::input_name::InputName;
use crate::cli::client::{GatewayClient, decode};
use crate::cli::terminal::{eprint, print, print_response};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLLS: usize = 40;

#[derive(Args, Debug)]
pub(super) struct TrustArgs {
    #[command(flatten)]
    input: InputName,
    /// SHA-256 fingerprint of the certificate to approve
    fingerprint: Option<String>,
    /// Withdraw the approval; a fingerprint in the driver's setting `trust` stays trusted
    #[arg(long, conflicts_with = "fingerprint")]
    withdraw: bool,
}

pub(super) async fn certificate(
    client: &GatewayClient,
    input: &InputName,
    output: Option<&Path>,
    json: bool,
) -> anyhow::Result<()> {
    // This request also creates the certificate, if the input has none yet.
    let mut der = Vec::new();
    client.download(Method::GET, &input.path("/certificate"), Bytes::new(), &mut der).await?;
    let response = client.get_unlimited(&input.path("")).await?;
    if let Some(file) = output {
        fs::write(file, der).with_context(|| format!("cannot write {}", file.display()))?;
        eprint(&format!("saved {}; add it to the server's trusted clients", file.display()));
    } else if !json {
        eprint("to save the certificate for the server, add --output FILE.der");
    }
    print_response::<OwnCertificate>(json, &response["status"]["driver"]["certificate"], certificate_lines)
}

pub(super) async fn trust(client: &GatewayClient, args: &TrustArgs, json: bool) -> anyhow::Result<()> {
    let TrustArgs { input, fingerprint, withdraw } = args;
    let outcome = if let Some(fingerprint) = fingerprint {
        client.put(&input.path("/trust"), &json!({"fingerprint": fingerprint})).await?;
        "approved the certificate"
    } else if *withdraw {
        client.delete(&input.path("/trust")).await?;
        "withdrew the approval"
    } else {
        return print_peer(client, input, json).await;
    };
    if json { Ok(()) } else { print(&[format!("{outcome} for the input {}", input.name)]) }
}

/// An input that was just created needs a moment for its first attempt to connect. Returns null if that finds no peer.
async fn wait_for_peer(client: &GatewayClient, input: &InputName) -> anyhow::Result<Value> {
    for _ in 0..MAX_POLLS {
        let response = client.get_unlimited(&input.path("")).await?;
        let status = &response["status"];
        let peer = &status["driver"]["peer"];
        let has_running_driver = response["enabled"] == true && status["driver"].is_object();
        if peer.is_object() || !has_running_driver || status["connectionError"].is_string() {
            return Ok(peer.clone());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(Value::Null)
}

async fn print_peer(client: &GatewayClient, input: &InputName, json: bool) -> anyhow::Result<()> {
    let name = &input.name;
    let fields = &wait_for_peer(client, input).await?;
    let peer: Option<PeerCertificate> = decode(fields)?;
    let peer = peer.with_context(|| {
        format!("no server has presented a certificate to this input; `tidegate input show {name}` has its state")
    })?;
    print_response(json, fields, peer_lines)?;
    if peer.trusted {
        return Ok(());
    }
    if peer.changed {
        eprint("warning: the certificate has changed: it was renewed, or another machine is posing as the server");
    }
    let command = format!("tidegate input trust {name} {}", peer.fingerprint);
    eprint(&format!("if the server shows the same fingerprint (SHA-256) or thumbprint (SHA-1), run `{command}`"));
    Ok(())
}
