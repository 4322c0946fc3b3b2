//! InfluxDB's shell and its Python clients use the gateway unchanged.

use std::process::Command;

use serde_json::{Value, json};

use super::client_script::{ClientScript, ScriptTarget};
use crate::harness::{ChildProcess, Gateway, PASSWORD, USER};
use crate::storage::history::days_ago;

async fn start_gateway() -> Gateway {
    Gateway::with_config("[influx]\naddr = '127.0.0.1:0'").await
}

async fn run_python_client(client: &str) {
    let gateway = start_gateway().await;
    let own_listener = (ScriptTarget::listener(&gateway, "influx"), ["", "own"]);
    let below_prefix = (ScriptTarget::plain(&gateway), ["/influx", "prefixed"]);
    for (target, arguments) in [own_listener, below_prefix] {
        ClientScript::run(&target, "influx_clients.py", &[client], &arguments).wait_for_success().await;
    }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_python_client_of_influxdb_1_writes_and_queries() {
    run_python_client("influxdb").await;
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_python_client_of_influxdb_2_writes() {
    run_python_client("influxdb-client").await;
}

/// Returns the standard output, or all output if the shell fails. Version 1.6 has no option for a path prefix.
async fn run_shell(gateway: &Gateway, arguments: &[&str]) -> Result<String, String> {
    let addr = gateway.listener_addr("influx");
    let mut command = Command::new("influx");
    command.args(["-host", &addr.ip().to_string(), "-port", &addr.port().to_string()]);
    command.args(["-username", USER, "-password", PASSWORD]).args(arguments);
    let directory = tempfile::tempdir().unwrap();
    let mut shell = ChildProcess::spawn_command(command, &[], directory.path(), "influx");
    if shell.wait().await.success() { Ok(shell.stdout()) } else { Err(shell.stdout() + &shell.stderr()) }
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn the_influx_shell_imports_inserts_and_queries() {
    let gateway = start_gateway().await;
    let execute = async |format: &str, commands: &str| {
        run_shell(&gateway, &["-database", "site", "-format", format, "-execute", commands]).await
    };
    let time = days_ago(1) * 1_000_000 + 1;
    let export = gateway.path("export.txt");
    let header = "# DDL\nCREATE DATABASE site WITH NAME autogen\n# DML\n# CONTEXT-DATABASE:site\n";
    std::fs::write(&export, format!("{header}ups,host=a load=1.5 {time}\nups,host=b load=4 {time}\n")).unwrap();
    run_shell(&gateway, &["-import", "-path", export.to_str().unwrap()]).await.unwrap();

    let insert = format!("USE site\nINSERT ups,host=a cycles={}i,mode=\"on line\",ok=t {time}", i64::MAX);
    assert_eq!(execute("csv", &insert).await.unwrap(), "Using database site\n");
    assert_eq!(
        execute("csv", "SELECT * FROM ups WHERE host = 'a'").await.unwrap(),
        format!("name,time,cycles,host,load,mode,ok\nups,{time},{},a,1.5,on line,true\n", i64::MAX)
    );
    assert_eq!(execute("column", "SHOW SERIES").await.unwrap(), "key\n---\nups,host=a\nups,host=b\n");
    let mean: Value = serde_json::from_str(&execute("json", "SELECT mean(load) FROM ups").await.unwrap()).unwrap();
    assert_eq!(mean["results"][0]["series"][0]["values"], json!([[0, 2.75]]));

    for (statement, reason) in [("SELECT FROM", "error parsing query"), ("DROP DATABASE site", "DROP DATABASE")] {
        let error = execute("column", statement).await.unwrap_err();
        assert!(error.contains(reason), "{statement}: {error}");
    }
}
