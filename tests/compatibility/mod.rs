//! The APIs of InfluxDB, NGSI-LD and the Data Services Hub, with its streams and Kafka.

mod api_clients;
pub(crate) mod influx;
mod kafka;
mod messaging_copy;
mod messaging_http;
mod messaging_mqtt;
pub(crate) mod ngsi;
mod streams;
