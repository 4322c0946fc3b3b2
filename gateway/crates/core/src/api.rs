//! The kinds of objects that produce notifications, under the names that subscriptions use.

use tidegate_base::message::ApiName;
use tidegate_engine::audit::AUDIT;
use tidegate_engine::state_message::STATES;

/// An API that produces notifications. Its name appears in subscriptions and in line 2 of a notification frame.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub enum Api {
    /// `measurements`
    Measurements,
    /// `managedobjects`
    ManagedObjects,
    /// `events`
    Events,
    /// `alarms`
    Alarms,
    /// `operations`
    Operations,
    /// `states`: on/off values, texts and availability. Only outputs can select it, and it has no objects.
    States,
    /// `audit`: the entries of the audit log. Only outputs can select it.
    Audit,
}

impl Api {
    /// The APIs that clients can write to and subscribe to.
    pub const ALL: [Self; 5] = [Self::Measurements, Self::ManagedObjects, Self::Events, Self::Alarms, Self::Operations];

    /// [`Api::ALL`] and [`Api::States`].
    pub const WITH_STATES: [Self; 6] =
        [Self::Measurements, Self::ManagedObjects, Self::Events, Self::Alarms, Self::Operations, Self::States];

    /// The name on the wire.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Measurements => "measurements",
            Self::ManagedObjects => "managedobjects",
            Self::Events => "events",
            Self::Alarms => "alarms",
            Self::Operations => "operations",
            Self::States => STATES,
            Self::Audit => AUDIT,
        }
    }

    /// The name that subscribes to this API for a source and all its descendants, if the API supports that.
    #[must_use]
    pub const fn name_with_children(self) -> Option<&'static str> {
        match self {
            Self::Events => Some("eventsWithChildren"),
            Self::Alarms => Some("alarmsWithChildren"),
            Self::Measurements | Self::ManagedObjects | Self::Operations | Self::States | Self::Audit => None,
        }
    }

    /// Returns the API with this name, or `None` if the name belongs to another protocol family.
    #[must_use]
    pub(crate) fn from_name(name: &ApiName) -> Option<Self> {
        Self::WITH_STATES.into_iter().chain([Self::Audit]).find(|api| api.as_str() == name.as_str())
    }
}

impl From<Api> for ApiName {
    fn from(api: Api) -> Self {
        Self::new(api.as_str(), api.name_with_children().unwrap_or(api.as_str()).len())
    }
}
