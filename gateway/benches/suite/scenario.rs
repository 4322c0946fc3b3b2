//! The setup that precedes a measurement: devices, a subscription and a consumer token.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::http_client::HttpClient;

/// The path for creating subscriptions.
pub(crate) const SUBSCRIPTIONS: &str = "/notification2/subscriptions";
/// The path for a subscription with one of Tidegate's own queues.
pub(crate) const OWN_SUBSCRIPTIONS: &str = "/tidegate/v1/subscriptions";
/// The name of a scenario's only subscription.
pub(crate) const SUBSCRIPTION: &str = "bench";

/// The devices of a run, and the token of its only consumer.
pub(crate) struct Scenario {
    pub(crate) devices: Vec<String>,
    pub(crate) token: String,
}

impl Scenario {
    /// Creates the devices and the subscription. Without a type filter, all measurements match.
    pub(crate) fn set_up(http: SocketAddr, devices: usize, type_filter: Option<&str>) -> Result<Self> {
        Self::set_up_at(SUBSCRIPTIONS, http, devices, type_filter)
    }

    /// Like [`Scenario::set_up`], with the path that creates the subscription.
    pub(crate) fn set_up_at(path: &str, http: SocketAddr, devices: usize, type_filter: Option<&str>) -> Result<Self> {
        let mut client = HttpClient::connect(http)?;
        let devices = (0..devices).map(|number| create_device(&mut client, number)).collect::<Result<_>>()?;
        let mut filter = json!({"apis": ["measurements"]});
        if let Some(type_filter) = type_filter {
            filter["typeFilter"] = type_filter.into();
        }
        client
            .create(path, &json!({"context": "tenant", "subscription": SUBSCRIPTION, "subscriptionFilter": filter}))?;
        let token = create_token(&mut client, SUBSCRIPTION, "bench")?;
        Ok(Self { devices, token })
    }
}

/// Creates a subscription to all measurements. `plugins` is its field `tidegate`.
pub(crate) fn subscribe_with_plugins(client: &mut HttpClient, name: &str, plugins: &Value) -> Result<Value> {
    let filter = json!({"apis": ["measurements"]});
    let request = json!({"context": "tenant", "subscription": name, "subscriptionFilter": filter, "tidegate": plugins});
    client.create(SUBSCRIPTIONS, &request)
}

/// Creates a token for a consumer.
pub(crate) fn create_token(client: &mut HttpClient, subscription: &str, subscriber: &str) -> Result<String> {
    let request = json!({"subscription": subscription, "subscriber": subscriber});
    let token = client.create("/notification2/token", &request)?;
    Ok(token["token"].as_str().context("no token")?.to_owned())
}

/// Creates a device and returns its id.
pub(crate) fn create_device(client: &mut HttpClient, number: usize) -> Result<String> {
    let created =
        client.create("/inventory/managedObjects", &json!({"name": format!("Device {number}"), "c8y_IsDevice": {}}))?;
    Ok(created["id"].as_str().context("a managed object without an id")?.to_owned())
}
