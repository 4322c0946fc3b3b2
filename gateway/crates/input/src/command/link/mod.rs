//! Commands that cross the link between a central gateway and a site.
//!
//! Such a command exists twice. At the centre, its route leads to a [`SiteQueue`]. At the site, it is *relayed*: it
//! becomes an ordinary command with the time that remains. Only the site sends it to the device, repeats it and sees
//! its confirmation, and the site's result ends the command at the centre.

pub(super) mod messages;
mod relay;
pub(crate) mod site_queue;

pub use self::messages::{LinkCommand, SiteResult, SiteSettable};
pub use self::relay::RelayedCommand;
pub use self::site_queue::{MAX_OPEN_COMMANDS, SiteDevice, SiteDirectory, SiteOffer, SiteQueue};
