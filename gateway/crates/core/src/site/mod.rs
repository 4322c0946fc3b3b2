//! Where a tenant's devices are: the site's settings, its local time, and its sunrise and sunset. All instants are Unix
//! milliseconds.

mod calendar;
mod settings;
mod sun;

pub use self::calendar::Calendar;
pub(crate) use self::settings::read_time_zone;
pub use self::settings::{SiteSettings, time_zone};
pub use self::sun::SunEvent;
