//! Decides which value each series of a file is imported into.
//!
//! A header `DEVICE/VALUE` or `--map` names a target. Without any, a series goes into the existing value whose device
//! and name its own names spell, or else into a proposed new one.

use std::collections::BTreeMap;

use anyhow::{Context as _, anyhow, bail};
use hyper::StatusCode;
use tidegate_api::devices::{DEVICES_PATH, Device};
use tidegate_api::history_query::{HISTORY_PATH, HistoryResponse, ValueKind};
use tidegate_api::import::readings::check_value_name;
use tidegate_core::devices::address::split_value_address;
use tidegate_csv::{CsvFile, Series, match_key};
use tidegate_rules::spec::ValueRef;

use crate::cli::client;
use crate::cli::client::{GatewayClient, decode, decode_all};

/// What becomes of a series.
pub(crate) enum Target {
    Existing {
        value: ValueRef,
        unit: String,
    },
    /// Only `--create` imports it. If the user has named it, `refusal` is the gateway's answer.
    Missing {
        value: ValueRef,
        refusal: Option<String>,
    },
    /// The series or its value is on/off or a text.
    NoNumber,
    /// Nothing names a device, or the user has chosen other series.
    Unmapped,
    /// The user has left it out.
    Excluded,
}

impl Target {
    /// Explains that a value which the user has named does not exist.
    pub(super) fn refusal(&self) -> Option<String> {
        let Self::Missing { value, refusal: Some(reason) } = self else { return None };
        Some(format!("{value} does not exist; add --create, or correct the name. {reason}"))
    }
}

/// Returns a target for each series. With `takes_all`, named targets do not keep the other series from being imported.
pub(super) async fn find(
    client: &GatewayClient,
    file: &CsvFile<'_>,
    device: Option<&str>,
    takes_all: bool,
) -> anyhow::Result<Vec<Target>> {
    let mapped = file.mapped().map_err(anyhow::Error::msg)?;
    let mut names = Vec::new();
    for (index, series) in file.series().iter().enumerate() {
        names.push(match mapped.get(&index) {
            Some(&"") => Vec::new(),
            Some(address) => {
                vec![parse_address(address).with_context(|| format!("--map: '{address}' is not DEVICE/VALUE"))?]
            }
            None => addresses_in_header(series),
        });
    }
    // A mapped series replaces those whose header has the same target.
    let mapped_values = Vec::from_iter(mapped.keys().filter_map(|index| names[*index].first().cloned()));
    let proposes = takes_all || names.iter().all(Vec::is_empty);
    let known = if proposes { KnownValues::load(client).await? } else { KnownValues::default() };
    let mut targets = Vec::new();
    for (index, (series, names)) in file.series().iter().zip(names).enumerate() {
        let is_mapped = mapped.contains_key(&index);
        let number_count = series.number_count();
        let target = if is_mapped && names.is_empty() {
            Target::Excluded
        } else if number_count == 0 && series.value_count() > 0 && (proposes || !names.is_empty()) {
            Target::NoNumber
        } else if !names.is_empty() && (is_mapped || !mapped_values.contains(&names[0])) {
            look_up_first(client, names).await?
        } else if proposes && names.is_empty() && number_count > 0 {
            propose(client, &known, series, device).await?
        } else {
            Target::Unmapped
        };
        targets.push(target);
    }
    Ok(targets)
}

pub(crate) fn parse_address(text: &str) -> Option<ValueRef> {
    let (device, value) = split_value_address(text)?;
    (!device.is_empty() && !value.is_empty()).then(|| ValueRef::new(device, &value))
}

/// What looks like a unit in `meter/power (kW)` may be part of the value's name, so both readings are returned.
fn addresses_in_header(series: &Series) -> Vec<ValueRef> {
    let [header, without_unit] = series.headers();
    let Some(shorter) = parse_address(without_unit) else { return Vec::new() };
    let longer = parse_address(header).filter(|longer| longer.device == shorter.device && *longer != shorter);
    longer.into_iter().chain([shorter]).collect()
}

/// Returns the first of the values that exists, or else the last one as missing.
async fn look_up_first(client: &GatewayClient, values: Vec<ValueRef>) -> anyhow::Result<Target> {
    let mut target = Target::Unmapped;
    for value in values {
        target = look_up(client, value).await?;
        if !matches!(target, Target::Missing { .. }) {
            break;
        }
    }
    Ok(target)
}

pub(crate) async fn look_up(client: &GatewayClient, value: ValueRef) -> anyhow::Result<Target> {
    // Only the kind and the unit are needed. The search for the unit of a value that has ended can take long.
    let parameters = [("device", &*value.device), ("value", &*value.value), ("from", "now"), ("limit", "1")];
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    let result = client.get_unlimited(&format!("{HISTORY_PATH}?{query}")).await;
    let error = result.as_ref().err().and_then(anyhow::Error::downcast_ref);
    if let Some(client::Error::Refused { status: StatusCode::NOT_FOUND, message, .. }) = error {
        return Ok(Target::Missing { value, refusal: Some(message.clone()) });
    }
    let history = result.with_context(|| format!("nothing was imported; check {value}"))?;
    let HistoryResponse { header, .. } = decode(&history)?;
    let number = header.values.into_iter().find(|description| description.kind == ValueKind::Number);
    Ok(number.map_or(Target::NoNumber, |description| Target::Existing { value, unit: description.unit }))
}

async fn propose(
    client: &GatewayClient,
    known: &KnownValues,
    series: &Series,
    device: Option<&str>,
) -> anyhow::Result<Target> {
    let proposal = ValueRef::proposed_for(series, device);
    let mut keys = if device.is_some() { Vec::new() } else { series.match_keys() };
    keys.extend(proposal.iter().map(|value| match_key(&value.device, &value.value)));
    let mut matches = Vec::from_iter(keys.iter().filter_map(|key| known.0.get(key)).flatten());
    matches.sort();
    matches.dedup();
    let value = match (&matches[..], proposal) {
        ([first, second, ..], _) => {
            bail!(
                "nothing was imported, because '{0}' can be {first} or {second}; add --map '{0}={first}'",
                series.name
            )
        }
        ([only], _) => (*only).clone(),
        ([], Some(proposal)) => proposal,
        ([], None) => return Ok(Target::Unmapped),
    };
    Ok(match look_up(client, value).await? {
        Target::Missing { value, .. } => Target::Missing { value, refusal: None },
        target => target,
    })
}

/// Checks the values that `--create` would add, before anything is imported.
pub(super) fn check_new(file: &CsvFile<'_>, targets: &[Target]) -> anyhow::Result<()> {
    let mut proposed = BTreeMap::new();
    for (series, target) in file.series().iter().zip(targets) {
        let Target::Missing { value, refusal } = target else { continue };
        let name = &series.name;
        check_value_name(&value.value)
            .map_err(|reason| anyhow!("nothing was imported: {reason}, with --map '{name}=DEVICE/VALUE'"))?;
        if refusal.is_none()
            && let Some(other) = proposed.insert(match_key(&value.device, &value.value), value)
            && other != value
        {
            bail!(
                "nothing was imported, because {other} and {value} may be one value; correct the spelling in the file, \
                 or add --all and --map '{name}=DEVICE/VALUE'"
            );
        }
    }
    Ok(())
}

/// The gateway's values by their [`match_key`], with the address or the name of their device.
#[derive(Default)]
struct KnownValues(BTreeMap<String, Vec<ValueRef>>);

impl KnownValues {
    async fn load(client: &GatewayClient) -> anyhow::Result<Self> {
        let mut known = Self::default();
        for device in decode_all::<Device>(&client.get_all_pages(DEVICES_PATH, "devices").await?)? {
            for name in device.values.iter().flat_map(BTreeMap::keys) {
                for device_name in [&device.id].into_iter().chain(&device.name) {
                    known.0.entry(match_key(device_name, name)).or_default().push(ValueRef::new(&device.id, name));
                }
            }
        }
        Ok(known)
    }
}
