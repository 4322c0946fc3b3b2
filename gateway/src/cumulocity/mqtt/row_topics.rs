//! SmartREST via MQTT: the topic names the device that rows are about, `s/us` the client's own and `s/us/SERIAL` a child.

use super::identity::SERIAL;
use super::requests::Failure;
use super::smartrest::{Device, Publisher, Reply, Response, carry_out, child_row, error, new_device};
use super::topic_names::{PERSISTENT, RowTopic};

impl RowTopic {
    /// Carries out the rows of publications, of which those are none that were too long.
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

    /// Whom the rows are about. Who is unknown is made, as the first payload says.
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

/// Why the device of a topic was neither found nor created, and the row that tells the client.
struct NoDevice {
    failure: Failure,
    reply: Reply,
}

impl From<Failure> for NoDevice {
    fn from(failure: Failure) -> Self {
        Self { reply: error(&failure.message), failure }
    }
}
