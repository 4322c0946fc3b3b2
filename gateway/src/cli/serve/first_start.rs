//! The first start: an administrator, and what to paste to see a message pass.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::Context as _;

use crate::access::accounts::Account;
use crate::access::{DEFAULT_TENANT, Roles, generate_password, hash_password};
use crate::operate::App;
use crate::operate::tenants::ADMIN;

/// The administrator that the first start makes.
pub(super) struct FirstAdmin {
    pub(super) account: Account,
    /// There if it was not given, and so has to be told.
    pub(super) password: Option<String>,
}

/// The password comes from the environment, or is made up.
pub(super) async fn first_admin() -> anyhow::Result<FirstAdmin> {
    let given = std::env::var("TIDEGATE_ADMIN_PASSWORD").ok().filter(|password| !password.is_empty());
    let made = if given.is_none() { Some(generate_password()) } else { None };
    let password = given.or_else(|| made.clone()).unwrap_or_default();
    let hash =
        tokio::task::spawn_blocking(move || hash_password(&password)).await?.context("TIDEGATE_ADMIN_PASSWORD")?;
    let tenant = DEFAULT_TENANT.into();
    Ok(FirstAdmin { account: Account::new(&tenant, ADMIN.into(), hash, Roles::all_of(&tenant))?, password: made })
}

pub(super) async fn store_admin(app: &App, admin: Account) -> anyhow::Result<()> {
    app.writer.commit_rows(vec![admin.insert()]).await?;
    Ok(app.auth.put(admin.row)?)
}

/// Writes the login of the administrator so that `export $(cat FILE)` takes it. Only the user of the gateway and root can read it,
/// and it is on the disk before the password counts.
pub(super) fn write_login(file: &Path, url: &str, password: &str) -> anyhow::Result<()> {
    let write = || {
        if file.symlink_metadata().is_ok_and(|there| !there.is_file()) {
            return Err(io::Error::other("it would replace what is not a regular file; name another one"));
        }
        let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut unfinished = tempfile::NamedTempFile::new_in(folder)?;
        writeln!(
            unfinished,
            "TIDEGATE_URL={url}\nTIDEGATE_USER={DEFAULT_TENANT}/{ADMIN}\nTIDEGATE_PASSWORD={password}"
        )?;
        unfinished.as_file().sync_all()?;
        unfinished.persist(file)?;
        File::open(folder)?.sync_all()
    };
    write().with_context(|| format!("the login file {} could not be written", file.display()))
}

/// Tells where the gateway listens; at the first start, what to paste to see it work. `mqtt` says the same of MQTT. What is told may
/// lie in a log for years, so a password that is in a file stays there.
pub(super) fn greet(
    url: &str,
    mqtt: &str,
    data: &Path,
    first_password: Option<&str>,
    login_file: Option<&Path>,
) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let version = env!("CARGO_PKG_VERSION");
    writeln!(out, "Tidegate {version} serves {url} with its data in {}", data.display())?;
    writeln!(out, "{mqtt}")?;
    if let (Some(_), Some(file)) = (first_password, login_file) {
        let file = file.display();
        writeln!(out, "This is the first start. {file} has the password of {DEFAULT_TENANT}/{ADMIN}:")?;
        writeln!(out, "  export $(sudo cat {file})")?;
    } else if let Some(password) = first_password {
        let program = std::env::args().next().unwrap_or_else(|| "tidegate".to_owned());
        writeln!(out, "{}", first_lines(url, password, &program))?;
    }
    out.flush()
}

fn first_lines(url: &str, password: &str, program: &str) -> String {
    let trust = if url.starts_with("https://") {
        "\n  # For a certificate of a private authority: export TIDEGATE_CA=FILE"
    } else {
        ""
    };
    format!(
        r#"
This is the first start. User {DEFAULT_TENANT}/{ADMIN} has the password {password} (it is not shown again).
To see a message pass, paste this into a second terminal, in the same directory:

  export TIDEGATE_URL={url} TIDEGATE_USER={DEFAULT_TENANT}/{ADMIN} TIDEGATE_PASSWORD={password}{trust}
  {program} listen --subscription pumps --subscriber me --subscribe --apis measurements --count 0
  {program} device send pump1 200,c8y_Temperature,T,21.5,C
  {program} listen --subscription pumps --subscriber me --count 1 --unsubscribe
  {program} subscriptions remove --topic pumps

The device 'pump1' has sent a temperature over MQTT. It waited on disk until the consumer 'me' came back and acknowledged it.
The consumer and the subscription are removed again, so that no messages pile up for them.
"#
    )
}
