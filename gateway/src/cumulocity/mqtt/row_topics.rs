//! SmartREST via MQTT. The topic selects the device that the rows apply to: `s/us` is the client's own device, and
//! `s/us/SERIAL` is a child.

use super::identity::SERIAL;
use super::requests::Failure;
use super::smartrest::{Device, Publisher, Reply, Response, carry_out, child_row, error, new_device};
use super::topic_names::{PERSISTENT, RowTopic};

impl RowTopic {
    /// Executes the rows of a batch of publications. A payload that was too large is `None`.
    pub(super) async fn carry_out(&self, publisher: Publisher<'_>, payloads: &[Option<Vec<u8>>]) -> Response {
        let first = payloads.first().and_then(Option::as_deref).unwrap_or_default();
        match self.device(publisher, first).await {
            Ok(device) => carry_out(publisher, &device, self.mode, payloads).await,
            Err(NoDevice { failure, reply }) => {
                publisher.refuse(&failure, first, payloads.len()).await;
                Response { replies: vec![reply], resend: None }
            }
        }
    }

    /// Finds the device that the rows apply to. Unknown devices are created, using the name and type in the first
    /// payload.
    async fn device(&self, publisher: Publisher<'_>, payload: &[u8]) -> Result<Device, NoDevice> {
        let client = publisher.client;
        let Some(serial) = self.children.last() else {
            let (id, is_new) = client.find_or_create(new_device(&client.serial, payload)).await?;
            return Ok(Device { id: id.to_string(), serial: client.serial.clone(), is_new });
        };
        let known = |id: u64, serial: &str| Device { id: id.to_string(), serial: serial.to_owned(), is_new: false };
        if let Some(id) = client.look_up(SERIAL, serial).await? {
            return Ok(known(id, serial));
        }
        let mut device = known(client.find_or_create(None).await?.0, &client.serial);
        for (at, serial) in self.children.iter().enumerate() {
            let mut found = client.look_up(SERIAL, serial).await?;
            let is_new = found.is_none();
            if is_new {
                let described = if at + 1 == self.children.len() { new_device(serial, payload) } else { None };
                let row = Some(child_row(serial, described).into_bytes());
                let refused = carry_out(publisher, &device, PERSISTENT, &[row]).await;
                found = client.look_up(SERIAL, serial).await?;
                if let (None, Some(reply)) = (found, refused.replies.into_iter().next_back()) {
                    return Err(NoDevice {
                        failure: Failure::invalid(format!("the child '{serial}' cannot be created")),
                        reply,
                    });
                }
            }
            device = Device { is_new, ..known(found.ok_or_else(Failure::unexpected)?, serial) };
        }
        Ok(device)
    }
}

/// Why a topic's device could be neither found nor created, with the error row for the client.
struct NoDevice {
    failure: Failure,
    reply: Reply,
}

impl From<Failure> for NoDevice {
    fn from(failure: Failure) -> Self {
        Self { reply: error(&failure.message), failure }
    }
}
