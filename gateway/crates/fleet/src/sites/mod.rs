//! The central gateway's registry of sites.
//!
//! - **A site is not a user.** Only [`Sites::authenticate`] knows its key, so every other route and protocol refuses it
//!   without a check of its own.
//! - **A site names only its own devices.** The centre puts the site's name in front of each id (`quota/devices.rs`).
//! - **Quotas are not overbooked**, so what one site uses is never missing for another (`quota/`). They divide the
//!   operator's disk, so sites exist only in the default tenant.
//! - **A heartbeat writes nothing.** `monitor.rs` stores changes of state, and the rest once an hour.

mod enrolment;
mod login;
mod monitor;
mod presence;
mod quota;
mod registry;
mod site;
mod status;

pub use self::login::SiteRequest;
pub use self::presence::SiteState;
pub(crate) use self::quota::Priority;
pub(crate) use self::quota::devices::{DEVICE_TYPE, DeviceRequest};
pub use self::quota::limits::{SiteLimits, SiteLimitsPatch};
pub use self::registry::Sites;
pub use self::site::Site;
pub use self::status::SiteStatus;
