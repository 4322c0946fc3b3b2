//! `tidegate device register`: the administrator's part of a registration, or both parts.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use hyper::StatusCode;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{find, member, serial};
use crate::access::accounts::device_user;
use crate::cli::client::{Client, Error};
use crate::cli::output::{eprint, print};
use crate::http::request::path_segment;

const REQUESTS: &str = "/devicecontrol/newDeviceRequests";
/// How often to look whether the device has asked.
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// `tidegate device register`
#[derive(Args, Debug)]
pub(super) struct RegisterArgs {
    /// What the device calls itself, such as its serial number
    #[arg(value_parser = serial)]
    serial: String,
    /// Do not wait for the device: take its credentials here and print them. If it had some, those no longer work
    #[arg(long)]
    credentials: bool,
    /// Only make the device's user the owner of what it has sent under another one, as before it logs in with a certificate
    #[arg(long, conflicts_with_all = ["credentials", "security_token"])]
    owner_only: bool,
    /// The security token that the device sends, if it sends one
    #[arg(long, value_name = "TOKEN", conflicts_with = "credentials")]
    security_token: Option<String>,
    /// Print the credentials as JSON
    #[arg(long, requires = "credentials")]
    json: bool,
}

pub(super) async fn run(client: &Client, args: &RegisterArgs) -> anyhow::Result<()> {
    let serial = &args.serial;
    if args.owner_only {
        let user = device_user(serial);
        own(client, serial, &user).await?.with_context(|| format!("there is no device {serial}"))?;
        return print(&[format!("{serial} belongs to {user}")]);
    }
    let path = format!("{REQUESTS}/{}", path_segment(serial));
    let is_new = match client.get(&path).await {
        Ok(_) => false,
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
            client.post(REQUESTS, &json!({"id": serial})).await?;
            true
        }
        Err(error) => return Err(error.into()),
    };
    if args.credentials {
        let credentials = take_credentials(client, serial, &path).await;
        if credentials.is_err() && is_new {
            // Nobody is to find half a registration. What went wrong before says more than another error.
            let _ = client.delete(&path).await;
        }
        let credentials = credentials?;
        let user = member(&credentials, "username")?;
        own_or_warn(client, serial, user).await;
        if args.json {
            return print(&[credentials]);
        }
        let (tenant, password) = (member(&credentials, "tenantId")?, member(&credentials, "password")?);
        return print(&[format!(
            "{serial} logs in as {tenant}/{user} with the password {password} (it is not shown again)."
        )]);
    }
    eprint(&format!(
        "{serial} is announced; waiting until it asks for credentials (--credentials prints them here instead)"
    ));
    accept(client, serial, &path, args.security_token.as_deref()).await?;
    let user = device_user(serial);
    own_or_warn(client, serial, &user).await;
    print(&[format!("{serial} is accepted and gets the user {user}")])
}

/// Asks as the device does, accepts it in between, and returns its user and password.
async fn take_credentials(client: &Client, serial: &str, path: &str) -> anyhow::Result<Value> {
    let ask = async || client.post("/devicecontrol/deviceCredentials", &json!({"id": serial})).await;
    match ask().await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
        // Somebody had accepted it already.
        answer => return answer.context("credentials need ROLE_DEVICE_BOOTSTRAP, and the device a free name"),
    }
    client.put(path, &json!({"status": "ACCEPTED"})).await?;
    Ok(ask().await?)
}

/// Accepts the device once it has asked.
async fn accept(client: &Client, serial: &str, path: &str, token: Option<&str>) -> anyhow::Result<()> {
    loop {
        match client.get(path).await {
            Ok(request) if request["status"] == "PENDING_ACCEPTANCE" => break,
            Ok(request) if request["status"] == "ACCEPTED" => return Ok(()),
            Ok(_) => {}
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
                bail!("the request for {serial} is gone: somebody else has accepted or deleted it");
            }
            // The gateway may come back.
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        sleep(LOOK_EVERY).await;
    }
    let mut body = json!({"status": "ACCEPTED"});
    if let Some(token) = token {
        body["securityToken"] = json!(token);
    }
    let accepted = client.put(path, &body).await;
    if matches!(&accepted, Err(error) if error.status() == Some(StatusCode::UNPROCESSABLE_ENTITY)) {
        return accepted.map(drop).context("--security-token has to be what the device has sent");
    }
    Ok(accepted.map(drop)?)
}

/// Makes the user the owner of what the device has sent under another one: its data would be refused. Returns the id of its managed
/// object, if it has one.
async fn own(client: &Client, serial: &str, user: &str) -> Result<Option<String>, Error> {
    let Some(id) = find(client, serial).await? else { return Ok(None) };
    let path = format!("/inventory/managedObjects/{id}");
    let owner = client.get(&path).await?["owner"].clone();
    if owner != user {
        client.put(&path, &json!({"owner": user})).await?;
        eprint(&format!("the managed object {id} of {serial} belonged to {owner} and now belongs to {user}"));
    }
    Ok(Some(id))
}

/// A registration that is done stays so.
async fn own_or_warn(client: &Client, serial: &str, user: &str) {
    if let Err(error) = own(client, serial, user).await {
        eprint(&format!(
            "{user} may not own the managed object of {serial}, whose data would be refused then: {error}"
        ));
    }
}
