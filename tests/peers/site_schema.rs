//! `tidegate schema`, checked with jsonschema-rs (PyPI).

use std::process::Command;

#[test]
#[ignore = "needs programs that .ci/run installs"]
fn schema_accepts_the_sites_of_the_manual_and_rejects_mistakes() {
    let schema = tempfile::NamedTempFile::new().unwrap();
    let printed = Command::new(crate::harness::binary()).arg("schema").stdout(schema.reopen().unwrap()).status();
    assert!(printed.unwrap().success());

    let python = std::env::var_os("TIDEGATE_PYTHON").expect("TIDEGATE_PYTHON names a Python that has jsonschema-rs");
    let root = repository_root!();
    let script = format!("{root}/tests/peers/site_schema.py");
    let output = Command::new(python).arg(script).arg(schema.path()).arg(root).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
