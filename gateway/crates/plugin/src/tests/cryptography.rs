//! Tests of the limits and refusals of the host's cryptography. The tests with OPC UA servers cover its results.

use aws_lc_rs::rsa::OAEP_SHA1_MGF1SHA1;
use aws_lc_rs::signature::RSA_PSS_SHA256;

use super::*;
use crate::host::functions::HostState;
use crate::sandbox::bindings::driver::tidegate::plugin::connection::Host as _;
use crate::sandbox::bindings::driver::tidegate::plugin::cryptography::{HashAlgorithm, Host as _, SignatureScheme};
use crate::sandbox::bindings::driver::tidegate::plugin::secrets::Host as _;

/// The host of an instance that belongs to no input.
async fn host() -> HostState {
    let limits = small_limits();
    let plugin = Plugin::loading(PluginId::built_in("driver"), World::Driver);
    let instance = configure(&start(&limits), &plugin, "{}").await;
    HostState::new(&instance, &limits, &Arc::default())
}

#[tokio::test]
async fn rsa_refuses_changed_data_and_other_kinds_of_keys() {
    let mut host = host().await;
    let (private_key, der) = DriverKey::generate("box", "line1").unwrap();
    let key = DriverKey::parse(&private_key, &der).unwrap();
    assert_eq!(key.certificate.uri.as_deref(), Some("urn:box:tidegate:line1"));
    let elliptic = rcgen::generate_simple_self_signed(["plc".to_owned()]).unwrap().cert.der().to_vec();
    let chain = [&der[..], &elliptic].concat();
    assert_eq!(Certificate::parse(&chain).unwrap().fingerprint, key.certificate.fingerprint);

    let signature = key.sign(&RSA_PSS_SHA256, b"on").unwrap();
    let mut verify = |scheme, data: &str| host.verify(chain.clone(), scheme, data.into(), signature.clone()).unwrap();
    assert!(verify(SignatureScheme::Pss, "on"));
    assert!(!verify(SignatureScheme::Pss, "off"));
    assert!(!verify(SignatureScheme::Pkcs1, "on"));

    let mut block = host.encrypt(chain, HashAlgorithm::Sha1, "on".into()).unwrap().unwrap();
    assert_eq!(key.decrypt(&OAEP_SHA1_MGF1SHA1, &block).unwrap(), b"on");
    block[9] ^= 1;
    assert!(key.decrypt(&OAEP_SHA1_MGF1SHA1, &block).is_err());

    let oversized = [&[0x30, 0x82, 0x40, 0][..], &[0; 0x4000]].concat();
    for (peer, reason) in
        [(elliptic, "RSA key of 2048"), (der[..99].to_vec(), "not a valid"), (oversized, "16384 bytes")]
    {
        assert!(host.check_peer(peer, Vec::new()).unwrap().unwrap_err().contains(reason));
    }
}

#[test]
fn a_certificate_is_read_whatever_its_dates_are() {
    const START: &[u8] = b"700102000000Z";
    let (_, der) = DriverKey::generate("box", "line1").unwrap();
    let position = der.windows(START.len()).position(|window| window == START).unwrap();
    for (start, expected_ms) in [("700102000000Z", 86_400_000), ("691231230000Z", -3_600_000), ("not a date...", 0)] {
        let mut changed = der.clone();
        changed[position..][..START.len()].copy_from_slice(start.as_bytes());
        let certificate = Certificate::parse(&changed).unwrap();
        assert_eq!((certificate.valid_from_ms, certificate.valid_until_ms), (expected_ms, 2_524_521_600_000));
        assert_eq!(certificate.uri.as_deref(), Some("urn:box:tidegate:line1"));
    }
    // Both times in the space of the original ones. The second has an offset and no seconds.
    let mut changed = der.clone();
    changed[position - 2..][..30].copy_from_slice(b"\x17\x0b7001020000Z\x17\x0f7001020300+0100");
    let certificate = Certificate::parse(&changed).unwrap();
    assert_eq!((certificate.valid_from_ms, certificate.valid_until_ms), (86_400_000, 93_600_000));
}

#[tokio::test]
async fn an_instance_without_an_input_has_no_key_and_every_call_has_limits() {
    let mut host = host().await;
    assert!(host.reveal("password".into()).unwrap().unwrap_err().contains("running input"));
    for _ in 0..16 {
        assert!(host.sign(SignatureScheme::Pss, Vec::new()).unwrap().unwrap_err().contains("running input"));
    }
    assert!(host.sign(SignatureScheme::Pss, Vec::new()).unwrap_err().to_string().contains("16 RSA operations"));
    for (key, iv, data) in [(24, 16, 16), (0, 16, 16), (16, 15, 16), (32, 16, 17)] {
        assert!(host.encrypt_aes_cbc(vec![0; key], vec![0; iv], vec![0; data]).unwrap().is_err());
        assert!(host.decrypt_aes_cbc(vec![0; key], vec![0; iv], vec![0; data]).unwrap().is_err());
    }
    assert!(!host.verify_hmac_sha256(Vec::new(), Vec::new(), Vec::new()).unwrap());
    assert!(host.hash(HashAlgorithm::Sha1, vec![0; 4 << 20]).unwrap_err().to_string().contains("4194304 bytes"));
    assert_ne!(host.random_bytes(1_024).unwrap(), host.random_bytes(1_024).unwrap());
    assert!(host.random_bytes(1_025).is_err());
    assert!(host.remember("a".repeat(8_193)).is_err());
    for index in 0..9 {
        host.declare(index.to_string()).unwrap();
    }
    assert!(host.command_support.unwrap().unwrap_err().contains("at most 8 secrets"));
}

#[test]
fn fingerprints_have_several_spellings() {
    let canonical = ["0A"; 32].join(":");
    let plain = "0a".repeat(32);
    for text in [
        &canonical,
        &plain,
        &"0a ".repeat(32),
        &format!("SHA-256:{plain}"),
        &format!("sha256 Fingerprint={canonical}\n"),
    ] {
        assert_eq!(Fingerprint::parse(text).unwrap().to_string(), canonical);
    }
    assert!(Fingerprint::parse(&plain[..40]).unwrap_err().contains("SHA-1"));
    for text in ["", &plain[1..], &"+a".repeat(32), &"é".repeat(32)] {
        assert!(Fingerprint::parse(text).unwrap_err().starts_with("must be"));
    }
}
