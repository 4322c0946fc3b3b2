//! A server that refuses the unsecured channel for discovery.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use super::helpers::{connected, new_site, node};
use crate::binary::Status;
use crate::connection::service::Service;
use crate::simulation::host::SERVER_CERTIFICATE;
use crate::simulation::site::Site;
use crate::wit::Event;

fn secure_only_site(certificate: &[u8]) -> Site {
    let pem = format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64.encode(certificate));
    let mut site = new_site(json!({"certificate": pem}));
    site.server.is_secure_only = true;
    site
}

/// Goes through an outage, as the gateway does after a connection without messages.
fn retry(site: &mut Site) {
    site.handle(Event::Closed);
    site.reconnect();
}

fn policy_of(site: &Site) -> &'static str {
    assert_eq!((site.failure.as_deref(), site.current("level")), (None, Some(1.5)));
    site.server.transport.security.as_ref().unwrap().policy.name
}

#[test]
fn without_a_certificate_the_error_asks_for_one() {
    let mut site = new_site(json!({}));
    site.server.is_secure_only = true;
    site.connect();
    site.assert_failure("request for its certificate with BadSecurityPolicyRejected; if it accepts only secure");
}

#[test]
fn the_configured_certificate_must_be_trusted() {
    let mut site = secure_only_site(b"0other");
    site.connect();
    site.assert_failure("not approved");
    assert_eq!(site.count_calls(Service::OpenSecureChannel), 1);
}

#[test]
fn the_policy_is_found_once_and_never_stays_below_the_best() {
    let mut site = secure_only_site(SERVER_CERTIFICATE);
    site.server.policies = vec!["Basic256Sha256"];
    site.connect();
    site.assert_failure("BadSecurityPolicyRejected");
    site.server.refusal = Some((Service::CreateSession, Status(0x801A_0000)));
    retry(&mut site);
    site.assert_failure("BadCertificateUntrusted");
    site.server.refusal = None;
    for _ in 0..2 {
        retry(&mut site);
        assert_eq!(policy_of(&site), "Basic256Sha256");
    }
    site.server.policies.push("Aes256_Sha256_RsaPss");
    retry(&mut site);
    site.assert_failure("lists other security policies");
    retry(&mut site);
    assert_eq!(policy_of(&site), "Aes256_Sha256_RsaPss");
}

#[test]
fn the_last_sessions_certificate_survives_a_restart() {
    let mut site = connected(json!({}));
    site.server.is_secure_only = true;
    site.messages.clear();
    site.restart(&[node("level")]);
    assert_eq!(policy_of(&site), "Aes256_Sha256_RsaPss");
}

#[test]
fn hanging_up_on_the_discovery_counts_as_a_refusal() {
    for (mut site, is_known) in [(secure_only_site(SERVER_CERTIFICATE), true), (new_site(json!({})), false)] {
        site.edit_wire = Box::new(|bytes| {
            if bytes.starts_with(b"OPN") && bytes.len() < 500 {
                bytes.clear();
            }
        });
        site.connect();
        site.handle(Event::Closed);
        if is_known {
            site.reconnect();
            assert_eq!(policy_of(&site), "Aes256_Sha256_RsaPss");
        } else {
            site.assert_failure("hung up on the unsecured request for its certificate; if it accepts only secure");
        }
    }
}
