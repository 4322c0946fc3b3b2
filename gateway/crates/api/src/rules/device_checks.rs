//! Compares the devices and values that rules name with those that the gateway knows.
//!
//! A site is usually applied before its devices have sent anything. So what may still appear is a warning, and only
//! what is known to be wrong is an error.

use std::collections::{HashMap, HashSet};

use tidegate_base::text::suggestion;
use tidegate_base::units::Conversion;
use tidegate_core::current_values::value_names;
use tidegate_core::devices::address::{all_addresses, ambiguous_address, candidates};
use tidegate_core::error::ApiError;
use tidegate_feature::Gateway;
use tidegate_input::command::{RequestUnit, convert_value};
use tidegate_plugin::{DeviceValue, Settable, SettableKind, TrialRunner, World};
use tidegate_rules::spec::{Name, Rule, ValueRef, Write};
use tidegate_server::access::{Principal, Role};

/// Looking for a similar name compares the names of all devices.
const MAX_DEVICE_SUGGESTIONS: usize = 20;
const MAX_DEVICE_NAMES: usize = 10_000;
const DEVICE_NAMES: &str = "SELECT DISTINCT value FROM external_id WHERE tenant = ? LIMIT ?";
const ID_BY_NAME: &str = "
    SELECT external_id.value FROM managed_object_key AS device CROSS JOIN external_id ON external_id.object = device.id
    WHERE device.tenant = ? AND device.name = ? COLLATE NOCASE LIMIT 1";

#[derive(Clone)]
pub(super) enum Finding {
    Error(String),
    Warning(String),
}

/// What the new decoders of a site file will be able to set.
#[derive(Default)]
pub struct PlannedCommands {
    settables: Vec<Settable>,
    /// Whether a decoder sends commands, but learns only from a device's messages what it can set.
    is_incomplete: bool,
    /// The inputs that get these decoders.
    inputs: HashSet<String>,
    has_discovery: bool,
}

impl PlannedCommands {
    /// Adds the commands that a planned plugin declares.
    pub fn add_plugin(&mut self, world: World, instance: &TrialRunner) {
        self.settables.extend_from_slice(instance.default_settables());
        self.is_incomplete |= learns_settables(world, instance.command_topics(), instance.default_settables());
    }

    /// Notes an input that is new, or gets another decoder.
    pub fn add_input(&mut self, name: &str, has_discovery: bool) {
        self.inputs.insert(name.to_owned());
        self.has_discovery |= has_discovery;
    }
}

fn takes_unit(settable: &Settable, unit: &str) -> bool {
    let SettableKind::Number { unit: own, .. } = &settable.kind else { return true };
    own.as_ref().is_some_and(|own| Conversion::between(own, unit) == Conversion::Identity)
}

fn learns_settables(world: World, command_topics: &[String], defaults: &[Settable]) -> bool {
    let sends_commands = world == World::Driver || !command_topics.is_empty();
    sends_commands && defaults.is_empty()
}

/// What the target of a `set` is, or can turn out to be.
pub(super) struct PossibleSettables {
    pub(super) settables: Vec<Settable>,
    /// False if a device can still declare or announce another one.
    pub(super) is_complete: bool,
}

impl PossibleSettables {
    /// The defaults of all inputs, as they will be after the planned changes.
    fn of_inputs(app: &Gateway, principal: &Principal, planned: &PlannedCommands) -> Self {
        let mut settables = planned.settables.clone();
        let mut is_incomplete = planned.is_incomplete || planned.has_discovery;
        let inputs = app.inputs.list(Some(&principal.tenant));
        for input in inputs.iter().filter(|input| !planned.inputs.contains(&*input.queue.name)) {
            let active = input.active();
            let defaults = active.decoder.default_settables();
            settables.extend_from_slice(defaults);
            is_incomplete |= active.spec.discovery.is_some();
            is_incomplete |= learns_settables(active.spec.world(), active.decoder.command_topics(), defaults);
        }
        Self { settables, is_complete: !is_incomplete }
    }

    pub(super) fn is_button(&self) -> bool {
        !self.settables.is_empty() && self.settables.iter().all(|settable| settable.kind == SettableKind::Button)
    }
}

pub(super) struct DeviceChecks<'a> {
    app: &'a Gateway,
    principal: &'a Principal,
    planned: &'a PlannedCommands,
    /// For `*`, and for devices that do not offer a value yet.
    defaults: PossibleSettables,
    /// Values that rules will store, so that it is no mistake to read them.
    stored_values: HashSet<ValueRef>,
    ids: HashMap<Name, Result<u64, Finding>>,
    /// Each with whether the value is a text.
    value_names: HashMap<u64, Vec<(String, bool)>>,
    /// Loaded when the first device is missing.
    device_names: Option<HashSet<String>>,
    missing_devices: usize,
}

impl<'a> DeviceChecks<'a> {
    pub(super) fn new(app: &'a Gateway, principal: &'a Principal, planned: &'a PlannedCommands) -> Self {
        Self {
            app,
            principal,
            planned,
            defaults: PossibleSettables::of_inputs(app, principal, planned),
            stored_values: HashSet::new(),
            ids: HashMap::new(),
            value_names: HashMap::new(),
            device_names: None,
            missing_devices: 0,
        }
    }

    pub(super) fn expect_stored_values<'r>(&mut self, rules: impl Iterator<Item = &'r Rule>) {
        for (_, write) in rules.flat_map(Rule::writes) {
            if let Write::Store(target) = write {
                self.stored_values.insert(target.clone());
            }
        }
    }

    /// Storing a value creates a missing device.
    pub(super) async fn check_store(&mut self, target: &ValueRef) -> Result<Option<Finding>, ApiError> {
        if target.is_wildcard() {
            return Ok(None);
        }
        let may_create = self.principal.allows(Role::InventoryCreate) || self.principal.allows(Role::InventoryAdmin);
        Ok(match self.find(&target.device).await? {
            Err(Finding::Warning(_)) if !target.device.starts_with("id:") => {
                let reason =
                    format!("would create the device '{}', which needs {}", target.device, Role::InventoryCreate);
                (!may_create).then_some(Finding::Error(reason))
            }
            found => found.err(),
        })
    }

    pub(super) async fn check_read(&mut self, read: &ValueRef) -> Result<Option<Finding>, ApiError> {
        if read.is_wildcard() || self.stored_values.contains(read) {
            return Ok(None);
        }
        let id = match self.find(&read.device).await? {
            Ok(id) => id,
            Err(finding) => return Ok(Some(finding)),
        };
        let names = self.value_names.entry(id).or_default();
        if names.is_empty() {
            *names = value_names::of_device(&self.app.store, id).await?;
        }
        if names.iter().any(|(name, _)| **name == *read.value) {
            return Ok(None);
        }
        let hint = suggestion(&read.value, names.iter().map(|(name, _)| name.as_str()));
        Ok(Some(Finding::Warning(format!("the device '{}' has not reported '{}' yet{hint}", read.device, read.value))))
    }

    /// Whether [`Self::check_read`] has found the value, and only as on/off or a number.
    pub(super) fn is_never_text(&self, read: &ValueRef) -> bool {
        let Some(Ok(id)) = self.ids.get(&read.device) else { return false };
        let has =
            |is_text| self.value_names.get(id).is_some_and(|names| names.contains(&(read.value.to_string(), is_text)));
        has(false) && !has(true)
    }

    pub(super) async fn check_set(
        &mut self,
        target: &ValueRef,
        to: Option<&DeviceValue>,
        unit: Option<&Name>,
    ) -> Result<Option<Finding>, ApiError> {
        if target.is_wildcard() {
            return Ok(None);
        }
        let planned = &self.planned.settables;
        let with_same_name = planned.iter().filter(|settable| *settable.name == *target.value);
        let check_value = |settable| {
            // The limits of a planned command may be in another unit.
            let to = to.filter(|to| to.as_number().is_none() || unit.is_none_or(|unit| takes_unit(settable, unit)));
            to.map_or(Ok(None), |value| convert_value(settable, value)).map(|_| settable)
        };
        let planned_result = with_same_name.map(check_value).reduce(Result::or);
        let hint = suggestion(&target.value, planned.iter().map(|settable| settable.name.as_str()));
        let id = match self.find(&target.device).await? {
            Ok(id) => id,
            Err(finding) => return Ok(Some(finding)),
        };
        let unit = unit.map_or(RequestUnit::Device, |unit| RequestUnit::Named(unit.to_string()));
        let current_result = self.app.commands.check(&self.principal.tenant, id, &target.value, to, &unit).await;
        let message = match (current_result, planned_result) {
            (Ok(()), _) | (_, Some(Ok(Settable { requires: None, .. }))) => return Ok(None),
            (_, Some(Ok(Settable { requires: Some(name), .. }))) => {
                return self.check_read(&ValueRef::new(&target.device, name)).await;
            }
            (Err(error), _) if error.is_temporary() => return Err(error),
            (_, Some(Err(error))) => error.to_string(),
            (Err(error), None) if hint.is_empty() => error.to_string(),
            (Err(_), None) => format!("'{}' cannot be set{hint}", target.value),
        };
        Ok(Some(if self.planned.is_incomplete { Finding::Warning(message) } else { Finding::Error(message) }))
    }

    pub(super) async fn possible_settables(&mut self, target: &ValueRef) -> Result<PossibleSettables, ApiError> {
        let with_same_name = |settables: &[Settable], is_complete| PossibleSettables {
            settables: settables.iter().filter(|settable| *settable.name == *target.value).cloned().collect(),
            is_complete,
        };
        let mut route = None;
        if !target.is_wildcard()
            && let Ok(id) = self.find(&target.device).await?
        {
            route = self.app.inputs.command_route(&self.principal.tenant, id, &target.value).await?;
        }
        Ok(match route {
            None => with_same_name(&self.defaults.settables, self.defaults.is_complete),
            Some(route) if self.planned.inputs.contains(&**route.input_name()) => {
                with_same_name(&self.planned.settables, !self.planned.is_incomplete && !self.planned.has_discovery)
            }
            Some(route) => PossibleSettables { settables: vec![route.settable], is_complete: true },
        })
    }

    /// The id for each address of the devices that the checks have found so far. Other rules can use any of them.
    pub(super) async fn ids_by_address(&mut self) -> sqlx::Result<HashMap<Name, u64>> {
        let found: HashSet<u64> = self.ids.values().flatten().copied().collect();
        let addresses: Vec<Name> = found.into_iter().flat_map(|id| all_addresses(self.app, id)).collect();
        let mut ids = HashMap::new();
        for address in addresses {
            if let Ok(id) = self.find(&address).await? {
                ids.insert(address, id);
            }
        }
        Ok(ids)
    }

    async fn find(&mut self, address: &Name) -> sqlx::Result<Result<u64, Finding>> {
        if let Some(found) = self.ids.get(address) {
            return Ok(found.clone());
        }
        let ids = if self.may_exist(address) {
            candidates(self.app, &self.principal.tenant, address).await?
        } else {
            Vec::new()
        };
        let found = match ids[..] {
            [id] => Ok(id),
            [] => {
                let hint = self.suggest_device(address).await?;
                Err(Finding::Warning(format!("the device '{address}' has not appeared yet{hint}")))
            }
            _ => Err(Finding::Error(ambiguous_address(&ids).to_string())),
        };
        self.ids.insert(address.clone(), found.clone());
        Ok(found)
    }

    /// Saves a query for each of the thousands of devices that a new site may lack.
    fn may_exist(&self, address: &str) -> bool {
        let all_names = self.device_names.as_ref().filter(|names| names.len() < MAX_DEVICE_NAMES);
        address.starts_with("id:") || all_names.is_none_or(|names| names.contains(address))
    }

    async fn suggest_device(&mut self, address: &str) -> sqlx::Result<String> {
        if self.device_names.is_none() {
            let query =
                sqlx::query_scalar(DEVICE_NAMES).bind(self.principal.tenant.as_str()).bind(MAX_DEVICE_NAMES as i64);
            let names: Vec<String> = query.fetch_all(&self.app.store).await?;
            self.device_names = Some(names.into_iter().collect());
        }
        self.missing_devices += 1;
        if self.missing_devices > MAX_DEVICE_SUGGESTIONS || !self.principal.allows(Role::InventoryRead) {
            return Ok(String::new());
        }
        // The console shows names, which need not resemble the ids.
        let query = sqlx::query_scalar(ID_BY_NAME).bind(self.principal.tenant.as_str()).bind(address);
        let id: Option<String> = query.fetch_optional(&self.app.store).await?;
        if let Some(id) = id {
            return Ok(format!("; rules use ids, and a device with that name has the id '{id}'"));
        }
        Ok(suggestion(address, self.device_names.iter().flatten().map(String::as_str)))
    }
}
