//! The list of features. No other code outside of a feature's crate and its commands names that feature.

use tidegate_feature::Features;

/// They start in this order, and an MQTT login goes to the first one that recognises it.
pub(crate) const FEATURES: Features = Features(&[
    &tidegate_maintenance::MaintenanceFeature,
    &tidegate_monitoring::MonitoringFeature,
    &tidegate_api::ApiFeature,
    &tidegate_site_file::SiteFileFeature,
    &tidegate_assets::AssetsFeature,
    &tidegate_fleet::FleetFeature,
    &tidegate_dsh::DshFeature,
    &tidegate_ngsi::NgsiFeature,
    &tidegate_influx::InfluxFeature,
    &tidegate_homeassistant::HomeAssistantFeature,
    &tidegate_cumulocity::CumulocityFeature,
]);
