//! The local CA of `serve --tls`, with the command line as the client.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::harness::{Gateway, TestCa, eventually};

/// Ends in the section `[http]`.
pub(crate) const CONFIG: &str = "[network]\ntls = true\ntls_names = ['energy']\n\
                                 [mqtt]\nmqtts_addr = '127.0.0.1:0'\n[http]\nhttps_addr = '127.0.0.1:0'\n";
const YEAR_MS: i64 = 365 * 86_400_000;

/// Writes `ca.pem` next to the data directory, and returns its fingerprint.
pub(crate) fn save_ca(gateway: &Gateway) -> String {
    let (succeeded, pem, stderr) = gateway.run(&["ca"], "");
    assert!(succeeded, "{stderr}");
    fs::write(gateway.path("ca.pem"), pem).unwrap();
    stderr.trim().strip_prefix("SHA-256 fingerprint: ").unwrap().to_owned()
}

fn https_url(gateway: &Gateway) -> String {
    format!("https://{}", gateway.listener_addr("https"))
}

/// Waits until `tidegate status` over HTTPS, trusting only `ca.pem`, prints `expected` as its result or error.
async fn wait_for_status(gateway: &Gateway, expected: &str) {
    eventually(&format!("the status over HTTPS says {expected}"), async || {
        let (_, stdout, stderr) = gateway.run(&["status", "--url", &https_url(gateway), "--ca", "ca.pem"], "");
        (stdout + &stderr).contains(expected).then_some(())
    })
    .await;
}

#[tokio::test]
async fn ca_is_fetched_by_its_fingerprint_and_only_from_its_owner() {
    let gateway = Gateway::with_config(CONFIG).await;
    let fingerprint = save_ca(&gateway);
    assert!(gateway.stdout().contains(&fingerprint), "{}", gateway.stdout());
    assert!(gateway.stdout().contains(&https_url(&gateway)), "{}", gateway.stdout());
    let pem = fs::read_to_string(gateway.path("ca.pem")).unwrap();
    assert_eq!(gateway.get("/ca.pem").anonymous().await.expect(200).text(), pem);
    let fetch = async |url: &str, fingerprint: &str| {
        gateway.command(&["ca", "--url", url, "--fingerprint", fingerprint], &[], "ca").await
    };
    for url in [https_url(&gateway), format!("http://{}", gateway.addr)] {
        assert_eq!(fetch(&url, &fingerprint).await.1, pem);
        let (succeeded, stdout, stderr) = fetch(&url, &"0".repeat(64)).await;
        assert!(!succeeded && stdout.is_empty() && stderr.contains("does not have this fingerprint"), "{stderr}");
    }

    // This gateway has the user's own certificate, and merely sends the first one's CA along.
    let own = TestCa::new();
    fs::write(own.file("cert.pem"), fs::read_to_string(own.file("cert.pem")).unwrap() + &pem).unwrap();
    let other = Gateway::with_config(&format!("network.tls = true\nmqtt.mqtts_addr = 'off'\n{}", own.config())).await;
    own.connect(other.listener_addr("https"), &[]).await.unwrap();
    other.get("/ca.pem").await.expect(404);
    let (succeeded, _, stderr) = fetch(&https_url(&other), &fingerprint).await;
    assert!(!succeeded && stderr.contains("UnknownIssuer"), "{stderr}");
}

#[tokio::test]
async fn certificate_is_renewed_when_the_clock_is_corrected() {
    let offset = tempfile::NamedTempFile::new().unwrap();
    fs::write(&offset, (30 * YEAR_MS).to_string()).unwrap();
    let builder = Gateway::builder().config(CONFIG).env("TIDEGATE_FAULT_CLOCK", offset.path().to_str().unwrap());
    let gateway = builder.start().await;
    let fingerprint = save_ca(&gateway);
    wait_for_status(&gateway, "not valid yet").await;
    fs::write(&offset, "0").unwrap();
    wait_for_status(&gateway, &fingerprint).await;
}

#[tokio::test]
async fn ca_lasts_until_its_file_is_deleted_and_can_be_restored() {
    let mut gateway = Gateway::with_config(CONFIG).await;
    let first = save_ca(&gateway);
    let file = gateway.data_dir().join("keys/ca.key");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    gateway.set_env("TIDEGATE_NETWORK__TLS_NAMES", "hub.example");
    gateway.restart().await;
    wait_for_status(&gateway, "but not for hub.example").await;

    fs::rename(&file, gateway.path("old.key")).unwrap();
    gateway.signal("HUP");
    wait_for_status(&gateway, "ca.pem does not contain its CA").await;
    save_ca(&gateway);
    wait_for_status(&gateway, "is for hub.example").await;

    fs::rename(gateway.path("old.key"), &file).unwrap();
    gateway.signal("HUP");
    eventually("the old CA is back", async || (save_ca(&gateway) == first).then_some(())).await;
    eventually("the audit log has the CA's creation, replacement and return", async || {
        let log = gateway.get("/tidegate/v1/audit").await.expect(200);
        (log.text().matches(&first).count() == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn gateway_runs_with_a_damaged_ca_and_uses_it_once_it_is_repaired() {
    let mut gateway = Gateway::with_config(CONFIG).await;
    let fingerprint = save_ca(&gateway);
    let file = gateway.data_dir().join("keys/ca.key");
    let intact = fs::read(&file).unwrap();
    fs::write(&file, &intact[..100]).unwrap();
    gateway.restart().await;
    let (succeeded, status, _) = gateway.run(&["status"], "");
    assert!(!succeeded && status.contains("ca.key is damaged"), "{status}");
    fs::write(&file, intact).unwrap();
    eventually("the CA is loaded", async || (gateway.get("/ca.pem").await.status == 200).then_some(())).await;
    wait_for_status(&gateway, &fingerprint).await;
}
