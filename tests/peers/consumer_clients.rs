//! The guide's clients for Python, Node.js and a browser. The last one runs in Node.js, with the browser's interfaces.

use std::process::Command;
use std::{env, fs};

use serde_json::json;

use crate::delivery::tokens::expired_token;
use crate::harness::{ChildProcess, Gateway, PASSWORD, USER, basic_auth, eventually, tenant_subscription};

const PAGE: &str = include_str!(concat!(repository_root!(), "/docs/guide/consumers.md"));

/// Makes the handler fail at its first call, and replaces the first token with an expired one.
const JS_PRELUDE: &str = "let hasFailed = false, hasExpired = false;
    const failOnce = () => { if (!hasFailed) { hasFailed = true; throw new Error('the handler failed'); } };
    const realFetch = globalThis.fetch;
    globalThis.fetch = (address, options) => {
      if (!hasExpired) { hasExpired = true; return Response.json({ token: process.env.EXPIRED }); }
      return address === '/token' ? realFetch(...JSON.parse(process.env.TOKEN_REQUEST)) : realFetch(address, options);
    };";
const PYTHON_PRELUDE: &str = "import os
failures = [ValueError('the handler failed')]
expired = [os.environ['EXPIRED']]
def fail_once():
    if failures: raise failures.pop()
";

fn code(heading: &str, subscriber: &str) -> String {
    let block = PAGE.split(&format!("\n### {heading}\n")).nth(1).unwrap().split("```").nth(1).unwrap();
    block.split_once('\n').unwrap().1.replace("billing", subscriber)
}

#[tokio::test]
#[ignore = "needs programs that .ci/run installs"]
async fn guide_clients_survive_a_failing_handler_an_expired_token_and_a_restart() {
    let mut gateway = Gateway::start().await;
    let pump = gateway.device("pump").await;
    gateway.subscribe(&tenant_subscription("readings", &["measurements"])).await;
    std::os::unix::fs::symlink(env::var("TIDEGATE_NODE_MODULES").unwrap(), gateway.path("node_modules")).unwrap();
    let url = format!("http://{}", gateway.addr);
    let token_request = json!([format!("{url}/notification2/token"), {
        "method": "POST",
        "headers": {"Authorization": basic_auth(USER, PASSWORD).1, "Content-Type": "application/json"},
        "body": json!({"subscription": "readings", "subscriber": "browser"}).to_string(),
    }]);
    let variables = [
        ("TIDEGATE_URL", url),
        ("TIDEGATE_USER", USER.to_owned()),
        ("TIDEGATE_PASSWORD", PASSWORD.to_owned()),
        ("EXPIRED", expired_token(&gateway)),
        ("TOKEN_REQUEST", token_request.to_string()),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value));

    let javascript = |code: String| JS_PRELUDE.to_owned() + &code.replace("console.log(", "failOnce(); console.log(");
    let browser = code("Browser", "browser").replace("127.0.0.1:8080", &gateway.addr.to_string());
    let python = code("Python", "python")
        .replace("print(message", "fail_once(); print(message")
        .replace(r#"response.json()["token"]"#, r#"(expired.pop() if expired else response.json()["token"])"#);
    let mut clients = Vec::new();
    for (name, file, text) in [
        ("python", "client.py", PYTHON_PRELUDE.to_owned() + &python),
        ("node", "node.mjs", javascript(code("Node.js", "node"))),
        ("browser", "browser.mjs", javascript(format!("import WebSocket from 'ws';\n{browser}"))),
    ] {
        gateway.consumer("readings", name).await.close().await;
        fs::write(gateway.path(file), text).unwrap();
        let mut command =
            Command::new(if name == "python" { env::var("TIDEGATE_PYTHON").unwrap() } else { "node".into() });
        command.arg(file);
        clients.push((name, ChildProcess::spawn_command(command, &variables, &gateway.path("."), name)));
    }

    for value in [7001, 7002] {
        gateway.measure(&pump, "t", value).await;
        for (name, client) in &clients {
            eventually(name, async || client.stdout().contains(&value.to_string()).then_some(())).await;
            gateway.wait_for_backlog("readings", name, 0).await;
        }
        if value == 7001 {
            assert_eq!(gateway.metric("tidegate_messages_redelivered_total").await, 3.0);
            gateway.restart().await;
        }
    }
    for (name, client) in &clients {
        assert!(client.stderr().contains("401"), "{name}: {}", client.stderr());
        assert_eq!(client.stdout().matches("700").count(), 2, "{name}: {}", client.stdout());
    }
}
