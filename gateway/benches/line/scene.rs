//! The setup that precedes a measurement: devices, a subscription and a consumer token.

use std::net::SocketAddr;

use anyhow::{Context, Result};
use serde_json::json;

use crate::http::Client;

/// The path for creating subscriptions.
pub(crate) const SUBSCRIPTIONS: &str = "/notification2/subscriptions";
/// The name of a scenario's only subscription.
pub(crate) const SUBSCRIPTION: &str = "line";

/// The devices of a run, and the token of its only consumer.
pub(crate) struct Scene {
    pub(crate) devices: Vec<String>,
    pub(crate) token: String,
}

impl Scene {
    /// Creates the devices and the subscription. Without a type filter, all measurements match.
    pub(crate) fn set_up(http: SocketAddr, devices: usize, type_filter: Option<&str>) -> Result<Self> {
        let mut client = Client::connect(http)?;
        let devices = (0..devices).map(|number| device(&mut client, number)).collect::<Result<_>>()?;
        let mut filter = json!({"apis": ["measurements"]});
        if let Some(type_filter) = type_filter {
            filter["typeFilter"] = type_filter.into();
        }
        client.create(
            SUBSCRIPTIONS,
            &json!({"context": "tenant", "subscription": SUBSCRIPTION, "subscriptionFilter": filter}),
        )?;
        let token = token(&mut client, SUBSCRIPTION, "bench")?;
        Ok(Self { devices, token })
    }
}

/// Creates a token for a consumer.
pub(crate) fn token(client: &mut Client, subscription: &str, subscriber: &str) -> Result<String> {
    let asked = json!({"subscription": subscription, "subscriber": subscriber});
    let token = client.create("/notification2/token", &asked)?;
    Ok(token["token"].as_str().context("no token")?.to_owned())
}

/// Creates a device and returns its id.
pub(crate) fn device(client: &mut Client, number: usize) -> Result<String> {
    let created =
        client.create("/inventory/managedObjects", &json!({"name": format!("Device {number}"), "c8y_IsDevice": {}}))?;
    Ok(created["id"].as_str().context("a managed object without an id")?.to_owned())
}
