//! The login for an import. Reading a broker's files needs sudo, which removes the usual environment variables.

use std::io;
use std::io::IsTerminal as _;

use anyhow::{Context as _, ensure};
use tidegate_api::tenants::DEFAULT_ADMIN_NAME;
use tidegate_server::access::DEFAULT_TENANT;

use crate::cli::client::{ClientArgs, GatewayClient};
use crate::cli::secrets::read_variable;

/// Defaults to the first administrator, and asks for a missing password if there is a terminal.
pub(super) fn client(mut gateway: ClientArgs) -> anyhow::Result<GatewayClient> {
    let user = gateway.user.get_or_insert_with(|| format!("{DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME}"));
    if read_variable("TIDEGATE_PASSWORD").is_some() || !io::stdin().is_terminal() {
        return gateway.client();
    }
    let password = read_password("TIDEGATE_PASSWORD", &format!("Tidegate's password for {user} at {}: ", gateway.url))?;
    Ok(GatewayClient::new(&gateway, &password)?)
}

/// Reads a password from an environment variable, or else asks for it.
pub(super) fn read_password(variable: &str, prompt: &str) -> anyhow::Result<String> {
    if let Some(password) = read_variable(variable) {
        return Ok(password);
    }
    ensure!(io::stdin().is_terminal(), "{variable} is not set");
    rpassword::prompt_password(prompt).with_context(|| format!("cannot read the password; set {variable} instead"))
}
