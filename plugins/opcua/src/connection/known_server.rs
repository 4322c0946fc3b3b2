//! Connects to a server that refuses the unsecured channel on which a client asks for its endpoints.
//!
//! The certificate then comes from the settings or from the last session, and must be trusted like any other. The
//! policy is a guess, which `session` checks against the endpoints that the server lists on the secure channel.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;

use super::policy::{POLICIES, Policy, SecurityChoice};
use super::security::Security;
use crate::binary::{Error, Result, Status, status};
use crate::host::Host;
use crate::memory::StoredState;

const POLICY_REFUSALS: [Status; 3] =
    [status::SECURITY_POLICY_REJECTED, status::SECURITY_MODE_REJECTED, status::SECURITY_MODE_INSUFFICIENT];
pub(crate) const CERTIFICATE_ADVICE: &str =
    "if it accepts only secure connections, set `certificate` to the server's current certificate";

pub(super) fn remember(host: &dyn Host, policy: &Policy, certificate: &[u8]) {
    let server = Some(format!("{} {}", policy.name, BASE64.encode(certificate)));
    StoredState { server, ..StoredState::load(host) }.save(host);
}

fn recall(host: &dyn Host) -> Option<(&'static Policy, Vec<u8>)> {
    let server = StoredState::load(host).server?;
    let (policy, certificate) = server.split_once(' ')?;
    Some((Policy::find(policy)?, BASE64.decode(certificate).ok()?))
}

/// Returns the status with which the server has refused an unsecured channel, if that is what `error` means.
pub(crate) fn discovery_refusal(error: &Error) -> Option<Status> {
    let Error::Refused(_, status) = *error else { return None };
    (POLICY_REFUSALS.contains(&status) || status == status::SECURITY_CHECKS_FAILED).then_some(status)
}

/// Whether a secure channel that has failed with `error` might open with another policy.
pub(crate) fn may_be_wrong_policy(error: &Error) -> bool {
    !matches!(error, Error::Refused(_, status) if !POLICY_REFUSALS.contains(status))
}

/// Returns `None` if no certificate is known. Each wrong guess moves on to the next policy.
pub(crate) fn guess_security(
    host: &dyn Host,
    choice: SecurityChoice,
    configured: Option<&[u8]>,
    trusted: &[String],
    wrong_guesses: usize,
) -> Result<Option<Security>> {
    let (last_policy, last_certificate) = recall(host).unzip();
    let Some(certificate) = configured.or(last_certificate.as_deref()) else { return Ok(None) };
    let policy = if let SecurityChoice::Only(policy) = choice {
        policy
    } else {
        let first = POLICIES.iter().position(|policy| Some(policy) == last_policy).unwrap_or_default();
        &POLICIES[(first + wrong_guesses) % POLICIES.len()]
    };
    Ok(Some(Security { policy, own: host.own_certificate()?, peer: host.check_peer(certificate, trusted)? }))
}
