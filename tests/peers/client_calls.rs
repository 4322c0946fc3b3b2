//! Each client library calls every function that it has for these APIs. The scripts hold the tables of calls and
//! expected results (`call_tables.py` for both Python clients). A public function that is in no table fails the test,
//! unless the script gives a reason.

use super::client_script::{ClientScript, ScriptTarget};
use crate::harness::Gateway;

async fn run_call_table(script: &str) {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "devicebootstrap", "ROLE_DEVICE_BOOTSTRAP").await;
    ClientScript::run(&ScriptTarget::plain(&gateway), script, &[], &[]).wait_for_success().await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn all_c8y_api_calls_work() {
    run_call_table("c8y_api_calls.py").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn all_pyc8y_calls_work() {
    run_call_table("pyc8y_calls.py").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn all_c8y_client_calls_work() {
    run_call_table("c8y_client_calls.js").await;
}
