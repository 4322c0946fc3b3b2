//! Reads what a server offers (Part 4, 5.4.4), and chooses among it. The endpoints' URLs are ignored, because servers
//! often advertise host names that the gateway cannot reach.

use readings::text::excerpt;

use super::client::Client;
use super::policy::{
    MODE_NONE, MODE_SIGN, MODE_SIGN_AND_ENCRYPT, NO_POLICY, POLICIES, Policy, SecurityChoice, URI_PREFIX,
};
use super::security::Security;
use super::service::Service;
use crate::binary::{Error, Reader, Result, Writer};

const BINARY_TRANSPORT: &[u8] = b"http://opcfoundation.org/UA-Profile/Transport/uatcp-uasc-uabinary";
const MAX_LISTED_OFFERS: usize = 6;

pub(super) struct Endpoint {
    pub(super) certificate: Vec<u8>,
    pub(super) mode: u32,
    pub(super) policy: String,
    pub(super) logins: Vec<LoginPolicy>,
}

/// A UserTokenPolicy.
pub(super) struct LoginPolicy {
    pub(super) id: Vec<u8>,
    pub(super) kind: u32,
    /// The policy that protects a password. If it is empty, the endpoint's does.
    pub(super) policy: String,
}

/// Returns how to secure the next connection. Nothing here is authenticated, so `session` checks the choice again.
pub(crate) async fn discover(client: &Client, choice: SecurityChoice, trusted: &[String]) -> Result<Security> {
    let endpoints = request_endpoints(client).await?;
    let (endpoint, policy) = choose(&endpoints, choice)?;
    Ok(Security {
        policy: policy.expect("invariant: a connection without security needs no discovery"),
        own: client.host.own_certificate()?,
        peer: client.host.check_peer(&endpoint.certificate, trusted)?,
    })
}

pub(super) async fn request_endpoints(client: &Client) -> Result<Vec<Endpoint>> {
    let mut request = Writer::default();
    request.text(&client.host.address());
    request.length(0); // localeIds
    request.length(0); // profileUris
    read_endpoints(&mut client.call(Service::GetEndpoints, &request).await?.body())
}

pub(super) fn read_endpoints(reader: &mut Reader<'_>) -> Result<Vec<Endpoint>> {
    let mut endpoints = Vec::new();
    for _ in 0..reader.length()? {
        let _url = reader.bytes()?;
        skip_application(reader)?;
        let certificate = reader.bytes()?.to_vec();
        let mode = reader.u32()?;
        let policy = read_policy(reader)?;
        let mut logins = Vec::new();
        for _ in 0..reader.length()? {
            let id = reader.bytes()?.to_vec();
            let kind = reader.u32()?;
            let _issued_token_type = reader.bytes()?;
            let _issuer = reader.bytes()?;
            logins.push(LoginPolicy { id, kind, policy: read_policy(reader)? });
        }
        let transport = reader.bytes()?;
        let _security_level = reader.u8()?;
        if transport.is_empty() || transport == BINARY_TRANSPORT {
            endpoints.push(Endpoint { certificate, mode, policy, logins });
        }
    }
    Ok(endpoints)
}

fn read_policy(reader: &mut Reader<'_>) -> Result<String> {
    let uri = reader.text()?;
    Ok(uri.strip_prefix(URI_PREFIX).unwrap_or(&uri).to_owned())
}

fn skip_application(reader: &mut Reader<'_>) -> Result<()> {
    let _uri = reader.bytes()?;
    let _product = reader.bytes()?;
    let _name = reader.localized_text()?;
    let _kind = reader.u32()?;
    let _gateway = reader.bytes()?;
    let _discovery_profile = reader.bytes()?;
    reader.skip_strings()
}

pub(super) fn choose(endpoints: &[Endpoint], choice: SecurityChoice) -> Result<(&Endpoint, Option<&'static Policy>)> {
    let find = |mode, name| endpoints.iter().find(|endpoint| endpoint.mode == mode && endpoint.policy == name);
    let find_secure = |policy: &'static Policy| Some((find(MODE_SIGN_AND_ENCRYPT, policy.name)?, Some(policy)));
    let found = match choice {
        SecurityChoice::Best => POLICIES.iter().find_map(find_secure),
        SecurityChoice::Only(policy) => find_secure(policy),
        SecurityChoice::None => find(MODE_NONE, NO_POLICY).map(|endpoint| (endpoint, None)),
    };
    found.ok_or_else(|| explain_mismatch(endpoints, choice))
}

fn explain_mismatch(endpoints: &[Endpoint], choice: SecurityChoice) -> Error {
    let mut offers = Vec::new();
    for endpoint in endpoints {
        let offer = excerpt(&endpoint.policy) + if endpoint.mode == MODE_SIGN { " without encryption" } else { "" };
        if offers.len() < MAX_LISTED_OFFERS && !offers.contains(&offer) {
            offers.push(offer);
        }
    }
    let advice = match choice {
        SecurityChoice::Best => "enable Basic256Sha256 with SignAndEncrypt there, or set `security = \"none\"`",
        SecurityChoice::Only(_) | SecurityChoice::None => "remove `security` to use the best policy",
    };
    format!("no security policy fits, because the server offers [{}]; {advice}", offers.join(", ")).into()
}
