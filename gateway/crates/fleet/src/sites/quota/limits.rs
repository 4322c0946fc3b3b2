//! The limits of one site, and of their sum.

use nix::sys::statvfs::statvfs;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tidegate_core::App;
use tidegate_core::devices::object_shares::reserve_of;
use tidegate_core::error::ApiError;
use tidegate_store::Value;

const DEFAULT_MAX_DEVICES: u32 = 200;
/// Derives the default of `maxValues`, and the limit of its sum, from those for devices.
const VALUES_PER_DEVICE: u32 = 20;
/// The parts of `store.max_bytes` and of the disk for all sites. At 75 % and 30 %, the gateway deletes the old history
/// of all devices.
const STORE_PERCENT: u64 = 60;
const DISK_PERCENT: u64 = 25;

/// What a site may use of the central gateway.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SiteLimits {
    /// The number of its devices.
    pub max_devices: u32,
    /// The number of values of all its devices.
    pub max_values: u32,
    /// The sites' part of the database is divided in proportion to this.
    pub disk_weight: u32,
}

/// Limits to change. The others keep their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(extend("x-suggest" = true))]
pub struct SiteLimitsPatch {
    /// The number of its devices. Default: 200.
    #[schemars(range(min = 1, max = 10_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_devices: Option<u32>,
    /// The number of values of all its devices. Default: 4,000.
    #[schemars(range(min = 1, max = 200_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_values: Option<u32>,
    /// The sites' part of the database is divided in proportion to this. Default: 1.
    #[schemars(range(min = 1, max = 1_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_weight: Option<u32>,
}

impl Default for SiteLimits {
    fn default() -> Self {
        Self { max_devices: DEFAULT_MAX_DEVICES, max_values: DEFAULT_MAX_DEVICES * VALUES_PER_DEVICE, disk_weight: 1 }
    }
}

impl SiteLimits {
    pub(crate) fn to_column(self) -> Value {
        Value::Text(serde_json::to_string(&self).expect("invariant: numbers serialize"))
    }
}

impl SiteLimitsPatch {
    pub(crate) fn apply(self, limits: SiteLimits) -> SiteLimits {
        SiteLimits {
            max_devices: self.max_devices.unwrap_or(limits.max_devices),
            max_values: self.max_values.unwrap_or(limits.max_values),
            disk_weight: self.disk_weight.unwrap_or(limits.disk_weight),
        }
    }
}

/// The disk space for all sites. It ignores how much is free, or a program that fills the disk for a while would shrink
/// the shares and so delete history.
pub(crate) fn pool_bytes(app: &App) -> u64 {
    let disk = statvfs(app.store.connect_options().get_filename()).ok().filter(|disk| disk.blocks() > 0);
    #[allow(clippy::useless_conversion, reason = "these fields are 32 bits wide on some targets")]
    let disk_bytes = disk.map_or(u64::MAX, |disk| u64::from(disk.blocks()).saturating_mul(disk.fragment_size().into()));
    (app.config.store.max_bytes / 100 * STORE_PERCENT).min(disk_bytes / 100 * DISK_PERCENT)
}

/// Checks that all sites can reach their limits together, and still leave the reserve of objects to the centre.
pub(crate) fn check_sum(all: &[SiteLimits], objects_per_tenant: usize) -> Result<(), ApiError> {
    let check = |field: &str, of_site: fn(&SiteLimits) -> u32, limit: u64| {
        let sum: u64 = all.iter().map(of_site).map(u64::from).sum();
        if sum <= limit {
            return Ok(());
        }
        Err(ApiError::unprocessable(format!(
            "{field}: all sites together may have {limit}, and would have {sum}; choose less for this or other sites, \
             or raise limits.objects_per_tenant"
        )))
    };
    let devices = (objects_per_tenant - reserve_of(objects_per_tenant)) as u64;
    check("maxDevices", |limits| limits.max_devices, devices)?;
    check("maxValues", |limits| limits.max_values, devices.saturating_mul(VALUES_PER_DEVICE.into()))
}
