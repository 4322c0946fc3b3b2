//! Creates the administrator on the first start, and prints the startup banner.

use std::fs::File;
use std::io;
use std::io::Write as _;
use std::path::Path;

use anyhow::Context as _;
use tidegate_api::tenants::DEFAULT_ADMIN_NAME;
use tidegate_engine::audit;
use tidegate_engine::audit::Actor;
use tidegate_feature::Gateway;
use tidegate_server::access::accounts::Account;
use tidegate_server::access::{DEFAULT_TENANT, Roles, generate_password, hash_password};
use tidegate_store::PreviousRun;

/// The administrator account created on the first start.
pub(super) struct FirstAdmin {
    pub(super) account: Account,
    /// Set if the password was generated, and so must be shown to the user.
    pub(super) password: Option<String>,
}

/// Takes the password from `TIDEGATE_ADMIN_PASSWORD`, or generates one.
pub(super) async fn create_first_admin(previous_run: PreviousRun) -> anyhow::Result<FirstAdmin> {
    let mut from_env = std::env::var("TIDEGATE_ADMIN_PASSWORD").ok().filter(|password| !password.is_empty());
    // The variable stays set in a container, long after the administrator has replaced that password.
    if matches!(previous_run, PreviousRun::Copy | PreviousRun::Degraded) && from_env.take().is_some() {
        tracing::warn!(
            "the database has lost its users; TIDEGATE_ADMIN_PASSWORD is only for a first start, so \
             the administrator gets a generated password"
        );
    }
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

pub(super) async fn store_admin(app: &Gateway, admin: Account) -> anyhow::Result<()> {
    let creation = async {
        audit::change("user", &admin.row.name, || (None, Some(admin.audit_view())));
        app.writer.commit_rows(vec![admin.insert_statement()]).await
    };
    app.audited(Actor::startup(&admin.row.tenant), creation).await?;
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

/// Prints the gateway's addresses and, on the first start, how to log in. The output may stay in a log for years,
/// so the password is omitted if it was written to a login file.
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
    if let Some(password) = first_password {
        print_first_steps(&mut out, url, password, login_file)?;
    }
    out.flush()
}

fn print_first_steps(out: &mut impl io::Write, url: &str, password: &str, login_file: Option<&Path>) -> io::Result<()> {
    let user = format!("{DEFAULT_TENANT}/{DEFAULT_ADMIN_NAME}");
    writeln!(out)?;
    if let Some(file) = login_file {
        let file = file.display();
        writeln!(out, "This is the first start. {file} has the password of {user}:")?;
        writeln!(out, "  export $(sudo cat {file})")?;
    } else {
        writeln!(out, "This is the first start. User {user} has the password {password} (it is not shown again).")?;
        writeln!(out, "Log in to the console with it. To use the command line, paste this into a second terminal:")?;
        writeln!(out, "  export TIDEGATE_URL={url} TIDEGATE_USER={user} TIDEGATE_PASSWORD={password}")?;
        if url.starts_with("https://") {
            writeln!(out, "  # If the certificate is from a private CA: export TIDEGATE_CA=FILE")?;
        }
    }
    // After `cargo run`, the program is not in the PATH.
    let binary = std::env::args().next().unwrap_or_else(|| "tidegate".to_owned());
    writeln!(out, "To import the users and retained messages of a Mosquitto broker, see:")?;
    writeln!(out, "  {binary} import mosquitto --help")
}
