//! Services that take a list of operations. Lists are split by the server's limits, and sent one part at a time.

use std::cell::Cell;

use super::client::{Client, Timeout};
use super::service::Service;
use crate::binary::{DataValue, Error, NodeId, Reader, Result, Status, Value, Writer, status};

pub(crate) const MAX_OPERATIONS: usize = 250;
const READ_LIMIT_ID: NodeId = NodeId::standard(11_705);
const TRANSLATE_LIMIT_ID: NodeId = NodeId::standard(11_712);
const MONITOR_LIMIT_ID: NodeId = NodeId::standard(11_714);
const NO_TIMESTAMPS: u32 = 3;

/// A request with fewer operations may succeed, or isolate the one that causes this.
pub(crate) const WORTH_SPLITTING: [Status; 7] = [
    status::TOO_MANY_OPERATIONS,
    status::REQUEST_TOO_LARGE,
    status::RESPONSE_TOO_LARGE,
    status::TCP_MESSAGE_TOO_LARGE,
    status::ENCODING_LIMITS_EXCEEDED,
    status::ENCODING_ERROR,
    status::INTERNAL_ERROR,
];

#[derive(Clone, Copy)]
pub(crate) enum Attribute {
    Value = 13,
    DataType = 14,
    ValueRank = 15,
    UserAccessLevel = 18,
}

/// Where the server gets the values of a read.
#[derive(Clone, Copy)]
pub(crate) enum ValueSource {
    Equipment,
    /// If the server has no cached value, it still asks the equipment.
    Cache,
}

/// The result of one operation: a reader at its start, or why its whole request has failed.
pub(crate) type OperationResult<'a, 'b> = std::result::Result<&'a mut Reader<'b>, Status>;

/// A service, and how many operations it takes at once.
pub(crate) struct BatchService {
    service: Service,
    limit: Cell<usize>,
}

impl BatchService {
    /// `parameters` precede the operations in each request. `accept` is called once for each operation, in order.
    pub(crate) async fn call(
        &self,
        client: &Client,
        timeout: Timeout,
        parameters: &Writer,
        mut operations: &[Writer],
        accept: &mut dyn FnMut(OperationResult<'_, '_>) -> Result<()>,
    ) -> Result<()> {
        let mut count = MAX_OPERATIONS;
        while !operations.is_empty() {
            count = count.min(self.limit.get()).min(operations.len());
            let mut request = Writer::default();
            request.raw(&parameters.0).length(count);
            for operation in &operations[..count] {
                request.raw(&operation.0);
            }
            let response = async { client.response(client.send(self.service, &request, timeout)?).await };
            match response.await {
                Ok(response) => {
                    let mut body = response.body();
                    body.expect_results(count)?;
                    (0..count).try_for_each(|_| accept(Ok(&mut body)))?;
                }
                Err(Error::Refused(_, status)) if count > 1 && WORTH_SPLITTING.contains(&status) => {
                    count /= 2;
                    if status == status::TOO_MANY_OPERATIONS {
                        self.limit.set(count);
                    }
                    continue;
                }
                Err(Error::Refused(_, status)) => (0..count).try_for_each(|_| accept(Err(status)))?,
                Err(error) => return Err(error),
            }
            operations = &operations[count..];
            count *= 2;
        }
        Ok(())
    }
}

pub(crate) struct Operations {
    read: BatchService,
    pub(crate) translate: BatchService,
    pub(crate) monitor: BatchService,
}

impl Operations {
    pub(crate) fn new() -> Self {
        let batch = |service| BatchService { service, limit: Cell::new(MAX_OPERATIONS) };
        Self {
            read: batch(Service::Read),
            translate: batch(Service::TranslateBrowsePaths),
            monitor: batch(Service::CreateMonitoredItems),
        }
    }

    pub(crate) async fn read_limits(&self, client: &Client) -> Result<()> {
        let nodes = [READ_LIMIT_ID, TRANSLATE_LIMIT_ID, MONITOR_LIMIT_ID];
        let limits = self.read(client, &nodes, Attribute::Value).await?;
        for (batch, limit) in [&self.read, &self.translate, &self.monitor].into_iter().zip(limits) {
            if let Value::Unsigned(limit @ 1..) = limit.value {
                batch.limit.set(limit.min(MAX_OPERATIONS as u64) as usize);
            }
        }
        Ok(())
    }

    /// Reads what the server knows without asking equipment. Returns one result for each node.
    pub(crate) async fn read(&self, client: &Client, nodes: &[NodeId], attribute: Attribute) -> Result<Vec<DataValue>> {
        self.read_with(client, nodes, attribute, ValueSource::Equipment, Timeout::DEFAULT).await
    }

    pub(crate) async fn read_with(
        &self,
        client: &Client,
        nodes: &[NodeId],
        attribute: Attribute,
        source: ValueSource,
        timeout: Timeout,
    ) -> Result<Vec<DataValue>> {
        let operations: Vec<_> = nodes.iter().map(|node| read_operation(node, attribute)).collect();
        let mut values = Vec::new();
        let mut accept = |result: OperationResult<'_, '_>| {
            values.push(match result {
                Ok(reader) => reader.data_value()?,
                Err(status) => DataValue::failed(status),
            });
            Ok(())
        };
        self.read.call(client, timeout, &read_parameters(source), &operations, &mut accept).await?;
        Ok(values)
    }
}

pub(crate) fn read_parameters(source: ValueSource) -> Writer {
    let max_age_ms = match source {
        ValueSource::Equipment => 0,
        ValueSource::Cache => i32::MAX,
    };
    let mut parameters = Writer::default();
    parameters.f64(max_age_ms.into());
    parameters.u32(NO_TIMESTAMPS);
    parameters
}

/// Returns a ReadValueId.
pub(crate) fn read_operation(node: &NodeId, attribute: Attribute) -> Writer {
    let mut operation = Writer::default();
    operation.node_id(node).u32(attribute as u32);
    operation.null(); // indexRange
    operation.u16(0).null(); // dataEncoding
    operation
}
