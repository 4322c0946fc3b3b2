//! Cumulocity's clients over MQTT: devices, and consumers of Notifications 2.0.

mod consumer_filter;
mod consumer_session;
mod device_identity;
mod device_session;
mod json_readers;
mod json_topics;
mod limits;
mod login;
mod object_batch;
mod operation_delivery;
mod publication_queue;
mod rest_client;
mod session_losses;
mod smartrest;
mod smartrest_topics;
mod temporary_consumer;
mod topic_consumer;
mod topic_names;

pub(crate) use self::login::{CumulocitySessionFactory, DeviceRegistrar};
pub(crate) use self::temporary_consumer::remove_temporary_consumers;
