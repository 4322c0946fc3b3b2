//! Starts and controls the gateway process under test.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};

use hyper::Method;
use hyper::header::ACCEPT;
use serde_json::{Value, json};
use sqlx::ConnectOptions as _;
use sqlx::sqlite::{SqliteConnectOptions, SqliteConnection};
use tempfile::TempDir;

use super::http_client::{HttpClient, HttpError, basic_auth};
use super::shared_gateway::{self, TenantLease, own_admin, own_tenant};
use super::{ChildProcess, Consumer, TestRequest, TestResponse, empty_database, eventually, measurement, plugin_cache};

/// The administrator of a gateway that a test has for itself. See also [`own_admin`].
pub(crate) const USER: &str = "edge/admin";
/// The administrator's password.
pub(crate) const PASSWORD: &str = "correct horse battery staple";

/// Makes a debug build hash passwords at the lowest cost.
const CHEAP_HASHES: &str = "TIDEGATE_FAULT_CHEAP_HASHES";

/// The configuration and environment of a gateway to start.
#[derive(Clone)]
pub(crate) struct GatewayBuilder {
    config: String,
    env: Vec<(String, String)>,
    cold_cache: bool,
    has_database: bool,
    cgroup: Option<PathBuf>,
}

impl GatewayBuilder {
    pub(crate) fn config(mut self, toml: &str) -> Self {
        self.config.push_str(toml);
        self.config.push('\n');
        self
    }

    pub(crate) fn env(mut self, name: &str, value: &str) -> Self {
        self.env.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Lets the gateway create its database and generate the administrator's password.
    pub(crate) fn without_password(mut self) -> Self {
        self.env.retain(|(name, _)| name != "TIDEGATE_ADMIN_PASSWORD");
        self.real_hashes().without_database()
    }

    /// Hashes passwords as a release build does, for a test that depends on the time or memory that this takes.
    pub(crate) fn real_hashes(mut self) -> Self {
        self.env.retain(|(name, _)| name != CHEAP_HASHES);
        self
    }

    /// Lets the gateway create its database, instead of starting it on an empty one that is already migrated.
    pub(crate) fn without_database(mut self) -> Self {
        self.has_database = false;
        self
    }

    /// Raises the time limit of plugin calls. A call with hundreds of kilobytes can exceed the default on a slow machine,
    /// and so can any call during which a virtual machine stalls, because the stall counts as CPU time.
    pub(crate) fn long_plugin_calls(self) -> Self {
        self.env("TIDEGATE_PLUGINS__CALL_MS", "5000")
    }

    /// Uses the gateway's own retention times, with which old timestamps expire.
    pub(crate) fn default_retention(mut self) -> Self {
        self.env.retain(|(name, _)| !name.starts_with("TIDEGATE_RETENTION__"));
        self
    }

    /// Starts without a data directory, and so without compiled plugins.
    pub(crate) fn cold_cache(mut self) -> Self {
        self.cold_cache = true;
        self.without_database()
    }

    /// Runs the process in this control group, from its first instruction on.
    pub(crate) fn cgroup(mut self, path: PathBuf) -> Self {
        self.cgroup = Some(path);
        self
    }

    pub(crate) async fn start(self) -> Gateway {
        static SCRIPT_RUNNER: tokio::sync::OnceCell<()> = tokio::sync::OnceCell::const_new();
        // This comes first, because the test that compiles must not wait for tests that wait for it.
        super::wait_for_cpu();
        SCRIPT_RUNNER.get_or_init(compile_script_runner).await;
        self.start_now().await
    }

    async fn start_now(mut self) -> Gateway {
        // Tests fill small stores with old timestamps. Sealing would free that space after ten seconds.
        let limits_store = ["[store]\nmax_bytes", "[store]\nreserve_bytes"].iter().any(|key| self.config.contains(key));
        if limits_store && !self.config.contains("seal_interval_seconds") {
            self.config = self.config.replace("[store]\n", "[store]\nseal_interval_seconds = 0\n");
        }
        // The store's settings also apply while the database is created.
        let configures_store = self.config.contains("store") || self.env.iter().any(|(name, _)| name.contains("STORE"));
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("config.toml"), &self.config).unwrap();
        let mut gateway = Gateway {
            process: None,
            lease: None,
            dir,
            cgroup: self.cgroup,
            env: self.env,
            addr: loopback(),
            http: HttpClient::unpooled(),
        };
        if !self.cold_cache {
            plugin_cache::restore(&gateway.data_dir());
        }
        if self.has_database && !configures_store {
            empty_database::install(&gateway.data_dir()).await;
        }
        gateway.start_process().await;
        gateway
    }
}

/// Puts the JavaScript engine into the shared cache. A debug build on a busy machine needs longer to compile it than a
/// test waits for a response.
async fn compile_script_runner() {
    if plugin_cache::contains("script-runner.wasm") {
        return;
    }
    let gateway = Gateway::builder().config("[plugins]\ncompile_seconds = 600\n").start_now().await;
    let script = "export default function filter() { return true; }".to_owned();
    let upload = gateway.call("POST", "/tidegate/v1/plugins?name=all").body("text/javascript", script);
    upload.send().await.unwrap().expect(201);
}

/// A gateway with its own data directory, or a tenant of the shared one. Dropping it kills the process, or gives up the
/// tenant.
pub(crate) struct Gateway {
    /// Declared first, so that the process is killed before its directory is deleted.
    process: Option<ChildProcess>,
    /// Set in place of the process, if the gateway is the shared one.
    lease: Option<TenantLease>,
    dir: TempDir,
    cgroup: Option<PathBuf>,
    env: Vec<(String, String)>,
    pub(crate) addr: SocketAddr,
    http: HttpClient,
}

impl Gateway {
    pub(crate) fn builder() -> GatewayBuilder {
        let builder = GatewayBuilder {
            config: String::new(),
            env: Vec::new(),
            cold_cache: false,
            has_database: true,
            cgroup: None,
        }
        .env("TIDEGATE_ADMIN_PASSWORD", PASSWORD)
        .env(CHEAP_HASHES, "1");
        // The tests use fixed timestamps, which must not expire as time passes.
        let kinds = ["MEASUREMENTS", "EVENTS", "ALARMS", "OPERATIONS"];
        kinds.iter().fold(builder, |builder, kind| builder.env(&format!("TIDEGATE_RETENTION__{kind}_DAYS"), "36500"))
    }

    /// A new tenant of the gateway that tests share. Use it unless the test needs a restart, a setting, the operator's
    /// role, or what belongs to the whole process: its log, files, metrics, status, or limits such as that on
    /// concurrent trials.
    pub(crate) async fn shared() -> Self {
        let lease = shared_gateway::lease_tenant().await;
        let addr = lease.gateway.addr;
        let dir = tempfile::tempdir().unwrap();
        Self {
            process: None,
            lease: Some(lease),
            dir,
            cgroup: None,
            env: Vec::new(),
            addr,
            http: HttpClient::unpooled(),
        }
    }

    pub(crate) async fn start() -> Self {
        Self::builder().start().await
    }

    pub(crate) async fn with_config(config: &str) -> Self {
        Self::builder().config(config).start().await
    }

    // --- the process ---

    /// Starts the process and waits until it is ready. The first start picks a free port, and later starts reuse it.
    pub(crate) async fn start_process(&mut self) {
        let ready = self.path("ready.json");
        let _ = fs::remove_file(&ready);
        let mut command = Command::new(super::binary());
        if let Some(cgroup) = &self.cgroup {
            command = Command::new("sh");
            command.args(["-c", r#"echo $$ > "$0/cgroup.procs" && exec "$@""#]).arg(cgroup).arg(super::binary());
        }
        command.args(self.serve_arguments());
        let mut process = ChildProcess::spawn_command(command, &self.env, self.dir.path(), "serve");
        self.addr = eventually("the ready file", async || {
            if let Some(status) = process.exit_status() {
                panic!("the gateway exited with {status} before it was ready:\n{}", process.stderr());
            }
            ready.exists().then(|| self.listener_addr("http"))
        })
        .await;
        self.process = Some(process);
        self.http = HttpClient::unpooled();
        plugin_cache::save(&self.data_dir());
    }

    /// Reads a listener's address from the ready file.
    pub(crate) fn listener_addr(&self, name: &str) -> SocketAddr {
        if let Some(lease) = &self.lease {
            return lease.gateway.listener_addr(name);
        }
        let ready: Value = serde_json::from_slice(&fs::read(self.path("ready.json")).unwrap()).unwrap();
        ready[name].as_str().unwrap_or_else(|| panic!("no {name} in {ready}")).parse().unwrap()
    }

    /// The command line of this gateway.
    pub(crate) fn serve_arguments(&self) -> Vec<String> {
        let text = |path: PathBuf| path.into_os_string().into_string().unwrap();
        let mqtt = SocketAddr::new(self.addr.ip(), 0);
        let mut arguments: Vec<String> =
            ["serve", "--http", &self.addr.to_string(), "--mqtt", &mqtt.to_string()].map(str::to_owned).into();
        for (flag, file) in [("--config", "config.toml"), ("--data", "data"), ("--ready-file", "ready.json")] {
            arguments.extend([flag.to_owned(), text(self.path(file))]);
        }
        arguments
    }

    /// Sets an environment variable for the next start.
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        self.env.retain(|(other, _)| other != name);
        self.env.push((name.to_owned(), value.to_owned()));
    }

    /// Sends SIGTERM and waits for a clean exit.
    pub(crate) async fn stop(&mut self) {
        self.signal("TERM");
        self.wait_for_exit().await;
    }

    /// Waits for the process to exit, and asserts that it succeeded.
    pub(crate) async fn wait_for_exit(&mut self) {
        let mut process = self.process.take().expect("the gateway is not running");
        let status = process.wait().await;
        assert!(status.success(), "the gateway exited with {status}:\n{}", process.stderr());
    }

    /// Waits for the process to fail or be killed. Returns its exit code and standard error.
    pub(crate) async fn wait_for_failure(&mut self) -> (Option<i32>, String) {
        let mut process = self.process.take().expect("the gateway is not running");
        (process.wait().await.code(), process.stderr())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.running().pid()
    }

    pub(crate) fn signal(&self, signal: &str) {
        self.running().signal(signal);
    }

    pub(crate) async fn restart(&mut self) {
        self.stop().await;
        self.start_process().await;
    }

    /// Checks that a gateway that has lost its users refuses the first password, and sets it again with the generated one.
    pub(crate) async fn replace_generated_password(&self) {
        self.get("/user/currentUser").await.expect(401);
        let printed = self.running().stdout();
        let generated = printed.split_once("TIDEGATE_PASSWORD=").unwrap().1.split_whitespace().next().unwrap();
        self.put("/user/edge/users/admin", &json!({"password": PASSWORD})).user(USER, generated).await.expect(200);
    }

    /// Waits until the gateway is ready again, also if it restarts itself for that.
    pub(crate) async fn wait_until_ready(&self) {
        eventually("the gateway is ready", async || {
            let response = self.get("/health/ready").anonymous().send().await.ok()?;
            (response.status == 200).then_some(())
        })
        .await;
    }

    /// Waits until a part of the status has this state, and returns its text.
    pub(crate) async fn wait_for_status(&self, part: &str, state: &str) -> String {
        eventually(&format!("the status has {part} {state}"), async || {
            let status = self.get("/tidegate/v1/status").send().await.ok()?.json();
            let line =
                status["parts"].as_array()?.iter().find(|line| line["part"] == part && line["state"] == state)?;
            line["about"].as_str().map(str::to_owned)
        })
        .await
    }

    /// Sends SIGKILL, so the process cannot write anything more.
    pub(crate) fn kill9(&mut self) {
        self.assert_not_shared();
        drop(self.process.take());
    }

    pub(super) fn running(&self) -> &ChildProcess {
        self.assert_not_shared();
        self.process.as_ref().expect("the gateway is not running")
    }

    #[track_caller]
    fn assert_not_shared(&self) {
        assert!(self.lease.is_none(), "this test needs a gateway of its own; use Gateway::start");
    }

    /// The standard output of the process since its last start.
    pub(crate) fn stdout(&self) -> String {
        self.running().stdout()
    }

    pub(crate) fn stderr(&self) -> String {
        self.running().stderr()
    }

    /// Resident memory of the process, in KiB.
    pub(crate) fn rss_kib(&self) -> u64 {
        self.status_kib("VmRSS")
    }

    /// Resident anonymous memory of the process, in KiB.
    pub(crate) fn anonymous_kib(&self) -> u64 {
        self.status_kib("RssAnon")
    }

    /// Peak resident memory of the process, in KiB.
    pub(crate) fn peak_rss_kib(&self) -> u64 {
        self.status_kib("VmHWM")
    }

    fn status_kib(&self, name: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.running().pid())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap();
        line.trim().trim_end_matches("kB").trim().parse().unwrap()
    }

    /// The ids of the gateway's running child processes.
    pub(crate) fn children(&self) -> Vec<u32> {
        let parent = format!("PPid:\t{}\n", self.running().pid());
        let processes =
            fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let status = |id: &u32| fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
        processes.filter(|id| status(id).contains(&parent)).collect()
    }

    /// The path of a file next to the data directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.assert_not_shared();
        self.path("data")
    }

    /// The file names in the cache of compiled plugins.
    pub(crate) fn compiled_files(&self) -> BTreeSet<String> {
        let files = fs::read_dir(plugin_cache::cache_dir(&self.data_dir())).unwrap();
        files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect()
    }

    /// Deletes the compiled plugins. This has the same effect as an upgrade to another release.
    pub(crate) fn clear_plugin_cache(&self) {
        fs::remove_dir_all(plugin_cache::cache_dir(&self.data_dir())).unwrap();
    }

    /// Opens the database. The gateway must be stopped.
    pub(crate) async fn database(&self) -> SqliteConnection {
        SqliteConnectOptions::new().filename(self.data_dir().join("tidegate.db")).connect().await.unwrap()
    }

    /// Runs a `tidegate` subcommand to completion. Returns whether it succeeded, its stdout and its stderr.
    pub(crate) async fn command(&self, arguments: &[&str], env: &[(&str, &str)], name: &str) -> (bool, String, String) {
        let env: Vec<_> = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut process = ChildProcess::spawn(arguments, &env, &self.path("."), name);
        let succeeded = process.wait().await.success();
        (succeeded, process.stdout(), process.stderr())
    }

    /// Builds a `tidegate` subcommand that runs as the administrator, with `input` on standard input.
    pub(crate) fn cli_command(&self, arguments: &[&str], input: &str) -> Command {
        fs::write(self.path("input"), input).unwrap();
        let mut command = Command::new(super::binary());
        command.args(arguments).current_dir(self.path(".")).stdin(File::open(self.path("input")).unwrap());
        let url = format!("http://{}", self.addr);
        command.envs([("TIDEGATE_URL", &*url), ("TIDEGATE_USER", own_admin()), ("TIDEGATE_PASSWORD", PASSWORD)]);
        command
    }

    /// Runs [`Self::cli_command`] to completion. Returns whether it succeeded, its stdout and its stderr.
    pub(crate) fn run(&self, arguments: &[&str], input: &str) -> (bool, String, String) {
        let Output { status, stdout, stderr } = self.cli_command(arguments, input).output().unwrap();
        (status.success(), String::from_utf8(stdout).unwrap(), String::from_utf8(stderr).unwrap())
    }

    /// Adds a user with the administrator's password, creating the tenant if necessary. `roles` is a comma-separated
    /// list, or `*` for all roles.
    pub(crate) async fn add_user(&self, tenant: &str, name: &str, roles: &str) {
        let admin = if tenant == own_tenant() { own_admin().to_owned() } else { self.tenant(tenant).await };
        let roles: Vec<String> = if roles == "*" {
            let all = self.get("/user/roles").user(&admin, PASSWORD).await.expect(200).json();
            all["roles"].as_array().unwrap().iter().map(|role| role["id"].as_str().unwrap().to_owned()).collect()
        } else {
            roles.split(',').filter(|role| !role.is_empty()).map(str::to_owned).collect()
        };
        let user = json!({"userName": name, "password": PASSWORD, "roles": roles});
        self.post(&format!("/user/{tenant}/users"), &user).user(&admin, PASSWORD).await.expect(201);
    }

    /// Creates a tenant unless it exists, and returns the login of its first administrator.
    pub(crate) async fn tenant(&self, name: &str) -> String {
        let request = json!({"id": name, "adminName": "keeper", "adminPassword": PASSWORD});
        let status = self.post("/tidegate/v1/tenants", &request).await.status;
        assert!(matches!(status, 201 | 409), "{status}");
        format!("{name}/keeper")
    }

    // --- requests ---

    /// Keeps HTTP connections open until the next start, which speeds up a test with thousands of requests.
    pub(crate) fn reuse_connections(&mut self) {
        self.http = HttpClient::pooled();
    }

    pub(crate) fn call(&self, method: &str, path: &str) -> TestRequest {
        if shared_gateway::PROCESS_WIDE_PATHS.iter().any(|prefix| path.starts_with(prefix)) {
            self.assert_not_shared();
        }
        TestRequest::new(&self.http, method, &format!("http://{}{path}", self.addr), path)
    }

    pub(crate) fn get(&self, path: &str) -> TestRequest {
        self.call("GET", path)
    }

    pub(crate) fn delete(&self, path: &str) -> TestRequest {
        self.call("DELETE", path)
    }

    /// Posts JSON and asks for the created object in the response.
    pub(crate) fn post(&self, path: &str, body: &Value) -> TestRequest {
        self.call("POST", path).header(ACCEPT.as_str(), "application/json").json(body)
    }

    pub(crate) fn put(&self, path: &str, body: &Value) -> TestRequest {
        self.call("PUT", path).header(ACCEPT.as_str(), "application/json").json(body)
    }

    /// Creates a managed object and returns its id.
    pub(crate) async fn device(&self, name: &str) -> String {
        let created = self.post("/inventory/managedObjects", &json!({"name": name, "c8y_IsDevice": {}})).await;
        created.expect(201).json()["id"].as_str().unwrap().to_owned()
    }

    /// Creates a subscription and returns it.
    pub(crate) async fn subscribe(&self, subscription: &Value) -> Value {
        self.post("/notification2/subscriptions", subscription).await.expect(201).json()
    }

    /// Posts a measurement and returns it.
    pub(crate) async fn measure(&self, device: &str, kind: &str, value: u64) -> Value {
        self.post_measurement(&measurement(device, kind, value)).await.expect(201).json()
    }

    pub(crate) fn post_measurement(&self, measurement: &Value) -> TestRequest {
        self.post("/measurement/measurements", measurement)
    }

    /// Creates a client with its own connection pool, for generating load.
    pub(crate) fn producer(&self) -> Producer {
        Producer { http: HttpClient::pooled(), url: format!("http://{}/measurement/measurements", self.addr) }
    }

    pub(crate) async fn token(&self, topic: &str, subscriber: &str) -> String {
        self.request_token(&json!({"subscription": topic, "subscriber": subscriber})).await
    }

    /// Requests a token for a shared consumer.
    pub(crate) async fn shared_token(&self, topic: &str, subscriber: &str) -> String {
        self.request_token(&json!({"subscription": topic, "subscriber": subscriber, "shared": true})).await
    }

    pub(crate) async fn request_token(&self, request: &Value) -> String {
        let response = self.post("/notification2/token", request).await.expect(200);
        response.json()["token"].as_str().unwrap().to_owned()
    }

    pub(crate) async fn unsubscribe(&self, token: &str) -> TestResponse {
        self.call("POST", &format!("/notification2/unsubscribe?token={token}")).await
    }

    // --- consumers ---

    /// Connects with a new token.
    pub(crate) async fn consumer(&self, topic: &str, subscriber: &str) -> Consumer {
        let token = self.token(topic, subscriber).await;
        self.consumer_with_token(&token).await.unwrap_or_else(|status| panic!("the upgrade was refused with {status}"))
    }

    /// Waits until the consumer's backlog has exactly this many messages. The acknowledgements of all other messages
    /// are then on disk.
    pub(crate) async fn wait_for_backlog(&self, topic: &str, subscriber: &str, messages: u64) {
        let path = format!("/tidegate/v1/topics/persistent/{topic}");
        eventually(&format!("{topic}/{subscriber} has a backlog of {messages} messages"), async || {
            let topic = self.get(&path).await.expect(200).json();
            let consumer = topic["consumers"].as_array()?.iter().find(|consumer| consumer["name"] == subscriber)?;
            (consumer["messages"] == messages).then_some(())
        })
        .await;
    }

    /// Connects as soon as the gateway has released the consumer's previous connection.
    pub(crate) async fn reconnect(&self, topic: &str, subscriber: &str) -> Consumer {
        let token = self.token(topic, subscriber).await;
        eventually("the previous connection is released", async || match self.consumer_with_token(&token).await {
            Ok(consumer) => Some(consumer),
            Err(409) => None,
            Err(status) => panic!("the upgrade was refused with {status}"),
        })
        .await
    }

    /// Connects with this token, or returns the HTTP status if the upgrade is refused.
    pub(crate) async fn consumer_with_token(&self, token: &str) -> Result<Consumer, u16> {
        Consumer::connect(&self.consumer_url(token)).await
    }

    /// Connects with this token. Returns `None` if the gateway is down or refuses.
    pub(crate) async fn try_consumer(&self, token: &str) -> Option<Consumer> {
        Consumer::try_connect(&self.consumer_url(token)).await
    }

    fn consumer_url(&self, token: &str) -> String {
        format!("ws://{}/notification2/consumer/?token={token}", self.addr)
    }

    /// Connects as a named member of a shared consumer, or returns the HTTP status if the upgrade is refused.
    pub(crate) async fn shared_consumer(&self, token: &str, name: &str) -> Result<Consumer, u16> {
        self.consumer_with_token(&format!("{token}&consumer={name}")).await
    }

    // --- metrics ---

    /// The sum of a metric over all its labels, or 0 if it has no samples.
    pub(crate) async fn metric(&self, name: &str) -> f64 {
        let text = self.get("/metrics").await.expect(200).text();
        let samples = text.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
            let (sample, value) = line.rsplit_once(' ')?;
            (sample.split('{').next() == Some(name)).then(|| value.parse::<f64>().unwrap())
        });
        samples.sum()
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        let owner = self.lease.as_ref().map_or(&*self, |lease| lease.gateway);
        plugin_cache::save(&owner.data_dir());
    }
}

/// Posts measurements over persistent connections.
#[derive(Clone)]
pub(crate) struct Producer {
    http: HttpClient,
    url: String,
}

impl Producer {
    /// Returns the response status, or an error if the gateway is down.
    pub(crate) async fn post(&self, measurement: &Value, mode: &str) -> Result<u16, HttpError> {
        let (name, credentials) = basic_auth(own_admin(), PASSWORD);
        let json = ("Content-Type", "application/json");
        let headers = [(name, &*credentials), json, ("X-Cumulocity-Processing-Mode", mode)];
        let response = self.http.send(Method::POST, &self.url, &headers, measurement.to_string().into()).await?;
        Ok(response.status.as_u16())
    }
}

/// Port 0 on a random loopback address. Nothing else binds to that address, so the port is still free after a restart.
pub(crate) fn loopback() -> SocketAddr {
    if !cfg!(target_os = "linux") {
        return ([127, 0, 0, 1], 0).into();
    }
    let [a, b, c, ..] = RandomState::new().hash_one(0).to_le_bytes();
    ([127, a.max(1), b, c.clamp(1, 254)], 0).into()
}
