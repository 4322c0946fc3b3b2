//! Creates a session and logs in (Part 4, 5.6.2, 5.6.3 and 7.36).
//!
//! The standard compares the whole lists of endpoints, and the server's URI with its certificate. Here, the fingerprint
//! identifies the server, and only the choice of the policy must be the same on the secure channel. All else is taken
//! from that authenticated list.

use super::channel::MAX_MESSAGE_BYTES;
use super::client::Client;
use super::endpoints::{Endpoint, LoginPolicy, choose, read_endpoints, request_endpoints};
use super::policy::{NO_POLICY, NONCE_BYTES, Policy, SecurityChoice, encryption_uri};
use super::security::{Security, encrypt_rsa};
use super::service::Service;
use super::{known_server, rsa15};
use crate::binary::{Error, Result, Writer, status};
use crate::host::Host;
use crate::wit::HashAlgorithm;

const PRODUCT: &str = "Tidegate";
const PRODUCT_URI: &str = "urn:tidegate";
const CLIENT_APPLICATION: u32 = 1;
/// Short, because a session whose connection is lost takes one of a PLC's few for this long.
const SESSION_TIMEOUT_MS: f64 = 30_000.0;
/// Servers lock an account after a few wrong passwords.
const REFUSED_LOGIN_MINUTES: u32 = 15;
const FAILED_LOGIN_SECONDS: u32 = 60;
/// These keep the encryption of a password within the gateway's limit on RSA operations.
const MAX_NONCE_BYTES: usize = 256;
const MAX_PASSWORD_BYTES: usize = 1024;

const DOWNGRADE: &str = "the server lists other security policies on the secure channel than before, so the first list \
                         may have been forged; check the network, or name a policy in `security`";

const ANONYMOUS_LOGIN: u32 = 0;
const PASSWORD_LOGIN: u32 = 1;
const ANONYMOUS_TOKEN: u32 = 321;
const USER_NAME_TOKEN: u32 = 324;

pub(crate) struct SessionOptions {
    pub(crate) security: SecurityChoice,
    /// The fingerprints in the setting `trust`.
    pub(crate) trusted: Vec<String>,
    /// In DER, for a server that does not reveal it.
    pub(crate) certificate: Option<Vec<u8>>,
    pub(crate) user: Option<String>,
}

#[derive(Clone, Copy)]
enum PasswordEncryption {
    /// The channel's encryption alone protects the password.
    None,
    Oaep(HashAlgorithm),
    Rsa15,
}

struct CreatedSession {
    nonce: Vec<u8>,
    endpoints: Vec<Endpoint>,
}

pub(crate) async fn open(client: &Client, options: &SessionOptions) -> Result<()> {
    let security = client.security.as_deref();
    let mut endpoints = Vec::new();
    if let Some(Security { policy, peer, .. }) = security {
        known_server::remember(&*client.host, policy, &peer.der);
    } else {
        endpoints = request_endpoints(client).await?;
        choose(&endpoints, options.security)?;
    }
    let created = create(client).await?;
    if security.is_some() {
        // Some servers leave the list out.
        endpoints = if created.endpoints.is_empty() { request_endpoints(client).await? } else { created.endpoints };
    }
    let (endpoint, policy) = choose(&endpoints, options.security)?;
    if policy != security.map(|security| security.policy) {
        if let Some((policy, security)) = policy.zip(security) {
            // The channel's policy may have been a guess, which this corrects.
            known_server::remember(&*client.host, policy, &security.peer.der);
        }
        return Err(DOWNGRADE.into());
    }
    let kind = if options.user.is_some() { PASSWORD_LOGIN } else { ANONYMOUS_LOGIN };
    let mut equivalent =
        endpoints.iter().filter(|other| other.mode == endpoint.mode && other.policy == endpoint.policy);
    let endpoint = equivalent.find(|other| other.logins.iter().any(|login| login.kind == kind)).unwrap_or(endpoint);
    let request = activation_request(client, options, endpoint, &created.nonce)?;
    if options.user.is_some() {
        // A server can also refuse a password by hanging up, or by not answering.
        client.host.delay_next(FAILED_LOGIN_SECONDS);
    }
    client.call(Service::ActivateSession, &request).await?;
    client.host.delay_next(0);
    Ok(())
}

/// Delays the next connection if `error` refuses the password, and then adds that to the error.
pub(crate) fn delay_after_refusal(host: &dyn Host, options: &SessionOptions, error: Error) -> Error {
    let codes = [status::USER_ACCESS_DENIED, status::IDENTITY_TOKEN_INVALID, status::IDENTITY_TOKEN_REJECTED];
    if options.user.is_none() || !matches!(error, Error::Refused(_, status) if codes.contains(&status)) {
        return error;
    }
    host.delay_next(60 * REFUSED_LOGIN_MINUTES);
    format!("{error}; the next attempt is in {REFUSED_LOGIN_MINUTES} minutes, or once the input changes").into()
}

async fn create(client: &Client) -> Result<CreatedSession> {
    let security = client.security.as_deref();
    let own = security.map(|security| &security.own);
    let own_nonce = client.host.random_bytes(NONCE_BYTES);
    let mut request = Writer::default();
    let own_uri = own.and_then(|own| own.uri.as_deref()).unwrap_or(PRODUCT_URI);
    request.text(own_uri);
    request.text(PRODUCT_URI).localized_text(PRODUCT).u32(CLIENT_APPLICATION);
    request.null().null().length(0); // gatewayServerUri, discoveryProfileUri, discoveryUrls
    request.null(); // serverUri
    request.text(&client.host.address()).text(own_uri).bytes(&own_nonce);
    request.bytes_or_null(own.map_or(&[], |own| &own.der));
    request.f64(SESSION_TIMEOUT_MS).length(MAX_MESSAGE_BYTES);

    let response = client.call(Service::CreateSession, &request).await?;
    let mut body = response.body();
    let _session_id = body.node_id()?;
    client.session.replace(body.node_id()?);
    let _timeout = body.f64()?;
    let nonce = body.bytes()?.to_vec();
    let chain = body.bytes()?;
    let endpoints = read_endpoints(&mut body)?;
    for _ in 0..body.length()? {
        let _software_certificate = body.bytes()?;
        let _its_signature = body.bytes()?;
    }
    // The policy decides the algorithm.
    let _algorithm = body.bytes()?;
    let signature = body.bytes()?;
    if let Some(Security { policy, own, peer }) = security {
        if !chain.starts_with(&peer.der) {
            return Err(Error::Invalid("names another certificate for the session than for the channel"));
        }
        if !client.host.verify(&peer.der, policy.signature, &[&own.der[..], &own_nonce].concat(), signature) {
            return Err(Error::Invalid("has a bad signature for the session"));
        }
        check_nonce(&nonce)?;
    }
    Ok(CreatedSession { nonce, endpoints })
}

fn check_nonce(nonce: &[u8]) -> Result<()> {
    if !(NONCE_BYTES as usize..=MAX_NONCE_BYTES).contains(&nonce.len()) {
        return Err(Error::Invalid("has an invalid nonce"));
    }
    Ok(())
}

fn activation_request(client: &Client, options: &SessionOptions, endpoint: &Endpoint, nonce: &[u8]) -> Result<Writer> {
    let mut request = Writer::default();
    if let Some(Security { policy, peer, .. }) = client.security.as_deref() {
        let signature = client.host.sign(policy.signature, &[&peer.der, nonce].concat())?;
        request.text(policy.signature_uri()).bytes(&signature);
    } else {
        request.null().null();
    }
    request.length(0); // clientSoftwareCertificates
    request.length(0); // localeIds
    if let Some(user) = &options.user {
        request.extension_object(USER_NAME_TOKEN, &password_token(client, user, &options.trusted, endpoint, nonce)?);
    } else {
        let login = endpoint.logins.iter().find(|login| login.kind == ANONYMOUS_LOGIN);
        let login = login.ok_or("the server allows no anonymous login; set `user` and `password`")?;
        request.extension_object(ANONYMOUS_TOKEN, Writer::default().bytes(&login.id));
    }
    request.null().null(); // userTokenSignature
    Ok(request)
}

fn password_token(
    client: &Client,
    user: &str,
    trusted: &[String],
    endpoint: &Endpoint,
    nonce: &[u8],
) -> Result<Writer> {
    let (login, encryption) = choose_password_login(endpoint, client.security.is_some())?;
    let password = client.host.password()?.unwrap_or_default();
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(format!("`password` has more than {MAX_PASSWORD_BYTES} bytes; check what it refers to").into());
    }
    let mut token = Writer::default();
    token.bytes(&login.id).text(user);
    if let PasswordEncryption::None = encryption {
        token.text(&password).null();
        return Ok(token);
    }
    let receiver = match &client.security {
        Some(security) => security.peer.clone(),
        None => client.host.check_peer(&endpoint.certificate, trusted)?,
    };
    check_nonce(nonce)?;
    let mut secret = Writer::default();
    secret.bytes(&[password.as_bytes(), nonce].concat());
    if let PasswordEncryption::Oaep(hash) = encryption {
        token.bytes(&encrypt_rsa(&*client.host, &receiver, hash, &secret.0)?).text(encryption_uri(hash));
    } else {
        token.bytes(&rsa15::encrypt(&*client.host, &receiver.der, &secret.0)?).text(rsa15::ENCRYPTION_URI);
    }
    Ok(token)
}

fn choose_password_login(endpoint: &Endpoint, is_encrypted: bool) -> Result<(&LoginPolicy, PasswordEncryption)> {
    let mut outcome = Err("the server allows no login with a password; enable that there, or remove `user`");
    for login in endpoint.logins.iter().filter(|login| login.kind == PASSWORD_LOGIN) {
        let name = if login.policy.is_empty() { &endpoint.policy } else { &login.policy };
        outcome = match (name.as_str(), Policy::find(name)) {
            (_, Some(policy)) => return Ok((login, PasswordEncryption::Oaep(policy.encryption))),
            // This policy is obsolete for its signatures. It encrypts passwords just as Basic256Sha256 does.
            ("Basic256", _) => return Ok((login, PasswordEncryption::Oaep(HashAlgorithm::Sha1))),
            (NO_POLICY, _) if is_encrypted => return Ok((login, PasswordEncryption::None)),
            // A later login may have a better policy.
            ("Basic128Rsa15", _) if is_encrypted => Ok((login, PasswordEncryption::Rsa15)),
            _ if outcome.is_ok() => continue,
            (NO_POLICY, _) => Err("the password would be sent in the clear; remove `security = \"none\"`, or `user`"),
            ("Basic128Rsa15", _) => {
                Err("the password would be protected only by Basic128Rsa15; remove `security = \"none\"`, or `user`")
            }
            _ => Err("the password would need a policy that is not supported; allow Basic256Sha256 for logins"),
        };
    }
    Ok(outcome?)
}
