//! Local time at the site: its zone, its sunrise and sunset, and daily schedules. All instants are Unix milliseconds.

mod schedule;
mod site;
mod sun;
#[cfg(test)]
mod tests;

pub(crate) use self::schedule::Schedule;
pub use self::site::{Calendar, SiteSettings};
