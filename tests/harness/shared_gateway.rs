//! A gateway shared by the tests that need only their own tenant, so that they do not each start a process.
//!
//! Each test has its own thread, so the harness's clients find the test's login in a thread-local value.

use std::cell::Cell;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::OnceCell;

use super::{Gateway, PASSWORD, USER, wait_for_cpu};

/// Other tests would influence the responses of these routes.
pub(super) const PROCESS_WIDE_PATHS: [&str; 4] =
    ["/metrics", "/health", "/tidegate/v1/status", "/tidegate/v1/overview"];
const TENANTS: &str = "/tidegate/v1/tenants";
/// It differs from [`PASSWORD`], so that a test cannot use the default tenant by mistake.
const OPERATOR_PASSWORD: &str = "only for the harness";

/// The tenants of tests that have ended. A destructor cannot wait for a request, so the next test removes them.
static UNUSED_TENANTS: Mutex<Vec<&str>> = Mutex::new(Vec::new());
/// The removals whose results no test has checked yet.
static REMOVALS: Mutex<Vec<JoinHandle<()>>> = Mutex::new(Vec::new());

thread_local! {
    static ADMIN: Cell<&'static str> = const { Cell::new(USER) };
}

/// The login of the administrator of [`own_tenant`].
pub(crate) fn own_admin() -> &'static str {
    ADMIN.get()
}

/// The calling test's tenant on the shared gateway, or else the default tenant.
pub(crate) fn own_tenant() -> &'static str {
    own_admin().split_once('/').unwrap().0
}

/// One test's use of the shared gateway.
pub(super) struct TenantLease {
    pub(super) gateway: &'static Gateway,
}

impl Drop for TenantLease {
    fn drop(&mut self) {
        UNUSED_TENANTS.lock().push(own_tenant());
        ADMIN.set(USER);
        self.gateway.running().print_log_if_panicking();
    }
}

pub(super) async fn lease_tenant() -> TenantLease {
    static SHARED: OnceCell<(Gateway, Child)> = OnceCell::const_new();
    static TENANT_COUNT: AtomicUsize = AtomicUsize::new(0);
    assert_eq!(own_admin(), USER, "a test can have only one tenant of the shared gateway");
    wait_for_cpu();
    let (gateway, _) = SHARED.get_or_init(start).await;

    // Delete the tenants of finished tests, to stop their inputs and rules.
    let unused = std::mem::take(&mut *UNUSED_TENANTS.lock());
    let started: Vec<_> = unused.into_iter().map(|tenant| start_removal(gateway, tenant)).collect();
    let finished: Vec<_> = REMOVALS.lock().extract_if(.., |removal| removal.is_finished()).collect();
    REMOVALS.lock().extend(started);
    for removal in finished {
        removal.join().expect("the tenant of an earlier test is removed");
    }

    // The name is as long as that of the default tenant, because it counts towards the size of messages.
    let tenant = format!("t{:03x}", TENANT_COUNT.fetch_add(1, Ordering::Relaxed));
    let request = json!({"id": tenant, "adminName": "admin", "adminPassword": PASSWORD});
    gateway.post(TENANTS, &request).user(USER, OPERATOR_PASSWORD).await.expect(201);
    ADMIN.set(format!("{tenant}/admin").leak());
    TenantLease { gateway }
}

/// A removal waits for devices that a rule has switched on and that are gone, so it must not hold up a test.
fn start_removal(gateway: &Gateway, tenant: &str) -> JoinHandle<()> {
    let request = gateway.delete(&format!("{TENANTS}/{tenant}?ignoreUnconfirmed=true")).user(USER, OPERATOR_PASSWORD);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(request.into_future()).expect(204);
    })
}

/// Starts the shared gateway. Statics are never dropped, so a shell kills the gateway and deletes its directory when
/// the test process exits and thereby closes the shell's input.
async fn start() -> (Gateway, Child) {
    let builder = Gateway::builder().config("[limits]\ntenants = 10000");
    let gateway = builder.env("TIDEGATE_ADMIN_PASSWORD", OPERATOR_PASSWORD).start().await;
    let cleaner = Command::new("sh")
        .args(["-c", r#"read -r _; kill -KILL "$1"; rm -rf "$2""#, "cleaner", &gateway.pid().to_string()])
        .arg(gateway.path(""))
        .process_group(0)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    (gateway, cleaner.unwrap())
}
