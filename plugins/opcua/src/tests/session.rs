//! The choice of a policy, logins, and the explanations of refusals.

use serde_json::{Value as Json, json};

use super::helpers::{connected, new_site};
use crate::binary::Status;
use crate::connection::service::Service;
use crate::simulation::host::PASSWORD;
use crate::simulation::server::Server;
use crate::simulation::site::Site;
use crate::wit::Event;

fn attempt(settings: Json, prepare: impl FnOnce(&mut Server)) -> Site {
    let mut site = new_site(settings);
    prepare(&mut site.server);
    site.connect();
    assert!(!site.sent.windows(PASSWORD.len()).any(|window| window == PASSWORD.as_bytes()));
    site
}

fn ignore(server: &mut Server, ignored: Service) {
    server.edit = Box::new(move |service, response| {
        if service == ignored {
            response.clear();
        }
    });
}

#[track_caller]
fn assert_no_login(settings: Json, reason: &str, prepare: impl FnOnce(&mut Server)) {
    let site = attempt(settings, prepare);
    site.assert_failure(reason);
    assert_eq!(site.count_calls(Service::ActivateSession), 0);
}

#[test]
fn the_best_or_the_named_policy_is_used() {
    for (index, policy) in ["Aes256_Sha256_RsaPss", "Basic256Sha256", "Aes128_Sha256_RsaOaep"].into_iter().enumerate() {
        let best = attempt(json!({}), |server| server.policies.truncate(4 - index));
        for site in [best, connected(json!({"security": policy}))] {
            assert_eq!(site.numbers("level"), [Some(1.5)]);
            assert_eq!(site.server.transport.security.unwrap().policy.name, policy);
        }
    }
}

#[test]
fn security_is_never_lowered() {
    let weak = |server: &mut Server| server.policies = vec!["None", "Basic128Rsa15"];
    assert_no_login(json!({}), "offers [`None`, `Basic128Rsa15`]; enable Basic256Sha256", weak);
    assert_no_login(json!({"security": "Aes256_Sha256_RsaPss"}), "remove `security`", |server| {
        server.policies.truncate(3);
    });
    assert_no_login(json!({}), "may have been forged", |server| server.hidden_policy = "Aes256_Sha256_RsaPss");
    assert_no_login(json!({}), "not approved", |server| server.certificate = b"\x02other".to_vec());
}

#[test]
fn the_server_must_prove_its_identity_for_the_session() {
    for (position, reason) in [(Some(82), "another certificate"), (None, "bad signature for the session")] {
        assert_no_login(json!({}), reason, |server| {
            server.edit = Box::new(move |service, response| {
                if service == Service::CreateSession {
                    let position = position.unwrap_or(response.len() - 1);
                    response[position] ^= 1;
                }
            });
        });
    }
}

#[test]
fn a_password_is_never_sent_in_the_clear() {
    let plain = || json!({"security": "none", "user": "gateway"});
    let login = |policy| move |server: &mut Server| server.logins = vec![(1, policy)];
    assert_no_login(plain(), "would be sent in the clear", login("None"));
    assert_no_login(plain(), "would be sent in the clear", login(""));
    assert_no_login(plain(), "protected only by Basic128Rsa15", login("Basic128Rsa15"));
    assert_no_login(json!({"user": "gateway"}), "allow Basic256Sha256 for logins", login("ECC_nistP256"));
    assert_no_login(plain(), "not approved", |server| server.certificate = b"\x02other".to_vec());
    assert_no_login(plain(), "allows no login with a password", |server| server.logins.truncate(1));
    assert_no_login(json!({}), "set `user` and `password`", login("None"));
    assert_eq!(attempt(plain(), login("Basic256Sha256")).failure, None);
    assert_eq!(attempt(json!({"user": "gateway"}), login("None")).failure, None);
    // With Basic128Rsa15, the simulated certificate would be unusable.
    let both = |server: &mut Server| server.logins = vec![(1, "Basic128Rsa15"), (1, "Basic256Sha256")];
    assert_eq!(attempt(json!({"user": "gateway"}), both).failure, None);
}

#[test]
fn each_refusal_says_what_to_do() {
    for (service, code, advice, delay_seconds) in [
        (Service::OpenSecureChannel, 0x8013, "BadSecurityChecksFailed; add the gateway's certificate", 0),
        (Service::OpenSecureChannel, 0x8055, "BadSecurityPolicyRejected; check `security`", 0),
        (Service::OpenSecureChannel, 0x8014, "BadCertificateTimeInvalid; set the clocks", 0),
        (Service::CreateSession, 0x801A, "BadCertificateUntrusted; add the gateway's certificate", 0),
        (Service::CreateSession, 0x8023, "BadInvalidTimestamp; set the clocks", 0),
        (Service::CreateSession, 0x8056, "BadTooManySessions; disconnect other clients", 0),
        (Service::ActivateSession, 0x801F, "BadUserAccessDenied; check `user` and `password`", 900),
        (Service::ActivateSession, 0x8021, "the next attempt is in 15 minutes", 900),
        (Service::ActivateSession, 0x8FFF, "the login with Bad (0x8FFF0000); see the server's log", 60),
        (Service::CreateSubscription, 0x8077, "or set `poll = true`", 0),
    ] {
        let mut site = connected(json!({"user": "gateway"}));
        site.messages.clear();
        site.server.calls.clear();
        site.server.refusal = Some((service, Status(code << 16)));
        site.reconnect();
        site.assert_failure(advice);
        assert_eq!(site.host.delay_seconds.get(), delay_seconds);
        assert_eq!(site.count_calls(Service::CloseSession), site.count_calls(Service::ActivateSession));
        assert!(site.messages.is_empty(), "a message would hide the outage");
    }
}

#[test]
fn a_login_without_a_response_is_delayed_too() {
    for (event, seconds) in [(Event::Closed, 60), (Event::Received(b"ERRF\x0c\0\0\0\0\0\x1f\x80".to_vec()), 900)] {
        let mut site = attempt(json!({"user": "gateway"}), |server| ignore(server, Service::ActivateSession));
        site.handle(event);
        assert_eq!(site.host.delay_seconds.get(), seconds);
    }
}

#[test]
fn hanging_up_on_the_session_suggests_trusting_the_gateway() {
    let mut site = attempt(json!({}), |server| ignore(server, Service::CreateSession));
    site.handle(Event::Closed);
    site.assert_failure("hung up, probably because it does not trust the gateway; add");
}

#[test]
fn failed_handshakes_are_explained() {
    for (answer, advice) in [
        (&b"HTTP/1.1 400 Bad Request"[..], "check the port in `connect`"),
        (b"ERRF\x10\0\0\0\0\0\x83\x80\0\0\0\0", "check the host name and the path"),
        (b"ACKF\x1c\0\0\0", "did not answer the handshake"),
    ] {
        let mut site = new_site(json!({}));
        site.edit_wire = Box::new(|bytes| *bytes = answer.to_vec());
        site.connect();
        site.wait(15);
        site.assert_failure(advice);
    }
    let mut site = new_site(json!({}));
    site.edit_wire = Box::new(|bytes| {
        if bytes.starts_with(b"OPN") && bytes.len() > 500 {
            bytes.clear();
        }
    });
    site.connect();
    site.handle(Event::Closed);
    site.assert_failure("hung up, probably because it does not trust the gateway; add");
}
