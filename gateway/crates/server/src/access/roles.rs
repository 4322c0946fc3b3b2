//! Roles, named as in Cumulocity.

use std::fmt;
use std::str::FromStr;

use tidegate_base::message::Tenant;

use super::DEFAULT_TENANT;

macro_rules! roles {
    ($($role:ident = $name:literal, $doc:literal;)+) => {
        /// Permission to use one kind of resource. The names are Cumulocity's (Cumulocity OpenAPI, "Required roles"),
        /// except those that begin with `ROLE_TIDEGATE_`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub enum Role {
            $(#[doc = concat!("`", $name, "`: ", $doc)] $role,)+
        }

        impl Role {
            /// Every role.
            pub(crate) const ALL: &[Self] = &[$(Self::$role),+];

            /// The name on the wire.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$role => $name,)+
                }
            }

            /// What the role allows, for someone who chooses a user's roles.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self {
                    $(Self::$role => $doc,)+
                }
            }
        }
    };
}

impl Role {
    /// Whether users of `tenant` can hold the role. Gateway-wide roles exist only in the default tenant.
    #[must_use]
    pub fn exists_in(self, tenant: &Tenant) -> bool {
        tenant.as_str() == DEFAULT_TENANT || !self.is_gateway_wide()
    }

    /// Whether the role affects more than one tenant.
    pub(super) fn is_gateway_wide(self) -> bool {
        matches!(
            self,
            Self::TenantManagementAdmin
                | Self::TidegateStreamAdmin
                | Self::TidegateMetricsRead
                | Self::TidegateOperator
        )
    }
}

roles! {
    InventoryRead = "ROLE_INVENTORY_READ", "See devices.";
    InventoryAdmin = "ROLE_INVENTORY_ADMIN", "Create, change and delete devices.";
    InventoryCreate = "ROLE_INVENTORY_CREATE", "Create devices.";
    IdentityRead = "ROLE_IDENTITY_READ", "See the external ids of devices.";
    IdentityAdmin = "ROLE_IDENTITY_ADMIN", "Add and remove the external ids of devices.";
    MeasurementRead = "ROLE_MEASUREMENT_READ", "See values and their history.";
    MeasurementAdmin = "ROLE_MEASUREMENT_ADMIN", "Create and delete measurements.";
    EventRead = "ROLE_EVENT_READ", "Read events.";
    EventAdmin = "ROLE_EVENT_ADMIN", "Create, change and delete events.";
    AlarmRead = "ROLE_ALARM_READ", "Read alarms.";
    AlarmAdmin = "ROLE_ALARM_ADMIN", "Create, change and delete alarms.";
    DeviceControlRead = "ROLE_DEVICE_CONTROL_READ", "Read operations.";
    DeviceControlAdmin = "ROLE_DEVICE_CONTROL_ADMIN", "Create, change and delete operations.";
    DeviceBootstrap = "ROLE_DEVICE_BOOTSTRAP", "Request credentials for new devices.";
    Notification2Admin = "ROLE_NOTIFICATION_2_ADMIN", "Manage outputs, subscriptions and consumers.";
    TenantStatisticsRead = "ROLE_TENANT_STATISTICS_READ", "See the status and the queues of the tenant.";
    TenantManagementAdmin = "ROLE_TENANT_MANAGEMENT_ADMIN", "Create and delete tenants.";
    UserManagementAdmin = "ROLE_USER_MANAGEMENT_ADMIN", "Manage users, and grant any role.";
    TidegatePluginAdmin = "ROLE_TIDEGATE_PLUGIN_ADMIN", "Install and remove plugins.";
    TidegateStreamAdmin = "ROLE_TIDEGATE_STREAM_ADMIN", "Manage streams and their API clients.";
    TidegateStreamData = "ROLE_TIDEGATE_STREAM_DATA", "Write and read the records of streams.";
    TidegateMetricsRead = "ROLE_TIDEGATE_METRICS_READ",
        "See the metrics, the status and the queues of all tenants.";
    TidegateOperator = "ROLE_TIDEGATE_OPERATOR",
        "Download backups with all data, allow private addresses and guests, and change the queues of all tenants.";
    TidegateMqttAdmin = "ROLE_TIDEGATE_MQTT_ADMIN",
        "Use all ordinary MQTT topics, and manage the broker's clients, sessions and permissions.";
    TidegateNotificationRead = "ROLE_TIDEGATE_NOTIFICATION_READ",
        "Read the messages of subscriptions live, without a durable consumer.";
    TidegateInputAdmin = "ROLE_TIDEGATE_INPUT_ADMIN", "Manage inputs, and read their raw messages.";
    TidegateValueSet = "ROLE_TIDEGATE_VALUE_SET", "Set the values of devices, and cancel such commands.";
    TidegateRuleAdmin = "ROLE_TIDEGATE_RULE_ADMIN", "Manage and try rules, and set the site's time zone and location.";
    TidegateConfigRead = "ROLE_TIDEGATE_CONFIG_READ",
        "See inputs, rules, outputs, bridges and plugins, without their secrets.";
    TidegateAuditRead = "ROLE_TIDEGATE_AUDIT_READ", "Read the audit log, and send it to outputs.";
    TidegatePointWrite = "ROLE_TIDEGATE_POINT_WRITE",
        "Write points through the InfluxDB API, and create their databases and series.";
}

/// A user with all of these roles may read every NGSI-LD entity, which mirrors a device with its data.
pub const DEVICE_READ_ROLES: [Role; 4] = [Role::InventoryRead, Role::MeasurementRead, Role::EventRead, Role::AlarmRead];

/// The error for an unknown role name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a role")]
pub struct UnknownRole(String);

impl FromStr for Role {
    type Err = UnknownRole;

    fn from_str(name: &str) -> Result<Self, UnknownRole> {
        let role = Self::ALL.iter().copied().find(|role| role.as_str() == name);
        role.ok_or_else(|| UnknownRole(name.chars().take(64).collect()))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A set of roles. Its text form is the names in the order of [`Role::ALL`], separated by commas.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Roles(u32);

const _: () = assert!(Role::ALL.len() <= u32::BITS as usize);

impl Roles {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Every role that exists in `tenant`. The tenant's first administrator gets these.
    #[must_use]
    pub fn all_for_tenant(tenant: &Tenant) -> Self {
        Role::ALL.iter().copied().filter(|role| role.exists_in(tenant)).collect()
    }

    /// Returns this set with `role` added.
    #[must_use]
    pub(crate) const fn with(self, role: Role) -> Self {
        Self(self.0 | 1 << role as u32)
    }

    /// Whether `role` is in the set.
    #[must_use]
    pub const fn contains(self, role: Role) -> bool {
        self.0 & 1 << role as u32 != 0
    }

    /// The roles of the set, in the order of [`Role::ALL`].
    pub fn iter(self) -> impl Iterator<Item = Role> {
        Role::ALL.iter().copied().filter(move |role| self.contains(*role))
    }
}

impl FromIterator<Role> for Roles {
    fn from_iter<I: IntoIterator<Item = Role>>(roles: I) -> Self {
        roles.into_iter().fold(Self::NONE, Self::with)
    }
}

impl FromStr for Roles {
    type Err = UnknownRole;

    fn from_str(names: &str) -> Result<Self, UnknownRole> {
        names.split(',').map(str::trim).filter(|name| !name.is_empty()).map(Role::from_str).collect()
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, role) in self.iter().enumerate() {
            f.write_str(if i == 0 { "" } else { "," })?;
            f.write_str(role.as_str())?;
        }
        Ok(())
    }
}

impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "tests")]
    use super::*;

    #[test]
    fn role_names_round_trip() {
        for role in Role::ALL {
            assert!(role.as_str().starts_with("ROLE_"));
            assert_eq!(role.as_str().parse::<Role>().unwrap(), *role);
        }
        assert_eq!("ROLE_ROOT".parse::<Role>().unwrap_err().to_string(), "\"ROLE_ROOT\" is not a role");
        assert!("role_alarm_read".parse::<Role>().is_err());
    }

    #[test]
    fn docs_list_all_roles_and_their_tenants() {
        let reference = include_str!("../../../../../docs/reference/access.md");
        let documented: Vec<_> = reference
            .lines()
            .filter(|line| line.starts_with("| `ROLE_"))
            .map(|line| line.trim_matches('|').split('|').map(str::trim).take(2).collect::<Vec<_>>())
            .collect();
        let expected = Role::ALL.iter().map(|role| {
            let in_all_tenants = role.exists_in(&"plant1".into());
            [format!("`{role}`"), if in_all_tenants { "all" } else { "edge" }.to_owned()]
        });
        assert_eq!(documented, expected.collect::<Vec<_>>());
    }

    #[test]
    fn set_contains_only_added_roles() {
        for role in Role::ALL {
            let set = Roles::NONE.with(*role);
            assert_eq!(set.iter().collect::<Vec<_>>(), [*role]);
        }
        assert_eq!(Roles::all_for_tenant(&DEFAULT_TENANT.into()).iter().count(), Role::ALL.len());
        assert!(!Roles::all_for_tenant(&"plant1".into()).contains(Role::TenantManagementAdmin));
        assert!(Roles::all_for_tenant(&"plant1".into()).contains(Role::UserManagementAdmin));
        assert_eq!(Roles::NONE.iter().next(), None);
    }

    #[test]
    fn set_round_trips_as_text() {
        let set = Roles::NONE.with(Role::AlarmRead).with(Role::InventoryRead);
        assert_eq!(set.to_string(), "ROLE_INVENTORY_READ,ROLE_ALARM_READ");
        assert_eq!("ROLE_ALARM_READ, ROLE_INVENTORY_READ".parse::<Roles>().unwrap(), set);
        let all = Roles::all_for_tenant(&DEFAULT_TENANT.into());
        assert_eq!(all.to_string().parse::<Roles>().unwrap(), all);
        assert_eq!("".parse::<Roles>().unwrap(), Roles::NONE);
        assert!("ROLE_ALARM_READ,nobody".parse::<Roles>().is_err());
    }

    #[test]
    fn error_truncates_a_long_name() {
        let error = "x".repeat(10_000).parse::<Role>().unwrap_err();
        assert!(error.to_string().len() < 100);
    }
}
