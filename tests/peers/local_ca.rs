//! curl, `mosquitto_pub` and Python, trusting nothing but the certificate of the gateway's local CA.

use std::fs;

use super::mosquitto::spawn_shell;
use crate::access::tls::local_ca::{CONFIG, save_ca};
use crate::harness::{Gateway, PASSWORD, eventually};

const PYTHON_CLIENT: &str = "
import http.client, ssl, sys
context = ssl.create_default_context(cafile='ca.pem')
# These are the default from Python 3.13 on.
context.verify_flags |= ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
connection = http.client.HTTPSConnection(sys.argv[1], context=context)
connection.request('GET', '/health/ready')
assert connection.getresponse().status == 200
";

/// Returns all that the command has printed, as an error if it has failed.
async fn run(gateway: &Gateway, command: &str) -> Result<String, String> {
    let mut process = spawn_shell(gateway, "client", command);
    let succeeded = process.wait().await.success();
    let output = process.stdout() + &process.stderr();
    if succeeded { Ok(output) } else { Err(output) }
}

fn client_commands(server: &Gateway, host: &str) -> [String; 3] {
    let [https, mqtts] = ["https", "mqtts"].map(|listener| server.listener_addr(listener).port());
    [
        format!("curl -sS --fail --noproxy '*' --cacert ca.pem https://{host}:{https}/health/ready"),
        format!("'{}' client.py {host}:{https}", std::env::var("TIDEGATE_PYTHON").unwrap()),
        format!("mosquitto_pub -d --cafile ca.pem -h {host} -p {mqtts} -u admin -P '{PASSWORD}' -q 1 -t hall -m 1"),
    ]
}

/// Signs `cert.pem` with the CA's key, for 127.0.0.1 and one more name.
async fn sign(gateway: &Gateway, name: &str) {
    let command = format!(
        "openssl req -x509 -CA ca.pem -CAkey data/keys/ca.key -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes \
         -keyout key.pem -out cert.pem -subj /O=test -addext basicConstraints=CA:FALSE \
         -addext subjectAltName=IP:127.0.0.1,{name}"
    );
    run(gateway, &command).await.unwrap();
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn clients_trust_the_ca_for_the_gateway_and_for_no_other_host() {
    let gateway = Gateway::with_config(CONFIG).await;
    let fingerprint = save_ca(&gateway);
    let by_openssl = run(&gateway, "openssl x509 -in ca.pem -noout -fingerprint -sha256").await.unwrap();
    assert!(by_openssl.contains(&fingerprint), "{by_openssl}");
    fs::write(gateway.path("client.py"), PYTHON_CLIENT).unwrap();

    sign(&gateway, "DNS:energy").await;
    let [cert, key] = ["cert.pem", "key.pem"].map(|file| gateway.path(file).display().to_string());
    let other = Gateway::with_config(&format!("{CONFIG}tls_cert = '{cert}'\ntls_key = '{key}'")).await;
    // The last case shows that only the names make the clients refuse the certificates below.
    for (server, host) in [(&gateway, "localhost"), (&gateway, "127.0.0.1"), (&other, "127.0.0.1")] {
        for command in client_commands(server, host) {
            run(&gateway, &command).await.expect(&command);
        }
    }

    for (index, name) in ["DNS:bank.example", "DNS:shop.energy", "IP:127.0.0.2", "IP:fd00::1"].iter().enumerate() {
        sign(&gateway, name).await;
        other.signal("HUP");
        let reloads = || other.stderr().matches("the certificate was reloaded").count();
        eventually("the certificate is reloaded", async || (reloads() > index).then_some(())).await;
        let reasons = ["subtree violation", "subtree violation", "certificate verify failed"];
        for (command, reason) in client_commands(&other, "127.0.0.1").iter().zip(reasons) {
            let error = run(&gateway, command).await.expect_err(command);
            assert!(error.contains(reason), "{name}: {command}: {error}");
        }
    }
}
