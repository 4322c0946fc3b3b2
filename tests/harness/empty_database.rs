//! Runs the migrations once for all tests, because they take a third of a short test's CPU time.

use std::fs;
use std::path::Path;

use tokio::sync::OnceCell;

use super::ChildProcess;

const FILE_NAME: &str = "tidegate.db";
/// Renews the values that differ each time the migrations run.
const RENEW_VALUES: &str = "
    PRAGMA synchronous = OFF;
    UPDATE meta SET v = random() & 0xffffffff WHERE k = 'gateway_seed';
    UPDATE tenant SET created = unixepoch() * 1000;";

/// Puts a migrated database into a new data directory. It has no user, so the gateway does the rest of a first start.
pub(super) async fn install(data: &Path) {
    static CONTENT: OnceCell<Vec<u8>> = OnceCell::const_new();
    let file = data.join(FILE_NAME);
    fs::write(&file, CONTENT.get_or_init(create).await).unwrap();
    rusqlite::Connection::open(file).unwrap().execute_batch(RENEW_VALUES).unwrap();
}

/// Lets the binary under test create the database, with a command that migrates it and changes nothing else.
async fn create() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join(FILE_NAME);
    fs::write(&file, "").unwrap();
    let mut command = ChildProcess::spawn(&["user", "list", "--data", "."], &[], dir.path(), "migrate");
    assert!(command.wait().await.success(), "{}", command.stderr());
    fs::read(file).unwrap()
}
