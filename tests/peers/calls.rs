//! Each client library calls every function that it has for these APIs. The scripts hold the tables of calls and
//! expected results (`call_tables.py` for both Python clients). A public function that is in no table fails the test,
//! unless the script gives a reason.

use super::peer::{Peer, Site};
use crate::harness::Gateway;

async fn calls(script: &str) {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    Peer::run(&Site::plain(&gateway), script, &[], &[]).ended().await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn c8y_api_gets_what_it_calls_for() {
    calls("c8y_api_calls.py").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn pyc8y_gets_what_it_calls_for() {
    calls("pyc8y_calls.py").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn c8y_client_gets_what_it_calls_for() {
    calls("c8y_client_calls.js").await;
}
