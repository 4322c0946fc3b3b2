//! The metrics of a central gateway's sites.

use tidegate_base::declare_metrics;

declare_metrics! {
    section "sites" {
        pub(crate) SITE_CONNECTED: Gauge = "tidegate_site_connected", labels: [site], unit: "0 or 1",
            help: "Whether the site's heartbeats arrive.",
            alert: "0 for several minutes.";
        pub(crate) SITE_REFUSED: Gauge = "tidegate_site_refused", labels: [site], unit: "0 or 1",
            help: "Whether the site has reached a limit in the last 15 minutes.",
            alert: "1.";
        pub(crate) SITE_STORED_BYTES: Gauge = "tidegate_site_stored_bytes", labels: [site], unit: "bytes",
            help: "An estimate of the site's data in this database.";
        pub(crate) SITE_LIMIT_BYTES: Gauge = "tidegate_site_limit_bytes", labels: [site], unit: "bytes",
            help: "The site's share of this database.";
        pub(crate) SITE_PROBLEMS: Gauge = "tidegate_site_problems", labels: [site], unit: "problems",
            help: "The problems in the site's own status.",
            alert: "Above 0.";
        pub(crate) SITE_BACKLOG_MESSAGES: Gauge = "tidegate_site_backlog_messages", labels: [site], unit: "messages",
            help: "Messages that wait at the site.",
            alert: "It keeps growing.";
        pub(crate) SITE_DISK_RATIO: Gauge = "tidegate_site_disk_ratio", labels: [site], unit: "0 to 1",
            help: "How full the site's own database is.";
    }
}
