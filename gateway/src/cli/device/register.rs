//! `tidegate device register`: performs the administrator's side of a device registration, and optionally the device's
//! side too.

use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use hyper::StatusCode;
use serde_json::{Value, json};
use tidegate_server::access::accounts::device_user_name;
use tidegate_server::http::request::encode_path_segment;
use tokio::time::sleep;

use super::{find_by_serial, parse_serial, required_field};
use crate::cli::client::{GatewayClient, if_found};
use crate::cli::terminal::{eprint, print};

const REQUESTS_PATH: &str = "/devicecontrol/newDeviceRequests";
/// How often to check whether the device has requested credentials.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// `tidegate device register`
#[derive(Args, Debug)]
pub(super) struct RegisterArgs {
    /// The device's identifier, such as its serial number
    #[arg(value_parser = parse_serial)]
    serial: String,
    /// Fetch and print the credentials instead of waiting for the device; its previous credentials stop working
    #[arg(long)]
    credentials: bool,
    /// Only transfer the device's managed object to the device's user, for example before switching to certificate
    /// login
    #[arg(long, conflicts_with_all = ["credentials", "security_token"])]
    owner_only: bool,
    /// Security token that the device sends, if any
    #[arg(long, value_name = "TOKEN", conflicts_with = "credentials")]
    security_token: Option<String>,
    /// Print the credentials as JSON
    #[arg(long, requires = "credentials")]
    json: bool,
}

pub(super) async fn run(client: &GatewayClient, args: &RegisterArgs) -> anyhow::Result<()> {
    let serial = &args.serial;
    if args.owner_only {
        let user = device_user_name(serial);
        set_owner(client, serial, &user).await?.with_context(|| format!("there is no device {serial}"))?;
        return print(&[format!("{serial} belongs to {user}")]);
    }
    let path = format!("{REQUESTS_PATH}/{}", encode_path_segment(serial));
    let is_new = if_found(client.get(&path).await)?.is_none();
    if is_new {
        client.post(REQUESTS_PATH, &json!({"id": serial})).await?;
    }
    if args.credentials {
        let credentials = bootstrap_credentials(client, serial, &path).await;
        if credentials.is_err() && is_new {
            // Do not leave a partial registration behind. If the cleanup fails too, report the original error.
            let _ = client.delete(&path).await;
        }
        let credentials = credentials?;
        let user = required_field(&credentials, "username")?;
        set_owner_or_warn(client, serial, user).await;
        if args.json {
            return print(&[credentials]);
        }
        let (tenant, password) = (required_field(&credentials, "tenantId")?, required_field(&credentials, "password")?);
        return print(&[format!(
            "{serial} logs in as {tenant}/{user} with the password {password} (it is not shown again)."
        )]);
    }
    eprint(&format!(
        "created a registration request for {serial}; waiting until the device asks for credentials (or use \
         --credentials to print them here)"
    ));
    wait_and_accept(client, serial, &path, args.security_token.as_deref()).await?;
    let user = device_user_name(serial);
    set_owner_or_warn(client, serial, &user).await;
    print(&[format!("accepted {serial}; its user is {user}")])
}

/// Requests credentials as the device would, accepts the request, and returns the user and password.
async fn bootstrap_credentials(client: &GatewayClient, serial: &str, path: &str) -> anyhow::Result<Value> {
    let request_credentials = async || client.post("/devicecontrol/deviceCredentials", &json!({"id": serial})).await;
    match request_credentials().await {
        Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {}
        // A success here means that the request had already been accepted.
        result => {
            return result.context(
                "fetching credentials needs ROLE_DEVICE_BOOTSTRAP, and the device's user name must be available",
            );
        }
    }
    client.put(path, &json!({"status": "ACCEPTED"})).await?;
    Ok(request_credentials().await?)
}

/// Waits until the device has requested credentials, then accepts it.
async fn wait_and_accept(client: &GatewayClient, serial: &str, path: &str, token: Option<&str>) -> anyhow::Result<()> {
    loop {
        match client.get(path).await {
            Ok(request) if request["status"] == "PENDING_ACCEPTANCE" => break,
            Ok(request) if request["status"] == "ACCEPTED" => return Ok(()),
            Ok(_) => {}
            Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => {
                bail!("the request for {serial} no longer exists: another user has accepted or deleted it");
            }
            // The gateway may be restarting.
            Err(error) if error.is_transient() => {}
            Err(error) => return Err(error.into()),
        }
        sleep(POLL_INTERVAL).await;
    }
    let mut body = json!({"status": "ACCEPTED"});
    if let Some(token) = token {
        body["securityToken"] = json!(token);
    }
    let result = client.put(path, &body).await;
    if matches!(&result, Err(error) if error.status() == Some(StatusCode::UNPROCESSABLE_ENTITY)) {
        return result.map(drop).context("--security-token must match the token that the device sent");
    }
    Ok(result.map(drop)?)
}

/// Makes `user` the owner of the device's managed object. If another user owned it, the device's data would be refused.
/// Returns the id of the managed object, if there is one.
async fn set_owner(client: &GatewayClient, serial: &str, user: &str) -> anyhow::Result<Option<String>> {
    let Some(id) = find_by_serial(client, serial).await? else { return Ok(None) };
    let path = format!("/inventory/managedObjects/{id}");
    let owner = client.get(&path).await?["owner"].clone();
    if owner != user {
        client.put(&path, &json!({"owner": user})).await?;
        eprint(&format!("the managed object {id} of {serial} belonged to {owner} and now belongs to {user}"));
    }
    Ok(Some(id))
}

/// Like [`set_owner`], but only warns on failure, because the registration has already succeeded.
async fn set_owner_or_warn(client: &GatewayClient, serial: &str, user: &str) {
    if let Err(error) = set_owner(client, serial, user).await {
        eprint(&format!(
            "could not make {user} the owner of the managed object of {serial}, so its data may be refused: {error}"
        ));
    }
}
