//! Limits on the sum of all connections: their number, and the memory of their buffers.
//!
//! Each connection has an owner: its address at first, and its user after the login. At a limit, the owner that holds
//! the most loses a connection, so that one client cannot shut the others out.

mod buffer_budget;
mod connection_handle;
mod holders;
mod offenders;
mod packet_budget;
mod pipeline_budget;
mod slots;

use std::sync::Arc;

pub(crate) use self::buffer_budget::{BufferBudget, BufferCharge, FREE_BUFFER_BYTES};
pub(crate) use self::connection_handle::ConnectionHandle;
pub use self::offenders::{ConnectionLimit, ConnectionOwner, Offender, offenders};
pub(crate) use self::packet_budget::{PacketBudget, PacketReservation};
pub(crate) use self::pipeline_budget::{PipelineBudget, PipelineShare};
pub(crate) use self::slots::{ConnectionSlot, ConnectionSlots};

/// The memory budgets that the connections of all listeners share. Cheap to clone.
#[derive(Clone)]
pub struct ConnectionMemory {
    pub(crate) packets: Arc<PacketBudget>,
    pub(crate) pipelines: Arc<PipelineBudget>,
    pub(crate) buffers: Arc<BufferBudget>,
}

impl ConnectionMemory {
    /// Creates budgets of `packet_bytes` for incoming MQTT packets, and of `buffer_bytes` for all other buffers.
    #[must_use]
    pub fn new(packet_bytes: usize, buffer_bytes: usize) -> Self {
        let pipeline_bytes = packet_bytes / 4;
        Self {
            packets: Arc::new(PacketBudget::new(packet_bytes - pipeline_bytes)),
            pipelines: Arc::new(PipelineBudget::new(pipeline_bytes)),
            buffers: Arc::new(BufferBudget::new(buffer_bytes)),
        }
    }
}
