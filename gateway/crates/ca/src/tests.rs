//! Checks the certificates as a client with a correct clock does.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::time::Duration;

use rustls::RootCertStore;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use tempfile::TempDir;
use tidegate_base::clock::{Clock, RELEASE_MS};
use tidegate_base::config::Config;
use tidegate_base::time::timestamps::DAY_MS;

use crate::validity::Validity;
use crate::{CaCertificate, HostSettings, LocalCa, Machine};

const YEAR_MS: i64 = 365 * DAY_MS;
const NOW_MS: i64 = RELEASE_MS + 5 * YEAR_MS;

fn machine(name: &str, addresses: &str) -> Machine {
    Machine { name: name.to_owned(), addresses: addresses.split_whitespace().map(|ip| ip.parse().unwrap()).collect() }
}

fn home() -> Machine {
    machine("energy", "192.168.1.7")
}

fn settings(names: &str) -> anyhow::Result<HostSettings> {
    let mut config = Config::default();
    config.http.https_addr = "0.0.0.0:8443".parse().unwrap();
    config.network.tls_names = Some(names.to_owned());
    HostSettings::new(&config)
}

fn start(directory: &TempDir, machine: &Machine, names: &str) -> LocalCa {
    let local = LocalCa::new(directory.path(), settings(names).unwrap(), Clock::manual(NOW_MS));
    local.reload(machine);
    local
}

fn create(machine: &Machine, names: &str) -> (TempDir, LocalCa) {
    let directory = tempfile::tempdir().unwrap();
    let local = start(&directory, machine, names);
    (directory, local)
}

fn verify(ca: &CaCertificate, server: &CertifiedKey, host: &str, now_ms: i64) -> Result<(), String> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.pem.as_bytes()).unwrap()).unwrap();
    let verifier =
        WebPkiServerVerifier::builder_with_provider(roots.into(), default_provider().into()).build().unwrap();
    let now = UnixTime::since_unix_epoch(Duration::from_millis(now_ms.unsigned_abs()));
    let result = verifier.verify_server_cert(&server.cert[0], &server.cert[1..], &host.try_into().unwrap(), &[], now);
    result.map(drop).map_err(|error| format!("{error:?}"))
}

#[track_caller]
fn assert_contains(text: &impl ToString, expected: &str) {
    let text = text.to_string();
    assert!(text.contains(expected), "{text}");
}

#[test]
fn certificate_is_valid_for_each_host() {
    for (name, configured, expected) in [
        ("Pi", "", "pi.local pi "),
        ("pi.lan", "Hub.Example., FD00:0::7, localhost", "hub.example fd00::7 pi.local pi.lan pi "),
        ("box", "box.fritz.box", "box.fritz.box box.local "),
        ("pi.example", "example", "example pi.local pi "),
        ("local", "", "local.local "),
        ("1234", "", "1234.local "),
        ("(none)", "", ""),
        ("", "", ""),
    ] {
        let (_directory, local) = create(&machine(name, "10.0.0.7"), configured);
        let ca = local.current().unwrap();
        assert_eq!(ca.hosts.join(" "), format!("{expected}10.0.0.7 localhost 127.0.0.1 ::1"));
        for host in &ca.hosts {
            assert_eq!(verify(&ca, &local.server_certificate(None).unwrap(), host, NOW_MS), Ok(()), "{host}");
        }
    }
}

#[test]
fn ca_has_no_power_over_other_hosts() {
    let ca = create(&home(), "").1.current().unwrap();
    for host in ["bank.example", "shop.energy", "*.a.energy", "myenergy", "nas.local", "192.168.1.6", "fd00::1"] {
        let server = ca.issue(&[host.to_owned()], Validity::around(NOW_MS, None), &ca.server_key).unwrap();
        assert_contains(&verify(&ca, &server, &host.replace('*', "a"), NOW_MS).unwrap_err(), "NameConstraintViolation");
    }
}

#[test]
fn hosts_are_limited() {
    let addresses = |count: u8| (0..count).map(|number| format!("10.0.0.{number}")).collect::<Vec<_>>();
    settings(&addresses(16).join(",")).unwrap();
    assert_contains(&settings(&addresses(17).join(",")).unwrap_err(), "more than 16");
    assert_contains(&settings("a.hub.example,hub.example").unwrap_err(), "a.hub.example is below hub.example");
    assert_eq!(settings("").unwrap().network_hosts(&machine("", &addresses(200).join(" "))).len(), 16);
}

#[test]
fn certificate_follows_a_corrected_clock_and_is_renewed_without_the_disk() {
    for error_ms in [-70 * YEAR_MS, -3 * YEAR_MS, YEAR_MS, 40 * YEAR_MS, 20_000 * YEAR_MS] {
        let directory = tempfile::tempdir().unwrap();
        let clock = Clock::manual(NOW_MS + error_ms);
        let local = LocalCa::new(directory.path(), settings("").unwrap(), clock.clone());
        local.reload(&home());
        drop(directory);
        let ca = local.current().unwrap();
        let served = || local.server_certificate(None).unwrap();
        let reason = if error_ms < 0 { "Expired" } else { "NotValidYet" };
        assert_contains(&verify(&ca, &served(), "energy", NOW_MS).unwrap_err(), reason);
        clock.jump(-error_ms);
        for _ in 0..10 {
            let server = served();
            clock.advance(29 * DAY_MS);
            assert!(Arc::ptr_eq(&server, &served()));
            for skew_days in [-60, 0, 700] {
                assert_eq!(verify(&ca, &server, "energy", clock.now_ms() + skew_days * DAY_MS), Ok(()));
            }
            clock.advance(DAY_MS);
        }
    }
}

#[test]
fn lifetime_exceeds_apples_limit_only_to_cover_two_plausible_times() {
    for system_ms in [None, Some(0), Some(NOW_MS - YEAR_MS)] {
        let validity = Validity::around(NOW_MS, system_ms);
        assert!(validity.last_day - validity.first_day < 825);
    }
    let ca = create(&home(), "").1.current().unwrap();
    let future_ms = NOW_MS + 30 * YEAR_MS;
    let validity = Validity::around(future_ms, Some(NOW_MS));
    for now_ms in [NOW_MS, future_ms] {
        assert_eq!(verify(&ca, &ca.issue(&ca.hosts, validity, &ca.server_key).unwrap(), "energy", now_ms), Ok(()));
        assert!(!validity.is_close_to(Validity::around(now_ms, None)));
    }
}

#[test]
fn only_the_first_start_waits_for_an_address() {
    let offline = machine("energy", "169.254.3.4");
    let (directory, local) = create(&offline, "");
    assert_contains(&local.status(&offline).unwrap_err(), "no IPv4 address");
    assert!(local.server_certificate(None).is_none());
    local.reload(&home());

    let restarted = start(&directory, &offline, "");
    restarted.status(&offline).unwrap();
    verify(&local.current().unwrap(), &restarted.server_certificate(None).unwrap(), "192.168.1.7", NOW_MS).unwrap();
    assert!(create(&offline, "10.0.0.7").1.current().is_some());
}

#[test]
fn status_says_how_a_changed_machine_is_served() {
    let (directory, local) = create(&home(), "");
    assert!(!local.status(&home()).unwrap().contains("but not"));
    let moved = machine("energy", "10.0.0.9");
    assert_contains(&local.status(&moved).unwrap(), "new 10.0.0.9, so clients must connect by name, to energy.local");
    assert_eq!(local.reachable_hosts(&moved), ["energy.local", "energy"]);
    assert_contains(&local.status(&machine("pi", "192.168.1.7")).unwrap(), "connect to 192.168.1.7");
    assert_contains(&local.status(&machine("pi", "10.0.0.9")).unwrap_err(), "ca.key and restart");
    let extended = start(&directory, &home(), "hub.example");
    assert_contains(&extended.status(&home()).unwrap_err(), "not for hub.example of network.tls_names");
    let nested = create(&home(), "hub.energy").1;
    assert_contains(&nested.status(&home()).unwrap(), "without energy, which one CA cannot have together with hub");
}

#[test]
fn ca_is_not_used_until_it_is_stored() {
    let directory = tempfile::tempdir().unwrap();
    let temporary = directory.path().join("keys/ca.key.new");
    fs::create_dir_all(&temporary).unwrap();
    let local = start(&directory, &home(), "");
    assert_contains(&local.status(&home()).unwrap_err(), "cannot write");
    assert!(local.server_certificate(None).is_none());

    // What a power cut leaves behind.
    fs::remove_dir(&temporary).unwrap();
    fs::write(&temporary, "-----BEGIN CERT").unwrap();
    local.reload(&home());
    assert_eq!(local.status(&home()).unwrap(), start(&directory, &home(), "").status(&home()).unwrap());
}

#[test]
fn bad_file_is_reported_and_never_replaced() {
    let (directory, local) = create(&home(), "");
    let ca = local.current().unwrap();
    let file = directory.path().join("keys/ca.key");
    let other_key = ca.pem.clone() + &rcgen::KeyPair::generate().unwrap().serialize_pem();
    for (text, reason) in [("", "no PEM certificate"), (&ca.pem, "no PEM private key"), (&other_key, "not match")] {
        fs::write(&file, text).unwrap();
        assert_contains(&start(&directory, &home(), "").status(&home()).unwrap_err(), reason);
        local.reload(&home());
        assert_contains(&local.status(&home()).unwrap_err(), reason);
        verify(&ca, &local.server_certificate(None).unwrap(), "energy", NOW_MS).unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), text);
    }
    fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
    assert_contains(&start(&directory, &home(), "").status(&home()).unwrap_err(), "chmod 600");
}
