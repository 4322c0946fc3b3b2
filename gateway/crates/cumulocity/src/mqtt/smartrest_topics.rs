//! SmartREST via MQTT. The topic selects the device that the rows apply to: `s/us` is the client's own device, and
//! `s/us/SERIAL` is a child.

use tidegate_core::devices::external_id_index::SERIAL_TYPE;
use tidegate_server::mqtt::codec::Reason;

use super::rest_client::RequestFailure;
use super::smartrest::{
    RowPublisher, RowReply, RowResults, TargetDevice, child_row, declared_name_and_type, error_reply, execute,
};
use super::topic_names::{PERSISTENT, RowTopic};

impl RowTopic {
    /// Executes the rows of a batch of publications. A payload that was too large is `None`.
    pub(super) async fn execute(&self, publisher: RowPublisher<'_>, payloads: &[Option<Vec<u8>>]) -> RowResults {
        let first_payload = payloads.first().and_then(Option::as_deref).unwrap_or_default();
        match self.resolve_device(publisher, first_payload).await {
            Ok(device) => execute(publisher, &device, self.mode, payloads).await,
            Err(DeviceResolutionError { failure, reply, reason }) => {
                publisher.refuse(&failure, first_payload, payloads.len()).await;
                let refusals = (0..payloads.len()).filter_map(|index| Some((index, reason.clone()?))).collect();
                RowResults { replies: vec![reply], refusals, resend_device: None }
            }
        }
    }

    /// Finds the device that the rows apply to. Unknown devices are created, using the name and type in the first
    /// payload.
    async fn resolve_device(
        &self,
        publisher: RowPublisher<'_>,
        payload: &[u8],
    ) -> Result<TargetDevice, DeviceResolutionError> {
        let client = publisher.client;
        let Some(serial) = self.children.last() else {
            let (id, is_new) = client.find_or_create(declared_name_and_type(&client.serial, payload)).await?;
            return Ok(TargetDevice { id: id.to_string(), serial: client.serial.clone(), is_new });
        };
        let existing_device =
            |id: u64, serial: &str| TargetDevice { id: id.to_string(), serial: serial.to_owned(), is_new: false };
        if let Some(id) = client.look_up(SERIAL_TYPE, serial).await? {
            return Ok(existing_device(id, serial));
        }
        let mut device = existing_device(client.find_or_create(None).await?.0, &client.serial);
        for (index, serial) in self.children.iter().enumerate() {
            let mut found = client.look_up(SERIAL_TYPE, serial).await?;
            let is_new = found.is_none();
            if is_new {
                let name_and_type =
                    if index + 1 == self.children.len() { declared_name_and_type(serial, payload) } else { None };
                let row = Some(child_row(serial, name_and_type).into_bytes());
                let results = execute(publisher, &device, PERSISTENT, &[row]).await;
                found = client.look_up(SERIAL_TYPE, serial).await?;
                if let (None, Some(reply)) = (found, results.replies.into_iter().next_back()) {
                    let failure = RequestFailure::invalid(format!("the child '{serial}' cannot be created"));
                    let reason = results.refusals.into_values().next().or_else(|| failure.ack_reason());
                    return Err(DeviceResolutionError { failure: Box::new(failure), reply, reason });
                }
            }
            device = TargetDevice { is_new, ..existing_device(found.ok_or_else(RequestFailure::unexpected)?, serial) };
        }
        Ok(device)
    }
}

/// Why a topic's device could be neither found nor created, with the error row for the client.
struct DeviceResolutionError {
    failure: Box<RequestFailure>,
    reply: RowReply,
    /// The reason in the negative acknowledgements.
    reason: Option<Reason>,
}

impl From<RequestFailure> for DeviceResolutionError {
    fn from(failure: RequestFailure) -> Self {
        Self { reply: error_reply(&failure.message), reason: failure.ack_reason(), failure: Box::new(failure) }
    }
}
