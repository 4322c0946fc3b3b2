//! A consumer that collects all notifications about one device.

use super::{Consumer, Frame, Gateway, event, object_subscription};

pub(crate) struct DeviceObserver {
    device: String,
    consumer: Consumer,
}

impl DeviceObserver {
    pub(crate) async fn new(gateway: &Gateway, device: &str) -> Self {
        let topic = format!("witness{device}");
        let apis = ["measurements", "events", "alarms", "operations", "managedobjects"];
        gateway.subscribe(&object_subscription(&topic, device, &apis)).await;
        Self { device: device.to_owned(), consumer: gateway.consumer(&topic, "witness").await }
    }

    /// Returns the notifications caused by all requests completed since the last call. Posts a marker event to find the
    /// end.
    pub(crate) async fn drain(&mut self, gateway: &Gateway) -> Vec<Frame> {
        let marker = gateway.post("/event/events", &event(&self.device, "end of hearing", "x"));
        marker.header("X-Cumulocity-Processing-Mode", "TRANSIENT").await.expect(201);
        let mut frames = Vec::new();
        loop {
            let frame = self.consumer.receive().await;
            if frame.body.contains("end of hearing") {
                return frames;
            }
            frames.push(frame);
        }
    }
}

impl Frame {
    /// The API and the action, as in `events CREATE`.
    pub(crate) fn api_and_action(&self) -> String {
        format!("{} {}", self.description.split('/').nth(2).unwrap(), self.action)
    }

    /// The object's path in the REST API.
    pub(crate) fn path(&self) -> String {
        let link = self.json()["self"].as_str().unwrap().to_owned();
        format!("/{}", link.splitn(4, '/').nth(3).unwrap())
    }
}
