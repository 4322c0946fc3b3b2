//! What distinguishes measurements, events, alarms and operations, and the loading and checking that they share.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use hyper::StatusCode;
use tidegate_base::message::{Action, Message, RecordRef, Tenant};
use tidegate_server::access::{Principal, Role};
use tidegate_server::http::caller::Caller;
use tidegate_store::{Statement, Value};

use super::list::ReadableObject;
use super::object::ApiNames;
use super::table_mapping::id_list;
use crate::api::Api;
use crate::error::ApiError;
use crate::{App, ownership};

/// The description of one kind of object.
pub struct ObjectKind {
    /// The kind as subscriptions and notifications name it.
    pub api: Api,
    /// What media types, collections and errors call it.
    pub names: ApiNames,
    /// What a user needs to query these objects.
    pub read_role: Role,
    /// What a user needs to create, change or delete them.
    pub admin_role: Role,
    /// The first part of the identifiers of its errors.
    pub(crate) error_prefix: &'static str,
    /// Deletes rows. Its only parameter is a JSON array of ids.
    pub(crate) delete_sql: &'static str,
}

/// An object that belongs to a device.
pub trait DeviceObject: ReadableObject + 'static {
    /// The description of its kind.
    const KIND: &'static ObjectKind;

    /// Appends the object's JSON.
    fn write_json(&self, app: &App, caller: &Caller, out: &mut Vec<u8>);

    /// Returns the object's JSON.
    fn to_json(&self, app: &App, caller: &Caller) -> Bytes {
        let mut json = Vec::new();
        self.write_json(app, caller, &mut json);
        json.into()
    }
}

impl ObjectKind {
    /// 404 for an object that the tenant does not have.
    pub(crate) fn not_found(&self, id: Option<u64>) -> ApiError {
        let message = match (self.api, id) {
            (Api::Operations, Some(id)) => {
                format!("Finding device data from database failed : No operation for gid '{id}'!")
            }
            _ => format!("Finding {} from database failed", self.names.singular),
        };
        ApiError::not_found(self.error_prefix, message)
    }

    /// Returns the id from the path, or 404 if it is malformed.
    pub fn id(&self, id: Option<u64>) -> Result<u64, ApiError> {
        id.ok_or_else(|| self.not_found(None))
    }

    /// Rejects objects whose device does not exist in the tenant. The error names the field.
    pub fn check_sources(
        &self,
        app: &App,
        principal: &Principal,
        sources: impl ExactSizeIterator<Item = u64>,
    ) -> Result<(), ApiError> {
        let is_single = sources.len() == 1;
        for (index, source) in sources.enumerate() {
            if !app.inventory.exists(&principal.tenant, source) {
                let field = if is_single {
                    "source.id".to_owned()
                } else {
                    format!("{}[{index}].source.id", self.names.plural)
                };
                return Err(self.unknown_source_error(&field, source).at_index(index));
            }
        }
        Ok(())
    }

    /// Builds the notification message for an object.
    pub(crate) fn build_message(
        &self,
        tenant: &Tenant,
        action: Action,
        source: u64,
        kind: Option<Box<str>>,
        time: Box<str>,
        body: Bytes,
    ) -> Arc<Message> {
        let source = itoa::Buffer::new().format(source).into();
        Arc::new(Message {
            tenant: tenant.clone(),
            api: self.api.into(),
            action,
            source,
            kind,
            time,
            body,
            record: None,
        })
    }

    /// Builds the message for a new measurement or event. `record` is set if history keeps it.
    pub(crate) fn creation_message(
        &self,
        tenant: &Tenant,
        source: u64,
        kind: Box<str>,
        time: Box<str>,
        body: Bytes,
        record: Option<RecordRef>,
    ) -> Arc<Message> {
        let mut message = self.build_message(tenant, Action::Create, source, Some(kind), time, body);
        Arc::make_mut(&mut message).record = record;
        message
    }

    /// Loads one object of the tenant, or fails with 404.
    pub async fn load<T: ReadableObject>(&self, app: &App, tenant: &Tenant, id: Option<u64>) -> Result<T, ApiError> {
        let id = self.id(id)?;
        T::read_one(app, tenant.as_str(), id).await?.ok_or_else(|| self.not_found(Some(id)))
    }

    /// Like [`ObjectKind::load`], but the user must have `role` or own the device. Other users cannot tell whether the
    /// object exists.
    pub async fn load_authorized<T: ReadableObject>(
        &self,
        app: &App,
        caller: &Caller,
        role: Role,
        id: Option<u64>,
    ) -> Result<T, ApiError> {
        let found: Result<T, _> = self.load(app, &caller.principal.tenant, id).await;
        // A failed read says nothing about the owner, so it must not turn into 403.
        if found.as_ref().is_err_and(ApiError::is_temporary) {
            return found;
        }
        ownership::require(app, caller, role, found.iter().map(T::source)).await?;
        found
    }

    /// Returns the statement that deletes these ids.
    pub(crate) fn delete_statement(&self, ids: &[u64]) -> Statement {
        Statement { sql: self.delete_sql, values: vec![Value::Text(id_list(ids))] }
    }

    /// 422 with the identifier of this API.
    pub fn unprocessable(&self, message: impl Into<Cow<'static, str>>) -> ApiError {
        ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, format!("{}/Unprocessable Entity", self.error_prefix), message)
    }

    /// The error for an unknown device. Cumulocity uses a different status for alarms than for other objects.
    pub(crate) fn unknown_source_error(&self, field: &str, source: u64) -> ApiError {
        let message = format!("{field}: there is no managed object '{source}'");
        if self.api == Api::Alarms { ApiError::not_found("inventory", message) } else { self.unprocessable(message) }
    }
}
