//! How `tidegate user` and `tidegate tenant` print accounts, which is the same for a running and a stopped gateway.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tidegate_server::access::{Roles, UserRow};

use super::terminal::{labelled_lines, print, text};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct UserSummary {
    user_name: String,
    pub(super) roles: Vec<String>,
    mqtt_only: bool,
}

impl UserSummary {
    pub(super) fn from_response(user: &Value) -> Self {
        let references = user["roles"]["references"].as_array().into_iter().flatten();
        Self {
            user_name: text(&user["userName"]).to_owned(),
            roles: references.filter_map(|reference| reference["role"]["id"].as_str()).map(str::to_owned).collect(),
            mqtt_only: user["mqttOnly"] == true,
        }
    }

    pub(super) fn from_row(row: &UserRow) -> Self {
        Self { user_name: row.name.clone(), roles: role_names(row.roles), mqtt_only: row.is_mqtt_only }
    }

    pub(super) fn print(self, json: bool) -> anyhow::Result<()> {
        if json {
            return print(&[json!(self)]);
        }
        let login = if self.mqtt_only { "MQTT only" } else { "HTTP and MQTT" };
        print(&labelled_lines([
            ("name", self.user_name),
            ("login", login.to_owned()),
            ("roles", format_roles(&self.roles)),
        ]))
    }
}

pub(super) fn print_users(users: &[UserSummary], json: bool) -> anyhow::Result<()> {
    if json {
        return print(&[json!({"users": users})]);
    }
    let line = |user: &UserSummary| {
        let rights = if user.mqtt_only { "(MQTT only)".to_owned() } else { user.roles.join(",") };
        format!("{}\t{rights}", user.user_name)
    };
    print(&users.iter().map(line).collect::<Vec<_>>())
}

pub(super) fn role_names(roles: Roles) -> Vec<String> {
    roles.iter().map(|role| role.as_str().to_owned()).collect()
}

pub(super) fn format_roles(roles: &[String]) -> String {
    if roles.is_empty() { "none".to_owned() } else { roles.join(",") }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct TenantSummary {
    pub(super) id: String,
    pub(super) creation_time: String,
}

impl TenantSummary {
    pub(super) fn print(self, json: bool) -> anyhow::Result<()> {
        if json {
            return print(&[json!(self)]);
        }
        print(&labelled_lines([("name", self.id), ("created", self.creation_time)]))
    }
}

pub(super) fn print_tenants(tenants: &[TenantSummary], json: bool) -> anyhow::Result<()> {
    if json {
        return print(&[json!({"tenants": tenants})]);
    }
    print(&tenants.iter().map(|tenant| &tenant.id).collect::<Vec<_>>())
}
