//! `tidegate user` and `tidegate tenant`: manage users and tenants.
//!
//! With a URL, the commands call the REST API of a running gateway. Without one, they open the data directory of a
//! stopped gateway. Both paths apply the rules in [`tidegate_server::access::accounts`].

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use hyper::Method;
use serde_json::json;
use tidegate_api::tenants::{DEFAULT_ADMIN_NAME, NewTenant, TENANTS_PATH, has_stored_rules};
use tidegate_base::clock::Clock;
use tidegate_base::config::Config;
use tidegate_base::json;
use tidegate_base::message::Tenant;
use tidegate_base::process::current_process::environment;
use tidegate_base::process::data_dir;
use tidegate_base::process::data_dir::lock;
use tidegate_base::time::timestamps::format_ms;
use tidegate_engine::audit::{Actor, AuditScope};
use tidegate_server::access::accounts::{Account, TenantTable, UserFields, UserTable, check_tenant_name};
use tidegate_server::access::{
    AccountId, DEFAULT_TENANT, Roles, UserRow, generate_password, hash_user_password, is_guest,
};
use tidegate_server::http::request::encode_path_segment;
use tidegate_store::{FILE_NAME, Statement, Store, Transaction, WriteEffect, has_damaged_wal};

use super::account_display::{TenantSummary, UserSummary, format_roles, print_tenants, print_users, role_names};
use super::client::{ClientArgs, GATEWAY_HEADING, GatewayClient, decode, decode_all};
use super::rule_targets::send_and_wait;
use super::terminal::{eprint, print};
use crate::features::FEATURES;

/// Options that select either a running gateway or the data directory of a stopped one.
#[derive(Args, Debug)]
pub(crate) struct TargetArgs {
    /// Base URL of a running gateway, to use instead of the data directory
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, env = "TIDEGATE_URL")]
    pub(crate) url: Option<String>,
    /// User to log in as when a URL is given; the password is read from TIDEGATE_PASSWORD
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, env = "TIDEGATE_USER", value_name = "TENANT/USER")]
    pub(crate) user: Option<String>,
    /// PEM file with the CA certificates to trust for https, instead of the system's
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, env = "TIDEGATE_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Data directory of a stopped gateway (default: tidegate-data); overrides TIDEGATE_URL
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, value_name = "DIR")]
    pub(crate) data: Option<PathBuf>,
    /// Configuration file to read the limits from when using a data directory
    #[arg(long, global = true, help_heading = GATEWAY_HEADING, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// `tidegate user`
#[derive(Args, Debug)]
pub(crate) struct UserArgs {
    #[command(flatten)]
    target: TargetArgs,
    /// Tenant to manage (default: the logged-in user's tenant with a URL, otherwise edge)
    #[arg(long, global = true, value_name = "NAME")]
    tenant: Option<String>,
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Subcommand, Debug)]
enum UserCommand {
    /// List users and their roles
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a user's roles
    Show {
        /// User name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a user; the password is read from TIDEGATE_NEW_PASSWORD, or generated and printed
    Create {
        /// User name
        name: String,
        /// Roles to grant (default: none), such as ROLE_MEASUREMENT_READ,ROLE_INVENTORY_READ; `all` grants every role
        /// available to the tenant
        #[arg(long, value_name = "ROLE", value_delimiter = ',')]
        roles: Vec<String>,
        /// Let the user log in only over MQTT, with a password of any length; the name '(anonymous)' admits clients
        /// without a login, and '(unknown)' those with an unknown user name
        #[arg(long, conflicts_with = "roles")]
        mqtt_only: bool,
    },
    /// Change a user's roles and print the result
    Update {
        /// User name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        #[command(flatten)]
        change: RoleChange,
    },
    /// Delete a user
    Delete {
        /// User name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
    /// Set a user's password; it is read from TIDEGATE_NEW_PASSWORD, or generated and printed
    Password {
        /// User name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
    },
}

/// Roles to grant and revoke. `all` stands for every role available to the tenant.
#[derive(Args, Debug)]
struct RoleChange {
    /// Roles to grant, such as ROLE_MEASUREMENT_READ,ROLE_INVENTORY_READ
    #[arg(long = "add-roles", value_name = "ROLE", value_delimiter = ',')]
    add: Vec<String>,
    /// Roles to revoke
    #[arg(long = "remove-roles", value_name = "ROLE", value_delimiter = ',')]
    remove: Vec<String>,
    /// Replace all current roles with these
    #[arg(long = "roles", value_name = "ROLE", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["add", "remove"])]
    set: Option<Vec<String>>,
}

impl RoleChange {
    /// Applies the change to `roles`, expanding `all`. New roles are validated later, when they are stored.
    fn apply(&self, mut roles: Vec<String>, all_roles: &[String]) -> anyhow::Result<Vec<String>> {
        let expand = |names: &[String]| -> Vec<String> {
            let names = names.iter().filter(|name| !name.is_empty());
            names.flat_map(|name| if name == "all" { all_roles.to_vec() } else { vec![name.clone()] }).collect()
        };
        if let Some(set) = &self.set {
            return Ok(expand(set));
        }
        if let Some(role) = self.remove.iter().find(|role| !roles.contains(role) && *role != "all") {
            bail!("the user does not have the role {role:?}; current roles: {}", format_roles(&roles));
        }
        let removed = expand(&self.remove);
        roles.retain(|role| !removed.contains(role));
        let added = expand(&self.add).into_iter().filter(|role| !roles.contains(role)).collect::<Vec<_>>();
        Ok([roles, added].concat())
    }
}

/// Says how to give a new user its rights.
fn print_next_step(name: &str, roles: &[String], is_mqtt_only: bool) {
    if is_mqtt_only {
        eprint(&format!("{name} may use no topics yet. Allow some with 'tidegate mqtt allow'."));
    } else {
        warn_if_no_roles(name, roles);
    }
}

/// Warns that the user has no roles, which is rarely intended.
fn warn_if_no_roles(name: &str, roles: &[String]) {
    if roles.is_empty() {
        eprint(&format!(
            "{name} has no roles. For MQTT topics it needs none: allow them with 'tidegate mqtt allow {name}'. For the \
             other APIs, grant some with 'tidegate user update {name} --add-roles ROLE,…'"
        ));
    }
}

/// `tidegate tenant`
#[derive(Args, Debug)]
pub(crate) struct TenantArgs {
    #[command(flatten)]
    target: TargetArgs,
    #[command(subcommand)]
    command: TenantCommand,
}

#[derive(Subcommand, Debug)]
enum TenantCommand {
    /// List tenants
    List {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show a tenant
    Show {
        /// Tenant name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Create a tenant and its first administrator; the password is read from TIDEGATE_NEW_PASSWORD, or generated and
    /// printed
    Create {
        /// Tenant name
        name: String,
        /// User name of the administrator
        #[arg(long, value_name = "NAME", default_value = DEFAULT_ADMIN_NAME)]
        admin: String,
    },
    /// Delete a tenant with its users, inputs and subscriptions, after its rules have switched off; the name cannot be reused
    Delete {
        /// Tenant name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Also delete the tenant's queues, pending messages and objects; works on an already deleted tenant too
        #[arg(long)]
        purge: bool,
        /// Delete it even if a device does not confirm that the tenant's rules have switched it off
        #[arg(long)]
        ignore_unconfirmed: bool,
    },
}

/// Runs `tidegate user`.
///
/// # Errors
/// Fails if the change is refused, or if the gateway or the data directory is not accessible.
pub(crate) async fn run_user(args: UserArgs) -> anyhow::Result<()> {
    match args.target.resolve()? {
        ResolvedTarget::Gateway(client, caller_tenant) => {
            let tenant = args.tenant.unwrap_or(caller_tenant);
            let path = format!("/user/{}/users", encode_path_segment(&tenant));
            run_user_via_rest(&client, &path, &args.command).await
        }
        ResolvedTarget::Directory(data) => {
            let directory = OfflineStore::open(&data, args.target.config.as_deref()).await?;
            let tenant = Tenant::from(args.tenant.as_deref().unwrap_or(DEFAULT_TENANT));
            let change = directory.audited(&tenant, prepare_user_change(&directory, &tenant, &args.command)).await;
            directory.commit_and_close(change).await
        }
    }
}

/// Runs `tidegate tenant`.
///
/// # Errors
/// The same as for [`run_user`].
pub(crate) async fn run_tenant(args: TenantArgs) -> anyhow::Result<()> {
    match args.target.resolve()? {
        ResolvedTarget::Gateway(client, _) => run_tenant_via_rest(&client, &args.command).await,
        ResolvedTarget::Directory(data) => {
            let directory = OfflineStore::open(&data, args.target.config.as_deref()).await?;
            let preparing = prepare_tenant_change(&directory, &args.command);
            let change = directory.audited(&DEFAULT_TENANT.into(), preparing).await;
            directory.commit_and_close(change).await
        }
    }
}

async fn run_user_via_rest(client: &GatewayClient, path: &str, command: &UserCommand) -> anyhow::Result<()> {
    let user_path = |name: &str| format!("{path}/{}", encode_path_segment(name));
    match command {
        UserCommand::Create { name, roles, mqtt_only } => {
            let password = NewPassword::for_new_user(name, *mqtt_only);
            let roles = if roles == &["all"] { fetch_all_roles(client).await? } else { roles.clone() };
            let mut body = json!({"userName": name, "password": password.text, "roles": roles});
            if *mqtt_only {
                body["mqttOnly"] = true.into();
            }
            client.post(path, &body).await?;
            print_next_step(name, &roles, *mqtt_only);
            password.print_if_generated(name)
        }
        UserCommand::Update { name, change } => {
            let current_roles = UserSummary::from_response(&client.get(&user_path(name)).await?).roles;
            let roles = change.apply(current_roles.clone(), &fetch_all_roles(client).await?)?;
            if roles != current_roles {
                client.put(&user_path(name), &json!({"roles": roles})).await?;
            }
            warn_if_no_roles(name, &roles);
            print(&[format!("{name}\t{}", roles.join(","))])
        }
        UserCommand::Delete { name } => Ok(client.delete(&user_path(name)).await?),
        UserCommand::Password { name } => {
            let password = NewPassword::from_env_or_generate();
            client.put(&user_path(name), &json!({"password": password.text})).await?;
            password.print_if_generated(name)
        }
        UserCommand::List { json } => {
            let users = client.get_all_pages(path, "users").await?;
            print_users(&users.iter().map(UserSummary::from_response).collect::<Vec<_>>(), *json)
        }
        UserCommand::Show { name, json } => {
            UserSummary::from_response(&client.get(&user_path(name)).await?).print(*json)
        }
    }
}

async fn run_tenant_via_rest(client: &GatewayClient, command: &TenantCommand) -> anyhow::Result<()> {
    match command {
        TenantCommand::Create { name, admin } => {
            let password = NewPassword::from_env_or_generate();
            let body = NewTenant {
                id: name.clone(),
                admin_name: Some(admin.clone()),
                admin_password: Some(password.text.clone()),
            };
            client.post(TENANTS_PATH, &body).await?;
            password.print_if_generated(&format!("{name}/{admin}"))
        }
        TenantCommand::Delete { name, purge, ignore_unconfirmed } => {
            // An older gateway refuses an unknown parameter.
            let ignore = if *ignore_unconfirmed { "&ignoreUnconfirmed=true" } else { "" };
            let path = format!("{TENANTS_PATH}/{}?purge={purge}{ignore}", encode_path_segment(name));
            send_and_wait(client, Method::DELETE, &path).await
        }
        TenantCommand::List { json } => {
            print_tenants(&decode_all(&client.get_all_pages(TENANTS_PATH, "tenants").await?)?, *json)
        }
        TenantCommand::Show { name, json } => {
            let response = client.get(&format!("{TENANTS_PATH}/{}", encode_path_segment(name))).await?;
            decode::<TenantSummary>(&response)?.print(*json)
        }
    }
}

/// Fetches all roles available to the caller's tenant.
async fn fetch_all_roles(client: &GatewayClient) -> anyhow::Result<Vec<String>> {
    let roles = client.get("/user/roles").await?;
    let names = roles["roles"].as_array().into_iter().flatten().filter_map(|role| role["id"].as_str());
    Ok(names.map(str::to_owned).collect())
}

async fn prepare_user_change(
    directory: &OfflineStore,
    tenant: &Tenant,
    command: &UserCommand,
) -> anyhow::Result<PendingChange> {
    let users = directory.users(tenant);
    match command {
        UserCommand::Create { name, roles, mqtt_only } => {
            let password = NewPassword::for_new_user(name, *mqtt_only);
            let roles = if roles == &["all"] {
                Roles::all_for_tenant(tenant)
            } else {
                role_fields(roles, tenant)?.roles.unwrap_or_default()
            };
            let hash = password.hash(*mqtt_only).await?;
            let row = UserRow {
                id: AccountId::random(),
                tenant: tenant.clone(),
                name: name.clone(),
                hash,
                roles,
                is_mqtt_only: *mqtt_only,
            };
            let account = Account::from_row(row)?;
            let statements = users.add(&account).await?;
            print_next_step(name, &role_names(roles), *mqtt_only);
            Ok(PendingChange::with_password(statements, password, name.clone()))
        }
        UserCommand::Update { name, change } => {
            let account = users.get(name).await?;
            let roles = change.apply(role_names(account.row.roles), &role_names(Roles::all_for_tenant(tenant)))?;
            let account = account.with_fields(role_fields(&roles, tenant)?);
            let statements = users.update(&account).await?;
            warn_if_no_roles(name, &roles);
            let line = format!("{name}\t{}", account.row.roles);
            Ok(PendingChange { output: Some(line), ..PendingChange::new(statements) })
        }
        UserCommand::Delete { name } => {
            Ok(PendingChange { effect: WriteEffect::Frees, ..PendingChange::new(users.remove(name).await?) })
        }
        UserCommand::Password { name } => {
            let password = NewPassword::from_env_or_generate();
            let mut account = users.get(name).await?;
            account.row.hash = password.hash(account.row.is_mqtt_only).await?;
            Ok(PendingChange::with_password(users.update(&account).await?, password, name.clone()))
        }
        UserCommand::List { json } => {
            let accounts = users.list("", 0, u64::MAX).await?;
            print_users(
                &accounts.iter().map(|account| UserSummary::from_row(&account.row)).collect::<Vec<_>>(),
                *json,
            )?;
            Ok(PendingChange::new(Vec::new()))
        }
        UserCommand::Show { name, json } => {
            UserSummary::from_row(&users.get(name).await?.row).print(*json)?;
            Ok(PendingChange::new(Vec::new()))
        }
    }
}

fn role_fields(roles: &[String], tenant: &Tenant) -> anyhow::Result<UserFields> {
    let body = json!({"roles": roles}).to_string();
    Ok(UserFields::parse(body.as_bytes(), tenant, &json::JsonLimits::default())?)
}

async fn prepare_tenant_change(directory: &OfflineStore, command: &TenantCommand) -> anyhow::Result<PendingChange> {
    let tenants = TenantTable { store: &directory.store.readers, limit: directory.config.limits.tenants };
    let now_ms = Clock::system().now_ms();
    match command {
        TenantCommand::Create { name, admin } => {
            check_tenant_name(name)?;
            let password = NewPassword::from_env_or_generate();
            let tenant = Tenant::from(name.as_str());
            let account =
                Account::new(&tenant, admin.clone(), password.hash(false).await?, Roles::all_for_tenant(&tenant))?;
            let statements = tenants.add(&tenant, &account, now_ms).await?;
            Ok(PendingChange::with_password(statements, password, format!("{name}/{admin}")))
        }
        TenantCommand::Delete { name, purge, ignore_unconfirmed } => {
            let statements = tenants.remove(&name.as_str().into(), *purge, now_ms).await?;
            if !ignore_unconfirmed && has_stored_rules(&directory.store, name).await? {
                bail!(
                    "the rules of {name} may have switched equipment on, which only a running gateway can switch off; \
                     start the gateway and use --url, or add --ignore-unconfirmed"
                );
            }
            Ok(PendingChange { effect: WriteEffect::Frees, ..PendingChange::new(statements) })
        }
        TenantCommand::List { json } => {
            print_tenants(&stored_tenants(&tenants).await?, *json)?;
            Ok(PendingChange::new(Vec::new()))
        }
        TenantCommand::Show { name, json } => {
            let tenant = stored_tenants(&tenants).await?.into_iter().find(|tenant| tenant.id == *name);
            tenant.with_context(|| format!("there is no tenant {name}"))?.print(*json)?;
            Ok(PendingChange::new(Vec::new()))
        }
    }
}

async fn stored_tenants(tenants: &TenantTable<'_>) -> anyhow::Result<Vec<TenantSummary>> {
    let rows = tenants.list(0, u64::MAX).await?;
    Ok(rows
        .iter()
        .map(|row| TenantSummary { id: row.name.to_string(), creation_time: format_ms(row.created_ms) })
        .collect())
}

/// The gateway or directory that [`TargetArgs`] selects.
pub(crate) enum ResolvedTarget {
    /// A running gateway, and the caller's tenant.
    Gateway(Box<GatewayClient>, String),
    /// The data directory of a gateway, which must be stopped.
    Directory(PathBuf),
}

impl TargetArgs {
    pub(crate) fn resolve(&self) -> anyhow::Result<ResolvedTarget> {
        let Some(url) = self.url.as_ref().filter(|_| self.data.is_none()) else {
            return Ok(ResolvedTarget::Directory(self.data.clone().unwrap_or(data_dir::DEFAULT_DATA_DIR.into())));
        };
        let gateway = ClientArgs { url: url.clone(), user: self.user.clone(), ca: self.ca.clone() };
        Ok(ResolvedTarget::Gateway(Box::new(gateway.client()?), gateway.tenant().to_owned()))
    }
}

/// The database of a stopped gateway, locked until the command ends.
pub(super) struct OfflineStore {
    pub(super) store: Store,
    pub(super) config: Config,
    data_dir: PathBuf,
    _lock: File,
}

impl OfflineStore {
    pub(super) async fn open(data_dir: &Path, config: Option<&Path>) -> anyhow::Result<Self> {
        let config = Config::load(&FEATURES.settings(), config, environment())?;
        let lock = lock_database(data_dir, "the gateway is running, use --url, or stop the gateway first").await?;
        let store = Store::open(data_dir, &config.store).await.context("cannot open the database")?;
        if store.was_upgraded {
            eprint(
                "tidegate: upgraded the database. To go back, restore an older backup, such as before-upgrade-*.db.",
            );
        }
        if let Some(loss) = &store.data_loss {
            eprint(&format!("tidegate: {loss}"));
        }
        Ok(Self { store, config, data_dir: data_dir.to_owned(), _lock: lock })
    }

    fn users<'a>(&'a self, tenant: &'a Tenant) -> UserTable<'a> {
        UserTable { store: &self.store.readers, tenant, limit: self.config.limits.users_per_tenant }
    }

    /// Adds the audit entries to a change, in the name of the system's user.
    async fn audited(
        &self,
        tenant: &Tenant,
        preparing: impl Future<Output = anyhow::Result<PendingChange>>,
    ) -> anyhow::Result<PendingChange> {
        let uid = nix::unistd::getuid();
        let account = || nix::unistd::User::from_uid(uid).ok().flatten().map_or(uid.to_string(), |user| user.name);
        let user = std::env::var("SUDO_USER").unwrap_or_else(|_| account());
        let scope = AuditScope::new(Actor::local(tenant, &user, "offline"), &Clock::for_data_dir(&self.data_dir));
        let mut change = scope.enter(preparing).await?;
        change.statements.extend(scope.take_remaining());
        Ok(change)
    }

    /// Commits the change, closes the database and prints the result.
    async fn commit_and_close(mut self, change: anyhow::Result<PendingChange>) -> anyhow::Result<()> {
        let PendingChange { effect, statements, password, output } = change?;
        self.store.writer.commit(&Transaction { effect, statements, ..Transaction::default() }).await?;
        self.store.close().await?;
        print(output.as_slice())?;
        match password {
            Some((password, user)) => password.print_if_generated(&user),
            None => Ok(()),
        }
    }
}

/// A validated change that has not been committed yet.
struct PendingChange {
    effect: WriteEffect,
    statements: Vec<Statement>,
    /// The password and its user, to print after the commit.
    password: Option<(NewPassword, String)>,
    /// A line to print after the commit.
    output: Option<String>,
}

impl PendingChange {
    fn new(statements: Vec<Statement>) -> Self {
        Self { effect: WriteEffect::Grows, statements, password: None, output: None }
    }

    fn with_password(statements: Vec<Statement>, password: NewPassword, user: String) -> Self {
        Self { password: Some((password, user)), ..Self::new(statements) }
    }
}

struct NewPassword {
    text: String,
    must_be_printed: bool,
}

impl NewPassword {
    fn from_env_or_generate() -> Self {
        match std::env::var("TIDEGATE_NEW_PASSWORD") {
            Ok(text) if !text.is_empty() => Self { text, must_be_printed: false },
            _ => Self { text: generate_password(), must_be_printed: true },
        }
    }

    /// Nobody needs to know a guest's password.
    fn for_new_user(name: &str, is_mqtt_only: bool) -> Self {
        let mut password = Self::from_env_or_generate();
        password.must_be_printed &= !(is_mqtt_only && is_guest(name));
        password
    }

    async fn hash(&self, is_mqtt_only: bool) -> anyhow::Result<String> {
        let text = self.text.clone();
        Ok(tokio::task::spawn_blocking(move || hash_user_password(&text, is_mqtt_only)).await??)
    }

    fn print_if_generated(&self, user: &str) -> anyhow::Result<()> {
        if self.must_be_printed {
            print(&[format!("The password of {user} is {} (it is not shown again).", self.text)])
        } else {
            Ok(())
        }
    }
}

/// Locks the data directory of a stopped gateway. `running_message` is the error message if the gateway is running.
pub(super) async fn lock_database(data_dir: &Path, running_message: &'static str) -> anyhow::Result<File> {
    if !data_dir.join(FILE_NAME).try_exists().with_context(|| format!("cannot read {}", data_dir.display()))? {
        bail!(
            "{} contains no database: pass another directory with --data, or start the gateway once",
            data_dir.display()
        );
    }
    let lock = lock(data_dir)?.context(running_message)?;
    // Opening the database would destroy the damaged WAL, and with it the commits that a recovery can still save.
    if has_damaged_wal(data_dir).await {
        bail!(
            "the write-ahead log is damaged or cut short. An ordinary power cut can do that, and it is then safe to \
             start the gateway, which continues without the last commits. If there was no power cut, first run \
             `tidegate recover` to save what is left of the log"
        );
    }
    Ok(lock)
}
