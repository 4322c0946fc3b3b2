//! NATS JetStream: a file-backed stream, and durable pull consumers with explicit acknowledgements. Each client has its
//! own connection.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use async_nats::jetstream::consumer::{AckPolicy, pull};
use async_nats::jetstream::stream::{self, StorageType};
use async_nats::jetstream::{self, Context};
use bytes::Bytes;
use futures_util::StreamExt;
use tokio::runtime::Handle;

use crate::inbox::Inbox;
use crate::peer::NATS;
use crate::process::ChildGuard;
use crate::requests::{RequestTemplate, SendTimes};
use crate::system::{self, Selection, System};
use crate::tenths::WATCHED_VALUES;
use crate::testbed::Testbed;

const STREAM: &str = "measurements";

/// When the server flushes the stream to disk.
#[derive(Clone, Copy)]
pub(crate) enum FlushPolicy {
    /// Every two minutes, so messages are acknowledged before they are flushed.
    Default,
    /// Before each acknowledgement.
    Always,
}

/// A server with one stream, its publisher and its consumers.
pub(crate) struct JetStream {
    server: ChildGuard,
    runtime: Handle,
    publisher: Context,
    inboxes: Vec<Inbox>,
    payloads: Arc<[RequestTemplate]>,
    selection: Selection,
}

impl JetStream {
    pub(crate) fn start(testbed: &Testbed<'_>, consumers: usize, flush: FlushPolicy) -> Result<Self> {
        Self::start_with(testbed, consumers, flush, Selection::All)
    }

    /// Each consumer gets and acknowledges all messages, and records only its tenth.
    pub(crate) fn start_filtering(testbed: &Testbed<'_>) -> Result<Self> {
        Self::start_with(testbed, WATCHED_VALUES.len(), FlushPolicy::Default, Selection::Tenths)
    }

    fn start_with(testbed: &Testbed<'_>, consumers: usize, flush: FlushPolicy, selection: Selection) -> Result<Self> {
        let dir = testbed.new_path();
        let runtime = testbed.runtime.handle();
        let sync_setting = match flush {
            FlushPolicy::Default => "",
            FlushPolicy::Always => "sync_interval: always\n",
        };
        let (server, address) = NATS.start(testbed, &dir, |address| {
            format!("listen: \"{address}\"\njetstream {{\nstore_dir: \"{}\"\n{sync_setting}}}\n", dir.display())
        })?;
        let url = format!("nats://{address}");
        let inboxes: Vec<Inbox> = (0..consumers).map(|_| Inbox::default()).collect();
        let publisher = runtime.block_on(async {
            let publisher = jetstream::new(async_nats::connect(&url).await?);
            let config = stream::Config { name: STREAM.into(), storage: StorageType::File, ..Default::default() };
            publisher.create_stream(config).await?;
            for (number, inbox) in inboxes.iter().enumerate() {
                consume(&url, number, selection, inbox.clone(), testbed.sent.clone()).await?;
            }
            anyhow::Ok(publisher)
        })?;
        Ok(Self { server, runtime: runtime.clone(), publisher, inboxes, payloads: selection.payloads(), selection })
    }
}

/// Creates a consumer, and spawns a task that records and acknowledges its messages.
async fn consume(url: &str, number: usize, selection: Selection, inbox: Inbox, sent: Arc<SendTimes>) -> Result<()> {
    let stream = jetstream::new(async_nats::connect(url).await?).get_stream(STREAM).await?;
    let config = pull::Config {
        durable_name: Some(format!("consumer{number}")),
        ack_policy: AckPolicy::Explicit,
        ..Default::default()
    };
    let mut messages = stream.create_consumer(config).await?.messages().await?;
    tokio::spawn(async move {
        let outcome: Result<()> = async {
            while let Some(message) = messages.next().await {
                let message = message?;
                if selection == Selection::All || WATCHED_VALUES[number].is_too_high(&message.payload) {
                    inbox.lock().record(&message.payload, &sent, Instant::now());
                }
                message.ack().await.map_err(|error| anyhow!(error))?;
            }
            Ok(())
        }
        .await;
        inbox.set_outcome(outcome);
    });
    Ok(())
}

impl System for JetStream {
    fn processes(&self) -> &[ChildGuard] {
        std::slice::from_ref(&self.server)
    }

    fn inboxes(&self) -> Vec<&Inbox> {
        self.inboxes.iter().collect()
    }

    fn selection(&self) -> Selection {
        self.selection
    }

    fn publish(&self, sent: &Arc<SendTimes>, duration: Duration) -> Result<u64> {
        let publisher = self.publisher.clone();
        let send = move |payload: Bytes| {
            let publisher = publisher.clone();
            async move {
                publisher.publish(STREAM, payload).await?.await?;
                Ok(())
            }
        };
        self.runtime.block_on(system::publish(self.payloads.clone(), sent.clone(), duration, send))
    }
}
