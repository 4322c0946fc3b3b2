//! `tidegate subscription create` and `update`.

use std::collections::BTreeMap;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use hyper::Method;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use tidegate_core::api::Api;
use tidegate_core::subscriptions::subscription::{check_extended_name, includes_states_by_default};

use crate::cli::client::GatewayClient;
use crate::cli::item::{ItemKind, SaveMode};
use crate::cli::plugin::arguments::subscription_path;
use crate::cli::plugin::ended_state::{ActivePlugins, EndedState};
use crate::cli::selection::{Selection, SelectionOptions, explain_discard_state};
use crate::cli::terminal::{eprint, text};

pub(super) const SUBSCRIPTIONS: ItemKind = ItemKind { noun: "subscription", path: "/notification2/subscriptions" };
/// The fields that `--reset` accepts. They are named as those of an output.
const FIELDS: [&str; 7] = ["apis", "includeStates", "typeFilter", "device", "filters", "transforms", "onFault"];

#[derive(Args, Debug)]
pub(super) struct CreateArgs {
    /// The subscription's name, of letters, digits, hyphens and underscores, such as hot-readings
    name: String,
    /// Keep messages only in memory, and only for connected consumers
    #[arg(long)]
    non_persistent: bool,
    #[command(flatten)]
    selection: SelectionOptions,
}

#[derive(Args, Debug)]
pub(super) struct UpdateArgs {
    /// The subscription's name or id
    #[arg(value_name = "SUBSCRIPTION", value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// Give these fields their default again
    #[arg(long, value_name = "FIELDS", value_delimiter = ',', value_parser = FIELDS)]
    reset: Vec<String>,
    /// Allow removing a plugin that has state, such as open windows
    #[arg(long)]
    discard_state: bool,
    #[command(flatten)]
    selection: SelectionOptions,
}

/// The body of a request. The fields of `tidegate` stay text, so that the numbers in a plugin's settings keep their
/// digits.
#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Definition {
    #[serde(skip_serializing)]
    id: String,
    subscription: String,
    context: String,
    non_persistent: bool,
    subscription_filter: ApiFilter,
    fragments_to_copy: Option<Vec<String>>,
    tidegate: BTreeMap<String, Box<RawValue>>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ApiFilter {
    apis: Vec<String>,
    type_filter: Option<String>,
}

impl Definition {
    fn reset(&mut self, field: &str) {
        let extension_fields: &[&str] = match field {
            "apis" => {
                self.subscription_filter.apis = vec![Api::Measurements.as_str().to_owned()];
                &["inventoryUpdates"]
            }
            "typeFilter" => {
                self.subscription_filter.type_filter = None;
                &[]
            }
            "device" => &["onlyDevice", "onlyDeviceIdType"],
            _ => &[field],
        };
        self.tidegate.retain(|name, _| !extension_fields.contains(&name.as_str()));
    }

    fn apply(&mut self, selection: &Selection) -> anyhow::Result<()> {
        let Selection { apis, include_states, type_filter, device, device_id_type, filters, transforms, on_fault } =
            selection;
        if !apis.is_empty() {
            self.reset("apis");
            self.subscription_filter.apis.clone_from(apis);
            // As for an output, `managedobjects` means new, changed and deleted devices.
            let has_devices = self.context == "tenant" && apis.iter().any(|api| api == Api::ManagedObjects.as_str());
            self.set("inventoryUpdates", has_devices.then_some(true))?;
        }
        if type_filter.is_some() {
            self.subscription_filter.type_filter.clone_from(type_filter);
        }
        self.set("includeStates", *include_states)?;
        self.set("onlyDevice", device.as_ref())?;
        self.set("onlyDeviceIdType", device_id_type.as_ref())?;
        self.set("filters", Some(filters).filter(|filters| !filters.is_empty()))?;
        self.set("transforms", Some(transforms).filter(|transforms| !transforms.is_empty()))?;
        self.set("onFault", on_fault.as_ref())
    }

    /// Sets a field of `tidegate`, unless `value` is `None`.
    fn set(&mut self, field: &str, value: Option<impl Serialize>) -> anyhow::Result<()> {
        if let Some(value) = value {
            self.tidegate.insert(field.to_owned(), to_raw_value(&value)?);
        }
        Ok(())
    }

    /// The request has no timeout, because the gateway may have to compile a plugin first.
    async fn save(
        mut self,
        client: &GatewayClient,
        method: Method,
        path: &str,
        selection: &Selection,
    ) -> anyhow::Result<Value> {
        self.apply(selection)?;
        let saved = client.send_unlimited(method, path, serde_json::to_vec(&self)?.into()).await?;
        selection.warn_of_unknown_device(client).await;
        Ok(saved)
    }
}

pub(super) async fn create(client: &GatewayClient, args: &CreateArgs, json: bool) -> anyhow::Result<()> {
    let CreateArgs { name, non_persistent, selection } = args;
    // Both are checked before a file is uploaded.
    check_extended_name("the subscription's name", name)?;
    let existing =
        client.get_all_pages(&format!("{}?subscription={name}", SUBSCRIPTIONS.path), "subscriptions").await?;
    let exists = existing.iter().any(|other| other["context"] == "tenant" && other["nonPersistent"] == *non_persistent);
    SUBSCRIPTIONS.check(SaveMode::Create, name, exists)?;
    let mut definition = Definition {
        subscription: name.clone(),
        context: "tenant".to_owned(),
        non_persistent: *non_persistent,
        ..Definition::default()
    };
    definition.reset("apis");
    let selection = selection.upload_files(client).await?;
    let created = definition.save(client, Method::POST, "/tidegate/v1/subscriptions", &selection).await?;
    SUBSCRIPTIONS.print_change("created", name, &created, json)?;
    if !json && !non_persistent {
        eprint(&format!("to receive its messages, try `tidegate listen --subscription {name} --subscriber me`"));
    }
    Ok(())
}

pub(super) async fn update(client: &GatewayClient, args: &UpdateArgs, json: bool) -> anyhow::Result<()> {
    let UpdateArgs { name, reset, discard_state, selection } = args;
    let mut definition: Definition = client.call(Method::GET, &subscription_path(name)).await?;
    let active: ActivePlugins = serde_json::from_str(&serde_json::to_string(&definition.tidegate)?)?;
    let selection = selection.upload_files(client).await?;
    let ended_state = EndedState::of_update(client, &definition.id, &active, &selection).await?;
    for field in reset {
        definition.reset(field);
    }
    // The gateway would keep the current value of an absent field.
    if reset.iter().any(|field| field == "includeStates") {
        let ApiFilter { apis, type_filter } = &definition.subscription_filter;
        let default = definition.context == "tenant" && includes_states_by_default(apis, type_filter.as_deref());
        definition.set("includeStates", Some(default))?;
    }
    let path = format!("{}?discardState={discard_state}", subscription_path(&definition.id));
    let updated = definition.save(client, Method::PUT, &path, &selection).await.map_err(explain_discard_state)?;
    ended_state.print();
    SUBSCRIPTIONS.print_change("updated", text(&updated["subscription"]), &updated, json)
}
