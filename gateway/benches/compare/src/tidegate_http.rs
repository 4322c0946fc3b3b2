//! Tidegate over HTTP: TRANSIENT measurements go to WebSocket consumers. Each message is flushed before its 201.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::gateway::Gateway;
use crate::http_client::HttpClient;
use crate::inbox::Inbox;
use crate::load::Load;
use crate::process::ChildGuard;
use crate::requests::{MAX_SEQUENCE_NUMBERS, RequestTemplate, SendTimes, TYPES, body, now};
use crate::scenario::{SUBSCRIPTION, Scenario, create_token};
use crate::system::{DEVICES, IN_FLIGHT, System};
use crate::testbed::Testbed;
use crate::websocket_consumer::BackgroundConsumer;

const MODE: &str = "TRANSIENT";

/// A gateway with one subscription, and its consumers.
pub(crate) struct TidegateHttp {
    gateway: Gateway,
    consumers: Vec<BackgroundConsumer>,
    requests: Arc<[RequestTemplate]>,
}

impl TidegateHttp {
    pub(crate) fn start(testbed: &Testbed<'_>, consumers: usize, per_request: usize) -> Result<Self> {
        let gateway = testbed.start_gateway(&testbed.run.current, &[])?;
        let Scenario { devices, .. } = Scenario::set_up(gateway.http, DEVICES, None)?;
        let mut client = HttpClient::connect(gateway.http)?;
        let connect = |number| {
            let token = create_token(&mut client, SUBSCRIPTION, &format!("consumer{number}"))?;
            BackgroundConsumer::connect(gateway.http, &token, testbed.sent.clone())
        };
        let consumers = (0..consumers).map(connect).collect::<Result<_>>()?;
        let time = now();
        let typed: Vec<(&String, &str)> = devices.iter().zip(TYPES.into_iter().cycle()).collect();
        let requests = typed.chunks_exact(per_request).map(|batch| match batch {
            [(device, type_)] => RequestTemplate::single(device, type_, &time, MODE),
            batch => RequestTemplate::collection(batch.iter().map(|(device, type_)| body(device, type_, &time)), MODE),
        });
        Ok(Self { gateway, consumers, requests: requests.collect() })
    }
}

impl System for TidegateHttp {
    fn processes(&self) -> &[ChildGuard] {
        std::slice::from_ref(&self.gateway.process)
    }

    fn inboxes(&self) -> Vec<&Inbox> {
        self.consumers.iter().map(|consumer| &consumer.inbox).collect()
    }

    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64> {
        let (to, requests) = (self.gateway.http, &self.requests);
        // Larger requests use fewer connections, so that the same number of messages is in flight.
        let in_flight = IN_FLIGHT / requests[0].sequence_count() as usize;
        let load =
            Load { to, requests, sent, in_flight, max_messages: MAX_SEQUENCE_NUMBERS, per_second: None, duration };
        Ok(load.run()?.created)
    }
}
