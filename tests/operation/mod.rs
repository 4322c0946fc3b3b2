//! Running a gateway: startup, the site file, limits, monitoring, and the link to a central gateway.

mod console_files;
mod json_trees;
mod limits;
pub(crate) mod link;
pub(crate) mod monitoring;
pub(crate) mod observability;
mod overview;
mod problem_alarms;
mod site_file;
pub(crate) mod sites;
pub(crate) mod small_machines;
mod startup;
mod systemd;
