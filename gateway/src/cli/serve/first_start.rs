//! Creates the administrator on the first start, and prints the startup banner with its quickstart commands.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;

use anyhow::Context as _;
use tidegate_admin::AdminState;
use tidegate_admin::api::tenants::DEFAULT_ADMIN_NAME;
use tidegate_server::access::accounts::Account;
use tidegate_server::access::{DEFAULT_TENANT, Roles, generate_password, hash_password};

/// The administrator account created on the first start.
pub(super) struct FirstAdmin {
    pub(super) account: Account,
    /// Set if the password was generated, and so must be shown to the user.
    pub(super) password: Option<String>,
}

/// Takes the password from `TIDEGATE_ADMIN_PASSWORD`, or generates one.
pub(super) async fn create_first_admin() -> anyhow::Result<FirstAdmin> {
    let from_env = std::env::var("TIDEGATE_ADMIN_PASSWORD").ok().filter(|password| !password.is_empty());
    let generated = if from_env.is_none() { Some(generate_password()) } else { None };
    let password = from_env.or_else(|| generated.clone()).unwrap_or_default();
    let hash =
        tokio::task::spawn_blocking(move || hash_password(&password)).await?.context("TIDEGATE_ADMIN_PASSWORD")?;
    let tenant = DEFAULT_TENANT.into();
    Ok(FirstAdmin {
        account: Account::new(&tenant, DEFAULT_ADMIN_NAME.into(), hash, Roles::all_for_tenant(&tenant))?,
        password: generated,
    })
}

pub(super) async fn store_admin(app: &AdminState, admin: Account) -> anyhow::Result<()> {
    app.writer.commit_rows(vec![admin.insert_statement()]).await?;
    Ok(app.auth.put_user(admin.row)?)
}

/// Writes the administrator's login in a form that `export $(cat FILE)` accepts. Only the gateway's user and root can
/// read the file, and it is synced to disk before the password takes effect.
pub(super) fn write_login_file(file: &Path, url: &str, password: &str) -> anyhow::Result<()> {
    let write = || {
        if file.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
            return Err(io::Error::other("the path exists and is not a regular file; choose another one"));
        }
        let directory = file.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        let mut temp_file = tempfile::NamedTempFile::new_in(directory)?;
        writeln!(
            temp_file,
            "TIDEGATE_URL={url}\nTIDEGATE_USER={DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME}\nTIDEGATE_PASSWORD={password}"
        )?;
        temp_file.as_file().sync_all()?;
        temp_file.persist(file)?;
        File::open(directory)?.sync_all()
    };
    write().with_context(|| format!("cannot write the login file {}", file.display()))
}

/// Prints the gateway's addresses and, on the first start, the quickstart commands. The output may stay in a log for
/// years, so the password is omitted if it was written to a login file.
pub(super) fn print_banner(
    url: &str,
    listener_lines: &[String],
    data_dir: &Path,
    first_password: Option<&str>,
    login_file: Option<&Path>,
) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let version = env!("CARGO_PKG_VERSION");
    writeln!(out, "Tidegate {version} serves {url} with its data in {}", data_dir.display())?;
    writeln!(out, "{}", listener_lines.join("\n"))?;
    if let (Some(_), Some(file)) = (first_password, login_file) {
        let file = file.display();
        writeln!(out, "This is the first start. {file} has the password of {DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME}:")?;
        writeln!(out, "  export $(sudo cat {file})")?;
    } else if let Some(password) = first_password {
        let binary = std::env::args().next().unwrap_or_else(|| "tidegate".to_owned());
        writeln!(out, "{}", quickstart_text(url, password, &binary))?;
    }
    out.flush()
}

fn quickstart_text(url: &str, password: &str, binary: &str) -> String {
    let ca_hint = if url.starts_with("https://") {
        "\n  # If the certificate is from a private CA: export TIDEGATE_CA=FILE"
    } else {
        ""
    };
    format!(
        r#"
This is the first start. User {DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME} has the password {password} (it is not shown again).
To use the command line, paste this into a second terminal:

  export TIDEGATE_URL={url} TIDEGATE_USER={DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME} TIDEGATE_PASSWORD={password}{ca_hint}

The README's "first five minutes" continue from here. If you use Cumulocity's APIs, try this in the same directory:

  {binary} listen --subscription pumps --subscriber me --subscribe --apis measurements --count 0
  {binary} device send pump1 200,c8y_Temperature,T,21.5,C
  {binary} listen --subscription pumps --subscriber me --count 1 --unsubscribe
  {binary} subscriptions remove --topic pumps

The device 'pump1' sends a temperature over MQTT. It is stored until the consumer 'me' reconnects and acknowledges it.
The consumer and the subscription are then removed, so that no messages pile up.
"#
    )
}
