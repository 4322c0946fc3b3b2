//! Certificates as OpenSSL's usual recipes create them, and clients with little TLS.

use std::process::Command;

use crate::access::tls::local_ca;
use crate::harness::{Gateway, eventually};

/// Runs a shell command in the gateway's folder, and returns its output.
fn shell(gateway: &Gateway, command: &str) -> String {
    let output = Command::new("sh").args(["-ec", command]).current_dir(gateway.path(".")).output().unwrap();
    assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn server_key(gateway: &Gateway, options: &str) -> String {
    let addr = gateway.listener_addr("mqtts");
    shell(gateway, &format!("openssl s_client -connect {addr} {options} </dev/null | openssl x509 -noout -pubkey"))
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_local_ca_keeps_its_server_keys_and_serves_clients_with_only_rsa() {
    const VERIFY: &str = "-CAfile ca.pem -verify_return_error";
    let mut gateway = Gateway::with_config(local_ca::CONFIG).await;
    local_ca::save_ca(&gateway);
    let only_rsa = format!("{VERIFY} -tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256");
    let keys = |gateway: &Gateway| [VERIFY, &only_rsa].map(|options| server_key(gateway, options));
    let before = keys(&gateway);
    assert_ne!(before[0], before[1]);
    gateway.restart().await;
    assert_eq!(keys(&gateway), before);

    let addr = gateway.listener_addr("mqtts");
    shell(&gateway, &format!("! openssl s_client -connect {addr} -tls1_2 -cipher AES128-SHA </dev/null"));
    let has_remedy = async || gateway.stderr().contains("TLS 1.2 with ECDHE").then_some(());
    eventually("the log names the remedy", has_remedy).await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn version_1_is_served_and_binary_files_are_named() {
    let mut gateway = Gateway::start().await;
    // Since OpenSSL 3.2, only this option gives version 1.
    shell(
        &gateway,
        "openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=ca
         option=$(openssl req -help 2>&1 | grep -o -- -x509v1 || true)
         openssl req -new -newkey rsa:2048 -nodes -keyout server.key -out server.csr -subj /CN=broker
         if [ -n \"$option\" ]; then
           openssl req -x509v1 -config /dev/null -in server.csr -CA ca.crt -CAkey ca.key -out server.crt
         else
           openssl x509 -req -in server.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out server.crt
         fi
         openssl x509 -in server.crt -noout -text | grep 'Version: 1'
         openssl x509 -in ca.crt -outform DER -out ca.cer
         openssl pkey -in server.key -outform DER -out key.der
         openssl crl2pkcs7 -nocrl -certfile ca.crt -out text.p7b
         openssl crl2pkcs7 -nocrl -certfile ca.crt -outform DER -out binary.p7b
         openssl pkcs12 -export -in server.crt -inkey server.key -passout pass: -out all.pfx",
    );
    gateway.set_env("TIDEGATE_HTTP__TLS_CERT", "server.crt");
    gateway.set_env("TIDEGATE_HTTP__TLS_KEY", "server.key");
    gateway.set_env("TIDEGATE_HTTP__HTTPS_ADDR", "127.0.0.1:0");
    gateway.set_env("TIDEGATE_MQTT__MQTTS_ADDR", "127.0.0.1:0");
    gateway.restart().await;
    server_key(&gateway, "-CAfile ca.crt -verify_return_error");
    gateway.wait_for_status("tls", "ok").await;

    let url = format!("https://{}", gateway.listener_addr("https"));
    for (file, remedy) in [
        ("ca.crt", "X.509 version 1"),
        ("ca.cer", "openssl x509 -inform DER"),
        ("key.der", "openssl pkey -inform DER"),
        ("text.p7b", "openssl pkcs7 -print_certs -in"),
        ("binary.p7b", "openssl pkcs7 -print_certs -inform DER"),
        ("all.pfx", "openssl pkcs12"),
    ] {
        let (succeeded, _, error) = gateway.run(&["status", "--url", &url, "--ca", file], "");
        assert!(!succeeded && error.contains(remedy), "{file}: {error}");
    }
    let site = "[outputs.hook]\nuri = 'https://127.0.0.1:9/'\ntls.ca = { file = 'ca.cer' }";
    std::fs::write(gateway.path("site.toml"), site).unwrap();
    let (_, _, error) = gateway.run(&["apply", "--dry-run", "site.toml"], "");
    assert!(error.contains("openssl x509 -inform DER"), "{error}");
}
