//! Retention policies in writes, queries and imports. `tidegate_influxql` tests the statements themselves.

use serde_json::{Value, json};

use super::import::import;
use super::{days_ago_ns, query, rows, start, write};
use crate::access::audit::summaries;
use crate::harness::{Gateway, PASSWORD, TestRequest};
use crate::storage::backup::{backup, restore};

fn write_to(gateway: &Gateway, target: &str) -> TestRequest {
    gateway.call("POST", &format!("/influx/{target}")).body("text/plain", "m f=1")
}

async fn policy_names(gateway: &Gateway, database: &str) -> Value {
    let policies = rows(gateway, &format!("SHOW RETENTION POLICIES ON {database}")).await;
    policies.as_array().unwrap().iter().map(|row| row[0].clone()).collect()
}

#[tokio::test]
async fn a_named_policy_is_used_by_clients_and_outlasts_a_restore() {
    let mut gateway = Gateway::builder().default_retention().start().await;
    let created = query(&gateway, "CREATE DATABASE db WITH DURATION 365d NAME \"2year\"").await.expect(200).json();
    let warning = created["results"][0]["messages"][0]["text"].as_str().unwrap();
    assert!(warning.contains("365d is not enforced") && warning.contains("730 days"), "{warning}");
    rows(&gateway, "ALTER RETENTION POLICY own ON tidegate DEFAULT").await;
    let foreign = gateway.tenant("plant1").await;
    query(&gateway, "CREATE DATABASE db").user(&foreign, PASSWORD).await.expect(200);
    write_to(&gateway, "write?db=db&rp=2year").await.expect(204);

    let file = gateway.path("backup.db");
    backup(&gateway, &file).await;
    restore(&mut gateway, &file).await;

    for target in ["write?db=db", "write?db=db&rp=2year", "api/v2/write?bucket=db/2year", "write?db=tidegate&rp=own"] {
        write_to(&gateway, target).await.expect(204);
    }
    for target in ["write?db=db&rp=autogen", "api/v2/write?bucket=db/week"] {
        write_to(&gateway, target).await.expect_error(400, "ALTER RETENTION POLICY");
    }
    write_to(&gateway, "write?db=db&rp=2year").user(&foreign, PASSWORD).await.expect_error(400, "policy not found");
    write_to(&gateway, "write?db=db&rp=autogen").user(&foreign, PASSWORD).await.expect(204);
    assert_eq!(rows(&gateway, "SELECT mean(f) FROM \"2year\".m").await, json!([[0, 1]]));
    let response = gateway.get("/influx/query?db=db&rp=2year&q=SELECT+f+FROM+m").await.expect(200).json();
    assert_eq!(response["results"][0]["series"][0]["values"][0][1], 1);
    assert_eq!(rows(&gateway, "SHOW RETENTION POLICIES").await, json!([["2year", "17520h0m0s", "168h0m0s", 1, true]]));
}

#[tokio::test]
async fn only_an_administrator_changes_the_names_of_stored_points() {
    let gateway = start(Gateway::builder()).await;
    gateway.add_user("edge", "collector", "ROLE_TIDEGATE_POINT_WRITE").await;
    gateway.add_user("edge", "reader", "ROLE_MEASUREMENT_READ").await;
    let send = async |user, text| query(&gateway, text).user(user, PASSWORD).await.text();
    let create = "CREATE RETENTION POLICY raw ON db DURATION 1w REPLICATION 1 DEFAULT";
    let alter = "ALTER RETENTION POLICY year ON db DEFAULT";

    for text in [create, alter, "DROP RETENTION POLICY raw ON db", "SHOW DATABASES; DROP RETENTION POLICY raw ON db"] {
        assert!(send("reader", text).await.contains("ROLE_TIDEGATE_POINT_WRITE"), "{text}");
    }
    assert!(!send("collector", create).await.contains("error"));
    write(&gateway, "m f=1").await.expect(204);
    assert!(!send("collector", create).await.contains("error"));
    assert!(send("collector", alter).await.contains("ROLE_MEASUREMENT_ADMIN"));
    rows(&gateway, alter).await;
    assert!(send("collector", "DROP RETENTION POLICY raw ON db").await.contains("ROLE_MEASUREMENT_ADMIN"));
    assert_eq!(policy_names(&gateway, "db").await, json!(["year", "raw"]));

    let mut entries = summaries(&gateway, "kind=database").await;
    entries.sort();
    assert_eq!(
        entries,
        ["admin http create database db", "admin http update database db", "collector http update database db"]
    );
}

#[tokio::test]
async fn an_import_keeps_the_policys_name_and_merges_only_on_request() {
    let gateway = Gateway::builder().default_retention().start().await;
    let section = |database, policy, value| {
        format!(
            "# CONTEXT-DATABASE:{database}\n# CONTEXT-RETENTION-POLICY:{policy}\nm f={value} {}\n",
            days_ago_ns(value)
        )
    };
    let raw = "CREATE DATABASE db WITH DURATION 365d NAME one_year\n".to_owned() + &section("db", "one_year", 1);
    import(&gateway, "- --dry-run", &raw, true, &["policy 'one_year'", "365d is not enforced", "tidegate retention"]);
    assert_eq!(rows(&gateway, "SHOW DATABASES").await, json!([["tidegate"]]));
    import(&gateway, "-", &raw, true, &["1 new values"]);
    import(&gateway, "-", &raw, true, &["1 already present"]);
    import(&gateway, "- --into db", &format!("m f=2 {}", days_ago_ns(2)), true, &["1 new values"]);
    for policy in ["one_year", "autogen"] {
        assert_eq!(rows(&gateway, &format!("SELECT sum(f) FROM {policy}.m")).await, json!([[0, 3]]));
    }

    let means = section("db", "means", 4);
    import(&gateway, "-", &means, false, &["nothing was imported", "--into 'db_means'"]);
    import(&gateway, "- --retention-policy means", &means, false, &["--into 'db'"]);
    import(&gateway, "-", &section("db", "autogen", 8), false, &["--into 'db_autogen'"]);
    import(&gateway, "- --retention-policy means --into db", &means, true, &["get the same points"]);
    assert_eq!(rows(&gateway, "SELECT sum(f) FROM means.m").await, json!([[0, 7]]));
    assert_eq!(policy_names(&gateway, "db").await, json!(["one_year", "means", "autogen"]));

    // A client of the policy that is left out must not get the points of the other one.
    let both = section("two", "autogen", 1) + &section("two", "week", 2);
    import(&gateway, "- --retention-policy week", &both, true, &["1 new values"]);
    assert_eq!(policy_names(&gateway, "two").await, json!(["week"]));
}
