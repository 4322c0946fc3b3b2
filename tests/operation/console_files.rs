//! How the gateway serves the console's files. The browser tests in `tests/console` cover the pages.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;

use crate::harness::Gateway;

const BROWSER_ACCEPT: &str = "text/html,application/xhtml+xml,application/xml;q=0.9,*/*;q=0.8";
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

fn folder() -> PathBuf {
    Path::new(repository_root!()).join("gateway/console")
}

/// The relative paths of all files in [`folder`], sorted.
fn files() -> Vec<String> {
    let mut files = Vec::new();
    let mut pending = vec![folder()];
    while let Some(path) = pending.pop() {
        if path.is_dir() {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else {
            files.push(path.strip_prefix(folder()).unwrap().to_str().unwrap().to_owned());
        }
    }
    files.sort();
    files
}

#[tokio::test]
async fn all_files_are_served_as_written_with_their_type() {
    let gateway = Gateway::start().await;
    let index = gateway.call("HEAD", "/console/").anonymous().await.expect(200);
    let version = index.header("tidegate-console-version").unwrap();
    for path in files() {
        let request = gateway.get(&format!("/console/{path}")).anonymous();
        let response = request.header("Accept-Encoding", "deflate, gzip;q=0.5, br").await.expect(200);
        let content_type = match path.rsplit('.').next().unwrap() {
            "html" => "text/html; charset=utf-8",
            "js" => "text/javascript; charset=utf-8",
            "css" => "text/css; charset=utf-8",
            "svg" => "image/svg+xml",
            _ => panic!("add the type of {path} here and in gateway/crates/assets/src/console.rs"),
        };
        for (name, value) in [
            ("content-type", content_type),
            ("content-encoding", "gzip"),
            ("tidegate-console-version", version),
            ("vary", "accept-encoding"),
            ("cache-control", "no-cache"),
            ("content-security-policy", POLICY),
            ("x-frame-options", "DENY"),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "no-referrer"),
        ] {
            assert_eq!(response.header(name), Some(value), "{path}");
        }
        let mut content = String::new();
        GzDecoder::new(&*response.body).read_to_string(&mut content).unwrap();
        let source = fs::read_to_string(folder().join(&path)).unwrap();
        assert!(content == source, "{path} differs from the embedded file");
    }
}

#[tokio::test]
async fn compression_and_revalidation_follow_the_request() {
    let gateway = Gateway::start().await;
    let index = || gateway.get("/console/index.html").anonymous();
    let plain = index().await.expect(200);
    assert!(plain.text().contains("<html"), "{}", plain.text());
    for encodings in ["br", "gzip;q=0", "br, gzip; q=0.000"] {
        let response = index().header("Accept-Encoding", encodings).await.expect(200);
        assert_eq!((response.header("content-encoding"), &response.body), (None, &plain.body), "{encodings}");
    }
    let head = gateway.call("HEAD", "/console/index.html").anonymous().await.expect(200);
    assert_eq!(head.header("content-length"), Some(&*plain.body.len().to_string()));

    let etag = plain.header("etag").unwrap();
    for tags in [etag, &format!("\"other\", {etag}"), "*"] {
        let response = index().header("If-None-Match", tags).await.expect(304);
        assert_eq!((response.header("etag"), response.body.len()), (Some(etag), 0));
    }
    gateway.get("/console/app.js").anonymous().header("If-None-Match", etag).await.expect(200);
}

#[tokio::test]
async fn browsers_are_redirected_and_other_requests_get_the_json_404() {
    let gateway = Gateway::start().await;
    let browse = |method: &str, path: &str| gateway.call(method, path).anonymous().header("Accept", BROWSER_ACCEPT);
    assert_eq!(browse("GET", "/").await.expect(302).header("location"), Some("console/"));
    assert_eq!(browse("GET", "/console").await.expect(302).header("location"), Some("console/"));
    assert!(browse("GET", "/console/").await.expect(200).text().contains("<html"));

    let unknown_path = gateway.get("/nothing").await.expect(404).json();
    for request in [
        gateway.get("/"),
        gateway.get("/").header("Accept", "*/*"),
        browse("POST", "/"),
        browse("OPTIONS", "/"),
        browse("DELETE", "/console/index.html"),
        browse("GET", "/console/lib"),
        browse("GET", "/console/missing.js"),
        browse("GET", "/console/../../Cargo.toml"),
    ] {
        assert_eq!(request.await.expect(404).json(), unknown_path);
    }
    let line = format!("\nThe console is at http://{}/console/\n", gateway.addr);
    assert!(gateway.stdout().contains(&line), "{}", gateway.stdout());
}

#[tokio::test]
async fn disabled_console_is_neither_served_nor_announced() {
    let gateway = Gateway::with_config("[console]\nenabled = false").await;
    for path in ["/", "/console", "/console/", "/console/index.html"] {
        gateway.get(path).header("Accept", BROWSER_ACCEPT).await.expect_error(404, "nothing at this path");
    }
    assert!(!gateway.stdout().contains("/console/"), "{}", gateway.stdout());
}
