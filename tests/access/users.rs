//! User management: validation, and changes that take effect immediately.

use serde_json::{Value, json};

use crate::harness::{Gateway, PASSWORD, USER};

const USERS: &str = "/user/edge/users";

fn role_ids(user: &Value) -> Vec<&str> {
    user["roles"]["references"].as_array().unwrap().iter().map(|role| role["role"]["id"].as_str().unwrap()).collect()
}

fn names(list: &Value) -> Vec<&str> {
    list["users"].as_array().unwrap().iter().map(|user| user["userName"].as_str().unwrap()).collect()
}

// Cumulocity OpenAPI, "Users": 201 with the location, 200, 204, 404, 409, 422.
#[tokio::test]
async fn user_is_created_read_updated_and_deleted() {
    let gateway = Gateway::start().await;
    let ann = json!({
        "userName": "ann@plant", "password": "correct horse", "email": "ann@plant.example", "firstName": "Ann",
        "enabled": true, "roles": ["ROLE_INVENTORY_READ"], "sendPasswordResetEmail": false,
    });
    let media = "application/vnd.com.nsn.cumulocity.user+json";
    let response = gateway.post(USERS, &ann).header("Accept", media).await.expect(201);
    let link = format!("http://{}/user/edge/users/ann%40plant", gateway.addr);
    assert_eq!(response.header("location"), Some(link.as_str()));
    let created = response.json();
    assert_eq!(
        (&created["self"], &created["id"], &created["email"]),
        (&json!(link), &json!("ann@plant"), &json!("ann@plant.example"))
    );
    assert_eq!(role_ids(&created), ["ROLE_INVENTORY_READ"]);
    assert!(!created.to_string().contains("horse") && !created.to_string().contains("argon2"), "{created}");

    let path = "/user/edge/users/ann%40plant";
    assert_eq!(gateway.get(path).await.expect(200).json(), created);
    assert_eq!(gateway.get("/user/edge/userByName/ann%40plant").await.expect(200).json(), created);
    gateway
        .get("/inventory/managedObjects/1")
        .user("edge/ann@plant", "correct horse")
        .await
        .expect_error(404, "Finding device data");

    // A response body can be modified and sent back.
    let mut changed = created.clone();
    changed["lastName"] = json!("Bee");
    changed["firstName"] = json!("");
    let changed = gateway.put(path, &changed).await.expect(200).json();
    assert_eq!((&changed["lastName"], &changed["firstName"]), (&json!("Bee"), &Value::Null));
    assert_eq!(role_ids(&changed), ["ROLE_INVENTORY_READ"]);

    gateway.delete(path).await.expect(204);
    for call in [gateway.get(path), gateway.delete(path), gateway.put(path, &json!({"phone": "2"}))] {
        call.await.expect_error(404, "no such user");
    }
    gateway.get("/notification2").user("edge/ann@plant", "correct horse").await.expect_error(401, "Bad credentials");
}

#[tokio::test]
async fn changes_apply_immediately_and_survive_a_restart() {
    let mut gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_INVENTORY_READ").await;
    let get_as_ann = |password: &'static str| gateway.get("/inventory/managedObjects/1").user("edge/ann", password);
    get_as_ann(PASSWORD).await.expect_error(404, "Finding device data");
    get_as_ann("another horse").await.expect_error(401, "Bad credentials");

    gateway.put("/user/edge/users/ann", &json!({"roles": []})).await.expect(200);
    get_as_ann(PASSWORD).await.expect_error(403, "ROLE_INVENTORY_READ");
    gateway.put("/user/edge/users/ann", &json!({"roles": ["ROLE_INVENTORY_READ"]})).await.expect(200);
    get_as_ann(PASSWORD).await.expect_error(404, "Finding device data");
    gateway.put("/user/edge/users/ann", &json!({"password": "another horse"})).await.expect(200);
    get_as_ann(PASSWORD).await.expect_error(401, "Bad credentials");
    get_as_ann("another horse").await.expect_error(404, "Finding device data");

    // Every user may change their own password and profile, and nothing else.
    let update_self = |body: Value| gateway.put("/user/currentUser", &body).user("edge/ann", "another horse");
    update_self(json!({"roles": ["ROLE_INVENTORY_ADMIN"]})).await.expect_error(422, "roles");
    update_self(json!({"userName": "bob"})).await.expect_error(422, "userName");
    update_self(json!({"password": "a third horse"})).await.expect_error(422, "use PUT /user/currentUser/password");
    let changed = update_self(json!({"email": "a@b"})).await.expect(200).json();
    assert_eq!(changed["email"], "a@b");
    gateway.put("/user/edge/users/ann", &json!({"password": "a third horse"})).await.expect(200);
    let change = async |current: &str, new: &str| {
        let body = json!({"currentUserPassword": current, "newPassword": new});
        gateway.put("/user/currentUser/password", &body).user("edge/ann", "a third horse").await
    };
    change("another horse", "a fourth horse").await.expect_error(422, "currentUserPassword");
    change("a third horse", "horse").await.expect_error(422, "at least 8 characters");
    change("a third horse", "a fourth horse").await.expect(204);
    get_as_ann("a third horse").await.expect_error(401, "Bad credentials");
    get_as_ann("a fourth horse").await.expect_error(404, "Finding device data");
    let change = async |current: &str| {
        let body = json!({"currentUserPassword": current, "newPassword": "a fifth horse"});
        gateway.put("/user/edge/users/ann/password", &body).await
    };
    change("a fourth horse").await.expect_error(422, "currentUserPassword");
    change(PASSWORD).await.expect(204);
    get_as_ann("a fifth horse").await.expect_error(404, "Finding device data");

    gateway.restart().await;
    let get_as_ann = |password: &'static str| gateway.get("/user/currentUser").user("edge/ann", password);
    assert_eq!(get_as_ann("a fifth horse").await.expect(200).json()["email"], "a@b");
    get_as_ann(PASSWORD).await.expect_error(401, "Bad credentials");
}

#[tokio::test]
async fn validation_errors_name_the_field() {
    let gateway = Gateway::start().await;
    let good = json!({"userName": "ann", "password": "correct horse"});
    for (field, value, error) in [
        ("userName", json!(null), "Following mandatory fields should be included: userName"),
        ("password", json!(null), "Following mandatory fields should be included: password"),
        ("userName", json!("a/b"), "userName"),
        ("userName", json!("x".repeat(256)), "userName"),
        ("userName", json!(".."), "userName"),
        ("password", json!("1234567"), "at least 8 characters"),
        ("password", json!("x".repeat(257)), "at most 256 bytes"),
        ("roles", json!(["ROLE_KING"]), "ROLE_KING"),
        ("roles", json!("ROLE_ALARM_READ"), "roles"),
        ("enabled", json!(false), "enabled"),
        ("sendPasswordResetEmail", json!(true), "sendPasswordResetEmail"),
        ("pasword", json!("x"), "pasword: is not a known field"),
        ("email", json!(5), "email"),
    ] {
        let mut body = good.clone();
        body[field] = value;
        gateway.post(USERS, &body).await.expect_error(422, error);
    }
    gateway.post(USERS, &good).await.expect(201);
    gateway.post(USERS, &good).await.expect_error(409, "already exists");
    gateway.put("/user/edge/users/ann", &json!({"userName": "bob"})).await.expect_error(422, "userName");
    gateway.call("POST", USERS).body("application/json", "{").await.expect_error(400, "EOF while parsing");
    gateway.call("PATCH", USERS).await.expect_error(405, "GET, POST");
    // Bad UTF-8 in a path.
    gateway.get("/user/edge/users/%ff").await.expect_error(400, "path");
}

#[tokio::test]
async fn list_is_paged_and_users_are_limited() {
    let gateway = Gateway::with_config("[limits]\nusers_per_tenant = 4\n").await;
    for name in ["cat", "ann", "bob"] {
        gateway.add_user("edge", name, "").await;
    }
    gateway
        .post(USERS, &json!({"userName": "dan", "password": PASSWORD}))
        .await
        .expect_error(422, "at most 4 users in a tenant (limits.users_per_tenant)");
    let first = gateway.get(&format!("{USERS}?pageSize=3&withTotalPages=true")).await.expect(200).json();
    assert_eq!(names(&first), ["admin", "ann", "bob"]);
    assert_eq!(first["statistics"], json!({"currentPage": 1, "pageSize": 3, "totalPages": 2}));
    let next = first["next"].as_str().unwrap().strip_prefix(&format!("http://{}", gateway.addr)).unwrap();
    let second = gateway.get(next).await.expect(200).json();
    assert_eq!((names(&second), &second["next"]), (vec!["cat"], &Value::Null));
    assert_eq!(names(&gateway.get(&format!("{USERS}?currentPage=9")).await.expect(200).json()), [""; 0]);
    gateway.get(&format!("{USERS}?pageSize=x")).await.expect_error(422, "pageSize");
    let by_prefix = gateway.get(&format!("{USERS}?username=A&withTotalElements=true")).await.expect(200).json();
    assert_eq!((names(&by_prefix), &by_prefix["statistics"]["totalElements"]), (vec!["admin", "ann"], &json!(2)));
    assert_eq!(names(&gateway.get(&format!("{USERS}?username=nn")).await.expect(200).json()), [""; 0]);
    // The limit is per tenant.
    gateway.add_user("plant1", "dan", "").await;
}

#[tokio::test]
async fn last_administrator_cannot_be_removed() {
    let gateway = Gateway::start().await;
    let admin = "/user/edge/users/admin";
    gateway.delete(admin).await.expect_error(422, "ROLE_USER_MANAGEMENT_ADMIN");
    gateway.put(admin, &json!({"roles": ["ROLE_ALARM_READ"]})).await.expect_error(422, "ROLE_USER_MANAGEMENT_ADMIN");
    gateway.get(USERS).await.expect(200);
    gateway.put(admin, &json!({"email": "still@there"})).await.expect(200);
    gateway.add_user("edge", "ann", "ROLE_USER_MANAGEMENT_ADMIN").await;
    gateway.delete(admin).await.expect(204);
    gateway.get(USERS).await.expect_error(401, "Bad credentials");
    gateway
        .delete("/user/edge/users/ann")
        .user("edge/ann", PASSWORD)
        .await
        .expect_error(422, "ROLE_USER_MANAGEMENT_ADMIN");
}

// Two concurrent deletions must not each assume that the other administrator remains.
#[tokio::test]
async fn two_administrators_cannot_remove_each_other_concurrently() {
    let gateway = Gateway::start().await;
    gateway.add_user("edge", "ann", "ROLE_USER_MANAGEMENT_ADMIN").await;
    let (one, other) = futures_util::join!(
        gateway.delete("/user/edge/users/ann").into_future(),
        gateway.delete("/user/edge/users/admin").user("edge/ann", PASSWORD).into_future(),
    );
    let mut statuses = [one.status, other.status];
    statuses.sort_unstable();
    assert!(matches!(statuses, [204, 401 | 422]), "{statuses:?}");
}

#[tokio::test]
async fn users_of_other_tenants_are_inaccessible() {
    let gateway = Gateway::start().await;
    let tenant_admin = gateway.tenant("plant1").await;
    gateway.get("/user/plant1/users").await.expect_error(403, "Only administrators of a tenant");
    gateway.get(USERS).user(&tenant_admin, PASSWORD).await.expect_error(403, "Only administrators of a tenant");
    gateway
        .post(USERS, &json!({"userName": "x", "password": PASSWORD}))
        .user(&tenant_admin, PASSWORD)
        .await
        .expect_error(403, "Only administrators of a tenant");
    gateway
        .delete("/user/edge/users/admin")
        .user(&tenant_admin, PASSWORD)
        .await
        .expect_error(403, "Only administrators of a tenant");
    gateway.get("/user/elsewhere/users").await.expect_error(403, "Only administrators of a tenant");
    // Gateway-wide roles exist only in the gateway's own tenant.
    for role in ["ROLE_TENANT_MANAGEMENT_ADMIN", "ROLE_TIDEGATE_OPERATOR", "ROLE_TIDEGATE_STREAM_ADMIN"] {
        let boss = json!({"userName": "boss", "password": PASSWORD, "roles": [role]});
        gateway.post("/user/plant1/users", &boss).user(&tenant_admin, PASSWORD).await.expect_error(422, role);
        let roles = gateway.get("/user/roles").user(&tenant_admin, PASSWORD).await.expect(200).text();
        assert!(!roles.contains(role), "{roles}");
    }
    gateway.get("/metrics").user(&tenant_admin, PASSWORD).await.expect_error(403, "ROLE_TIDEGATE_METRICS_READ");
}

/// Runs `tidegate user`. Returns whether it succeeded, and its standard output and error.
async fn run_user_command(
    gateway: &Gateway,
    arguments: &[&str],
    env: &[(&str, &str)],
    name: &str,
) -> (bool, String, String) {
    gateway.command(&[&["user"], arguments].concat(), env, name).await
}

// The command works on the data directory or over REST, and reports a directory that a running gateway has locked.
#[tokio::test]
async fn user_command_works_offline_and_over_rest() {
    let mut gateway = Gateway::start().await;
    let url = format!("http://{}", gateway.addr);
    let rest_env = [("TIDEGATE_URL", url.as_str()), ("TIDEGATE_USER", USER), ("TIDEGATE_PASSWORD", PASSWORD)];
    let password_env = [("TIDEGATE_NEW_PASSWORD", "correct horse")];
    let data = gateway.data_dir().to_str().unwrap().to_owned();

    let (succeeded, _, stderr) = run_user_command(&gateway, &["--data", &data, "list"], &rest_env, "locked").await;
    assert!(!succeeded && stderr.contains("the gateway is running, use --url"), "{stderr}");
    let (succeeded, out, stderr) =
        run_user_command(&gateway, &["create", "ann", "--roles", "ROLE_ALARM_READ,ROLE_EVENT_READ"], &rest_env, "add")
            .await;
    assert!(succeeded, "{stderr}");
    let password = out.split_once(" is ").unwrap().1.split(' ').next().unwrap().to_owned();
    gateway.get("/user/currentUser").user("edge/ann", &password).await.expect(200);
    let (succeeded, out, stderr) =
        run_user_command(&gateway, &["password", "ann"], &[&rest_env[..], &password_env].concat(), "password").await;
    assert!(succeeded && out.is_empty(), "{out}{stderr}");
    gateway.get("/user/currentUser").user("edge/ann", "correct horse").await.expect(200);
    for (change, roles) in [
        (&["--add-roles", "ROLE_ALARM_READ,ROLE_EVENT_READ"][..], "ROLE_EVENT_READ,ROLE_ALARM_READ"),
        (&["--remove-roles", "ROLE_EVENT_READ", "--add-roles", "ROLE_ALARM_ADMIN"], "ROLE_ALARM_READ,ROLE_ALARM_ADMIN"),
        (&[], "ROLE_ALARM_READ,ROLE_ALARM_ADMIN"),
        (&["--roles", "ROLE_EVENT_READ"], "ROLE_EVENT_READ"),
        (&["--remove-roles", "all"], ""),
    ] {
        let (succeeded, _, stderr) =
            run_user_command(&gateway, &[&["update", "ann"], change].concat(), &rest_env, "roles").await;
        assert!(succeeded && stderr.contains("has no roles") == roles.is_empty(), "{stderr}");
        let ann = gateway.get("/user/edge/users/ann").await.expect(200).json();
        assert_eq!(role_ids(&ann).join(","), roles, "{change:?}");
    }
    let (succeeded, _, stderr) =
        run_user_command(&gateway, &["update", "ann", "--remove-roles", "ROLE_ALARM_READ"], &rest_env, "not_held")
            .await;
    assert!(
        !succeeded && stderr.contains("does not have the role \"ROLE_ALARM_READ\"; current roles: none"),
        "{stderr}"
    );
    let (succeeded, _, stderr) = run_user_command(&gateway, &["create", "ann"], &rest_env, "twice").await;
    assert!(!succeeded && stderr.contains("already exists"), "{stderr}");

    gateway.stop().await;
    let (succeeded, _, stderr) =
        run_user_command(&gateway, &["--data", &data, "create", "bob", "--roles", "all"], &password_env, "bob").await;
    assert!(succeeded, "{stderr}");
    let (succeeded, _, stderr) =
        run_user_command(&gateway, &["--data", &data, "create", "cat"], &[("TIDEGATE_NEW_PASSWORD", "short")], "cat")
            .await;
    assert!(!succeeded && stderr.contains("at least 8 characters"), "{stderr}");
    let (succeeded, _, stderr) =
        run_user_command(&gateway, &["--data", &data, "--tenant", "nowhere", "create", "cat"], &password_env, "tenant")
            .await;
    assert!(!succeeded && stderr.contains("no such tenant"), "{stderr}");
    let (succeeded, _, stderr) = run_user_command(&gateway, &["--data", &data, "delete", "ann"], &[], "remove").await;
    assert!(succeeded, "{stderr}");
    let (_, list, _) = run_user_command(&gateway, &["--data", &data, "list"], &[], "list").await;
    let lines: Vec<_> = list.lines().map(|line| line.split('\t').next().unwrap()).collect();
    assert_eq!(lines, ["admin", "bob"]);
    let (succeeded, _, stderr) = run_user_command(&gateway, &["--data", "nothing-here", "list"], &[], "nothing").await;
    assert!(
        !succeeded && stderr.contains("contains no database") && !gateway.path("nothing-here").exists(),
        "{stderr}"
    );

    gateway.start_process().await;
    gateway.get("/metrics").user("edge/bob", "correct horse").await.expect(200);
    gateway.get("/user/currentUser").user("edge/ann", "correct horse").await.expect_error(401, "Bad credentials");
    let (_, over_rest, _) = run_user_command(&gateway, &["list"], &rest_env, "list_rest").await;
    assert_eq!(over_rest, list);
}

#[tokio::test]
async fn lost_password_is_reset_offline() {
    let mut gateway = Gateway::start().await;
    gateway.stop().await;
    let data = gateway.data_dir().to_str().unwrap().to_owned();
    let (succeeded, out, stderr) =
        run_user_command(&gateway, &["--data", &data, "password", "admin"], &[], "lost").await;
    assert!(succeeded, "{stderr}");
    let password = out.split_once(" is ").unwrap().1.split(' ').next().unwrap();
    gateway.start_process().await;
    gateway.get("/metrics").user(USER, password).await.expect(200);
    gateway.get("/metrics").await.expect_error(401, "Bad credentials");
}
