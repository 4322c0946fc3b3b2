//! Creates, lists, updates and removes the users of a tenant.

use std::borrow::Cow;
use std::collections::BTreeMap;

use serde_json::json;
use sqlx::sqlite::SqliteRow;
use sqlx::{Row as _, SqlitePool};
use tidegate_base::json;
use tidegate_base::json::{InvalidInput, JsonFields, JsonLimits, short_string};
use tidegate_base::message::Tenant;
use tidegate_engine::audit::{self, View};
use tidegate_store::{Statement, StoreError, Value};

use super::tenants::load_kept_accounts;
use super::{AccountError, TenantTable};
use crate::access::{AccountId, DEFAULT_TENANT, Role, Roles, UserRow, check_password_hash, is_guest};

/// The optional fields that describe the person.
const PROFILE_FIELDS: [&str; 5] = ["displayName", "email", "firstName", "lastName", "phone"];

/// Fields that only the gateway sets. They are ignored in requests, because clients send back what they have read.
const READ_ONLY_FIELDS: [&str; 5] = ["id", "self", "effectiveRoles", "groups", "lastPasswordChange"];

const SELECT_USERS: &str =
    "SELECT tenant, name, hash, roles, mqtt_only, profile, account_id FROM user WHERE tenant = ?";

const DEVICE_USER_PREFIX: &str = "device_";

/// The `new_device` status of a device whose user was removed. It prevents the device from getting a new user by
/// logging in with its certificate.
pub const LOCKED_OUT: &str = "LOCKED_OUT";

/// The user name of the device with this id.
#[must_use]
pub fn device_user_name(id: &str) -> String {
    format!("{DEVICE_USER_PREFIX}{id}")
}

/// SQL condition for a case-insensitive prefix match on the name.
const NAME_HAS_PREFIX: &str = "instr(lower(name), lower(?)) = 1";

/// A user with all stored fields.
#[derive(Clone)]
pub struct Account {
    /// The fields that authentication needs.
    pub row: UserRow,
    /// The [`PROFILE_FIELDS`] that are set.
    pub profile: BTreeMap<String, String>,
}

/// The user fields in a request. A field that is absent or null is left unchanged.
#[derive(Debug, Default)]
pub struct UserFields {
    /// `userName`.
    pub name: Option<String>,
    /// `password`, in plain text.
    pub password: Option<String>,
    /// `roles`.
    pub roles: Option<Roles>,
    /// `mqttOnly`.
    pub is_mqtt_only: Option<bool>,
    /// Profile fields. An empty string removes the field.
    profile: Vec<(String, String)>,
}

impl UserFields {
    /// Parses the body of a request about a user of `tenant`: `userName`, `password`, `roles` (an array of names, or
    /// Cumulocity's `{"references":[{"role":{"id":…}}]}`), `displayName`, `email`, `firstName`, `lastName` and
    /// `phone`. `enabled` must be true, and the flags for password reset and two-factor authentication must be false.
    ///
    /// # Errors
    /// Names the field that is unknown or invalid.
    pub fn parse(body: &[u8], tenant: &Tenant, limits: &JsonLimits) -> Result<Self, InvalidInput> {
        let mut fields = Self::default();
        for field in &JsonFields::parse(body, limits)? {
            let (name, raw) = (&*field.name, field.raw);
            let text = || short_string(raw, name).map(Cow::into_owned);
            match name {
                _ if json::is_null(raw) || READ_ONLY_FIELDS.contains(&name) => {}
                "userName" => fields.name = Some(text()?),
                // Passwords have their own length limit.
                "password" => fields.password = Some(json::string(raw, name)?.into_owned()),
                "roles" => fields.roles = Some(parse_roles(raw, tenant, limits)?),
                "mqttOnly" => fields.is_mqtt_only = Some(json::boolean(raw, name)?),
                "enabled" if !json::boolean(raw, name)? => {
                    return Err(InvalidInput::new(name, "must be true: users are removed, not disabled"));
                }
                "shouldResetPassword" if json::boolean(raw, name)? => {
                    return Err(InvalidInput::new(name, "must be false: passwords are not reset by email"));
                }
                // c8y_api sends `sendPasswordResetEmail: false` for every new user.
                "sendPasswordResetEmail" | "twoFactorAuthenticationEnabled" if json::boolean(raw, name)? => {
                    return Err(InvalidInput::new(name, "must be false: users log in with only a password"));
                }
                "enabled" | "shouldResetPassword" | "sendPasswordResetEmail" | "twoFactorAuthenticationEnabled" => {}
                _ if PROFILE_FIELDS.contains(&name) => fields.profile.push((name.to_owned(), text()?)),
                _ => return Err(InvalidInput::new(name, "is not a known field of a user")),
            }
        }
        Ok(fields)
    }
}

/// Access to one tenant's rows in the `user` table.
#[derive(Clone, Copy)]
pub struct UserTable<'a> {
    /// The connection pool for reads.
    pub store: &'a SqlitePool,
    /// The tenant.
    pub tenant: &'a Tenant,
    /// `limits.users_per_tenant`.
    pub limit: usize,
}

impl UserTable<'_> {
    /// Creates a user.
    ///
    /// # Errors
    /// If the name is invalid or taken, the tenant has been removed, or the limit is reached.
    pub async fn add(&self, account: &Account) -> Result<Vec<Statement>, AccountError> {
        self.add_all(std::slice::from_ref(account)).await
    }

    /// Creates users with different names.
    ///
    /// # Errors
    /// As for [`UserTable::add`].
    pub async fn add_all(&self, accounts: &[Account]) -> Result<Vec<Statement>, AccountError> {
        TenantTable { store: self.store, limit: 0 }.get(self.tenant).await?;
        for account in accounts {
            account.check()?;
            if self.find(&account.row.name).await?.is_some() {
                return Err(AccountError::NameTaken(format!("User '{}' already exists.", account.row.name)));
            }
        }
        if self.count("").await? + accounts.len() as u64 > self.limit as u64 {
            return Err(AccountError::TooMany {
                what: "users in a tenant",
                key: "limits.users_per_tenant",
                limit: self.limit,
            });
        }
        for account in accounts {
            audit::change("user", &account.row.name, || (None, Some(account.audit_view())));
        }
        Ok(accounts.iter().map(Account::insert_statement).collect())
    }

    /// Replaces an existing user with `updated`.
    ///
    /// # Errors
    /// If no user would be left who can manage users.
    pub async fn update(&self, updated: &Account) -> Result<Vec<Statement>, AccountError> {
        updated.check()?;
        let row = &updated.row;
        if !row.roles.contains(Role::UserManagementAdmin) {
            self.require_other_admin(&row.name).await?;
        }
        let stored = self.get(&row.name).await?;
        audit::change("user", &row.name, || (Some(stored.audit_view()), Some(updated.audit_view())));
        let text = |text: &str| Value::Text(text.to_owned());
        let values = vec![
            text(&row.hash),
            text(&row.roles.to_string()),
            Value::Text(updated.profile_json()),
            Value::Int(row.is_mqtt_only.into()),
            text(row.tenant.as_str()),
            text(&row.name),
        ];
        let sql = "UPDATE user SET hash = ?, roles = ?, profile = ?, mqtt_only = ? WHERE tenant = ? AND name = ?";
        Ok(vec![Statement { sql, values }])
    }

    /// Removes a user.
    ///
    /// # Errors
    /// If the user does not exist, or no user would be left who can manage users.
    pub async fn remove(&self, name: &str) -> Result<Vec<Statement>, AccountError> {
        let stored = self.get(name).await?;
        self.require_other_admin(name).await?;
        audit::change("user", name, || (Some(stored.audit_view()), None));
        let key_values = |name: &str| vec![Value::Text(self.tenant.to_string()), Value::Text(name.to_owned())];
        let sql = "DELETE FROM user WHERE tenant = ? AND name = ?";
        let mut statements = vec![Statement { sql, values: key_values(name) }];
        if let Some(id) = name.strip_prefix(DEVICE_USER_PREFIX) {
            let sql = "INSERT OR IGNORE INTO new_device(tenant, id, status, owner, created, body)
                       VALUES (?, ?, ?, '', 0, '{}')";
            let values = [key_values(id), vec![Value::Text(LOCKED_OUT.to_owned())]].concat();
            statements.push(Statement { sql, values });
        }
        Ok(statements)
    }

    /// Looks up a user.
    ///
    /// # Errors
    /// [`AccountError::NoSuchUser`].
    pub async fn get(&self, name: &str) -> Result<Account, AccountError> {
        self.find(name).await?.ok_or(AccountError::NoSuchUser)
    }

    /// Lists up to `count` users whose names start with `prefix`, in name order, skipping the first `offset`.
    pub async fn list(&self, prefix: &str, offset: u64, count: u64) -> Result<Vec<Account>, AccountError> {
        let sql = sqlx::AssertSqlSafe(format!("{SELECT_USERS} AND {NAME_HAS_PREFIX} ORDER BY name LIMIT ? OFFSET ?"));
        let rows = sqlx::query(sql)
            .bind(self.tenant.as_str())
            .bind(prefix)
            .bind(i64::try_from(count).unwrap_or(i64::MAX))
            .bind(i64::try_from(offset).unwrap_or(i64::MAX))
            .fetch_all(self.store)
            .await?;
        rows.iter().map(account_from_row).collect()
    }

    /// The number of users whose names start with `prefix`.
    pub async fn count(&self, prefix: &str) -> Result<u64, StoreError> {
        let sql = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM user WHERE tenant = ? AND {NAME_HAS_PREFIX}"));
        let count: i64 = sqlx::query_scalar(sql).bind(self.tenant.as_str()).bind(prefix).fetch_one(self.store).await?;
        Ok(count.cast_unsigned())
    }

    async fn find(&self, name: &str) -> Result<Option<Account>, AccountError> {
        let sql = sqlx::AssertSqlSafe(format!("{SELECT_USERS} AND name = ?"));
        let row = sqlx::query(sql).bind(self.tenant.as_str()).bind(name).fetch_optional(self.store).await?;
        row.as_ref().map(account_from_row).transpose()
    }

    /// Fails unless a user other than `user_name` can manage users.
    async fn require_other_admin(&self, user_name: &str) -> Result<(), AccountError> {
        let has_other_admin: bool = sqlx::query_scalar(
            "SELECT EXISTS(SELECT 1 FROM user WHERE tenant = ? AND name <> ? AND instr(',' || roles || ',', ?))",
        )
        .bind(self.tenant.as_str())
        .bind(user_name)
        .bind(format!(",{},", Role::UserManagementAdmin))
        .fetch_one(self.store)
        .await?;
        if has_other_admin { Ok(()) } else { Err(AccountError::LastAdministrator) }
    }
}

impl Account {
    /// Creates an account with an empty profile.
    ///
    /// # Errors
    /// If the name is invalid.
    pub fn new(tenant: &Tenant, name: String, hash: String, roles: Roles) -> Result<Self, InvalidInput> {
        Self::from_row(UserRow {
            id: AccountId::random(),
            tenant: tenant.clone(),
            name,
            hash,
            roles,
            is_mqtt_only: false,
        })
    }

    /// Creates an account that can log in only over MQTT. The hash may be one of Mosquitto's.
    ///
    /// # Errors
    /// If the name or the hash is invalid.
    pub fn for_mqtt(tenant: &Tenant, name: String, hash: String) -> Result<Self, InvalidInput> {
        check_password_hash(&hash).map_err(|reason| InvalidInput::new("", reason))?;
        Self::from_row(UserRow {
            id: AccountId::random(),
            tenant: tenant.clone(),
            name,
            hash,
            roles: Roles::NONE,
            is_mqtt_only: true,
        })
    }

    /// Validates `row`, and gives it an empty profile.
    pub fn from_row(row: UserRow) -> Result<Self, InvalidInput> {
        if matches!(row.name.as_str(), "." | "..") {
            return Err(InvalidInput::new("userName", "must not be '.' or '..'"));
        }
        let account = Self { row, profile: BTreeMap::new() };
        account.check()?;
        Ok(account)
    }

    /// Whether MQTT clients connect as this user without its password.
    #[must_use]
    pub fn is_guest(&self) -> bool {
        self.row.is_mqtt_only && is_guest(&self.row.name)
    }

    fn check(&self) -> Result<(), InvalidInput> {
        let row = &self.row;
        row.check_name().map_err(|error| InvalidInput::new("", error.to_string()))?;
        if row.is_mqtt_only && row.roles != Roles::NONE {
            let reason = "an MQTT-only user cannot have roles; add another user, or set mqttOnly to false";
            return Err(InvalidInput::new("roles", reason));
        }
        if self.is_guest() && row.tenant.as_str() != DEFAULT_TENANT {
            return Err(InvalidInput::new("userName", format!("guests exist only in tenant '{DEFAULT_TENANT}'")));
        }
        Ok(())
    }

    /// Applies the fields of a request, except for the name and the password.
    #[must_use]
    pub fn with_fields(mut self, fields: UserFields) -> Self {
        self.row.roles = fields.roles.unwrap_or(self.row.roles);
        self.row.is_mqtt_only = fields.is_mqtt_only.unwrap_or(self.row.is_mqtt_only);
        for (name, text) in fields.profile {
            if text.is_empty() {
                self.profile.remove(&name);
            } else {
                self.profile.insert(name, text);
            }
        }
        self
    }

    /// The statement that stores a new user.
    #[must_use]
    pub fn insert_statement(&self) -> Statement {
        let text = |text: &str| Value::Text(text.to_owned());
        let row = &self.row;
        let values = vec![
            text(row.tenant.as_str()),
            text(&row.name),
            text(&row.hash),
            text(&row.roles.to_string()),
            Value::Text(self.profile_json()),
            Value::Int(row.is_mqtt_only.into()),
            Value::Int(row.id.0),
        ];
        let sql =
            "INSERT INTO user(tenant, name, hash, roles, profile, mqtt_only, account_id) VALUES (?, ?, ?, ?, ?, ?, ?)";
        Statement { sql, values }
    }

    /// The account for the audit log.
    pub fn audit_view(&self) -> View {
        let roles: Vec<_> = self.row.roles.iter().map(Role::as_str).collect();
        View::public(json!(self.profile))
            .with_public("roles", roles)
            .with_public("mqttOnly", self.row.is_mqtt_only.then_some(true))
            .with_secret("password", self.row.hash.as_str())
    }

    fn profile_json(&self) -> String {
        serde_json::to_string(&self.profile).expect("invariant: strings serialize")
    }
}

fn account_from_row(row: &SqliteRow) -> Result<Account, AccountError> {
    let decode_error = |column: &'static str| sqlx::Error::Decode(format!("user.{column} is damaged").into());
    Ok(Account {
        row: UserRow {
            id: AccountId(row.try_get(6)?),
            tenant: row.try_get::<&str, _>(0)?.into(),
            name: row.try_get(1)?,
            hash: row.try_get(2)?,
            roles: row.try_get::<&str, _>(3)?.parse().map_err(|_| decode_error("roles"))?,
            is_mqtt_only: row.try_get(4)?,
        },
        profile: serde_json::from_str(row.try_get(5)?).map_err(|_| decode_error("profile"))?,
    })
}

/// Parses the `roles` field. Gateway-wide roles are allowed only in the default tenant.
fn parse_roles(raw: &str, tenant: &Tenant, limits: &JsonLimits) -> Result<Roles, InvalidInput> {
    let mut roles = Roles::NONE;
    let mut add_role = |raw: &str| {
        let role: Role =
            json::string(raw, "roles")?.parse().map_err(|error| InvalidInput::new("roles", format!("{error}")))?;
        if !role.exists_in(tenant) {
            return Err(InvalidInput::new("roles", format!("{role} exists only in tenant '{DEFAULT_TENANT}'")));
        }
        roles = roles.with(role);
        Ok(())
    };
    if raw.starts_with('[') {
        json::for_each_element(raw, add_role)?;
        return Ok(roles);
    }
    let invalid = || InvalidInput::new("roles", "must be an array of names, or an object with 'references'");
    let fields = JsonFields::from_validated(raw, limits).map_err(|_| invalid())?;
    json::for_each_element(fields.get("references").ok_or_else(invalid)?, |reference| {
        let reference = JsonFields::from_validated(reference, limits).map_err(|_| invalid())?;
        let role =
            JsonFields::from_validated(reference.get("role").ok_or_else(invalid)?, limits).map_err(|_| invalid())?;
        add_role(role.get("id").ok_or_else(invalid)?)
    })?;
    Ok(roles)
}

/// Loads the users of all tenants for authentication.
///
/// # Errors
/// If the database fails or a row is damaged.
pub async fn load(store: &sqlx::SqlitePool) -> anyhow::Result<crate::access::UserMap> {
    let rows =
        sqlx::query("SELECT tenant, name, hash, roles, mqtt_only, account_id FROM user").fetch_all(store).await?;
    let mut users = Vec::with_capacity(rows.len());
    for row in rows {
        users.push(UserRow {
            id: AccountId(row.try_get(5)?),
            tenant: row.try_get::<&str, _>(0)?.into(),
            name: row.try_get(1)?,
            hash: row.try_get(2)?,
            roles: row.try_get::<&str, _>(3)?.parse()?,
            is_mqtt_only: row.try_get(4)?,
        });
    }
    let mut users = crate::access::UserMap::load(users)?;
    for (tenant, id) in load_kept_accounts(store).await? {
        users.add_account(tenant, id);
    }
    Ok(users)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    fn parse(body: &str) -> Result<UserFields, InvalidInput> {
        UserFields::parse(body.as_bytes(), &"plant1".into(), &JsonLimits::default())
    }

    #[test]
    fn roles_are_names_or_references() {
        let expected = Roles::NONE.with(Role::AlarmRead).with(Role::EventRead);
        for body in [
            r#"{"roles":["ROLE_ALARM_READ","ROLE_EVENT_READ","ROLE_ALARM_READ"]}"#,
            r#"{"roles":{"references":[{"role":{"id":"ROLE_EVENT_READ","name":"x"}},{"role":{"id":"ROLE_ALARM_READ"}}]}}"#,
        ] {
            assert_eq!(parse(body).unwrap().roles, Some(expected), "{body}");
        }
        assert_eq!(parse(r#"{"roles":[]}"#).unwrap().roles, Some(Roles::NONE));
        assert_eq!(parse(r#"{"roles":null}"#).unwrap().roles, None);
        for body in [r#"{"roles":{}}"#, r#"{"roles":"ROLE_ALARM_READ"}"#, r#"{"roles":{"references":[{"id":"x"}]}}"#] {
            assert!(parse(body).unwrap_err().to_string().starts_with("roles: must be an array"), "{body}");
        }
        assert_eq!(parse(r#"{"roles":["ROLE_X"]}"#).unwrap_err().to_string(), "roles: \"ROLE_X\" is not a role");
    }

    #[test]
    fn gateway_wide_roles_need_the_default_tenant() {
        let body = r#"{"roles":["ROLE_TENANT_MANAGEMENT_ADMIN"]}"#;
        let error = parse(body).unwrap_err().to_string();
        assert_eq!(error, "roles: ROLE_TENANT_MANAGEMENT_ADMIN exists only in tenant 'edge'");
        assert!(UserFields::parse(body.as_bytes(), &DEFAULT_TENANT.into(), &JsonLimits::default()).is_ok());
    }

    #[test]
    fn errors_name_unknown_and_invalid_fields() {
        for (body, reason) in [
            (r#"{"pasword":"x"}"#, "pasword: is not a known field of a user"),
            (r#"{"userName":5}"#, "userName: must be a string"),
            (r#"{"password":[]}"#, "password: must be a string"),
            (r#"{"enabled":false}"#, "enabled: must be true: users are removed, not disabled"),
            (r#"{"shouldResetPassword":true}"#, "shouldResetPassword: must be false: passwords are not reset by email"),
        ] {
            assert_eq!(parse(body).unwrap_err().to_string(), reason);
        }
        let long_body = format!(r#"{{"email":"{}"}}"#, "x".repeat(257));
        assert_eq!(parse(&long_body).unwrap_err().to_string(), "email: is longer than 256 characters");
    }

    #[test]
    fn read_only_fields_are_ignored_and_empty_strings_remove_fields() {
        let body = r#"{"id":"a","self":"x","userName":"a","enabled":true,"shouldResetPassword":false,"groups":{},
                       "effectiveRoles":[],"email":"a@b","firstName":"A","password":null}"#;
        let account = Account::new(&"plant1".into(), "a".into(), "hash".into(), Roles::NONE).unwrap();
        let account = account.with_fields(parse(body).unwrap());
        assert_eq!(account.profile_json(), r#"{"email":"a@b","firstName":"A"}"#);
        let account = account.with_fields(parse(r#"{"email":"","phone":"1"}"#).unwrap());
        assert_eq!(account.profile_json(), r#"{"firstName":"A","phone":"1"}"#);
        for name in ["", ".", "..", "a/b", "a:b"] {
            assert!(Account::new(&"plant1".into(), name.into(), String::new(), Roles::NONE).is_err(), "{name}");
        }
    }
}
