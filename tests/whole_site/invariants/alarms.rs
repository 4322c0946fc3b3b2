//! The centre has the site's open alarms, and no others for it.

use serde_json::Value;

use crate::whole_site::site::Site;

pub(crate) async fn violations(site: &Site) -> Vec<String> {
    let at_site = describe(&site.gateway.get("/alarm/alarms?resolved=false&pageSize=100").await.expect(200).json());
    let at_centre = describe(&site.centre.get("/tidegate/v1/sites/north").await.expect(200).json());
    if at_site == at_centre {
        return Vec::new();
    }
    vec![format!("the site has the alarms {at_site:?}, but the centre has {at_centre:?}")]
}

fn describe(page: &Value) -> Vec<String> {
    let alarms = page["alarms"].as_array().into_iter().flatten();
    let mut alarms: Vec<_> = alarms.map(|alarm| format!("{} {}", alarm["severity"], alarm["text"])).collect();
    alarms.sort();
    alarms
}
