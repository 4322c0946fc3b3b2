//! `tidegate ca`: prints the certificate of a gateway's local CA.

use anyhow::{Context as _, ensure};
use tidegate_base::tls::fingerprint::Fingerprint;
use tidegate_base::tls::pem;
use tidegate_base::tls::pinned_ca::FingerprintMismatch;

use super::client::{ClientArgs, GatewayClient};
use super::terminal::{eprint, print};

/// `tidegate ca`
#[derive(clap::Args, Debug)]
#[command(mut_arg("user", |user| user.hide(true)))]
pub(crate) struct CaArgs {
    #[command(flatten)]
    gateway: ClientArgs,
    /// Trust only the CA with this SHA-256 fingerprint, which the gateway shows at startup and in its status
    #[arg(long, value_parser = Fingerprint::parse)]
    fingerprint: Option<Fingerprint>,
}

pub(crate) async fn run(args: CaArgs) -> anyhow::Result<()> {
    let client = GatewayClient::anonymous(&args.gateway, args.fingerprint.clone())?;
    let text = client.get_text("/ca.pem").await?;
    let certificate = pem::parse_certificates(&text, "the response").context("check TIDEGATE_URL")?.remove(0).der;
    let fingerprint = Fingerprint::of(&certificate);
    // Over plain HTTP, no TLS handshake has checked the fingerprint.
    ensure!(args.fingerprint.is_none_or(|expected| expected == fingerprint), FingerprintMismatch);
    // The rest of the response is dropped, because the fingerprint does not cover it.
    print(&pem::encode_certificate(&certificate).lines().collect::<Vec<_>>())?;
    eprint(&format!("SHA-256 fingerprint: {fingerprint}"));
    Ok(())
}
