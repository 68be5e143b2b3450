//! The transport of a flow in a record.

use sbc_core::net::Transport;

use super::{RecordError, wire};

pub(crate) fn transport_out(transport: Transport) -> wire::Transport {
    match transport {
        Transport::Udp => wire::Transport::Udp,
        Transport::Tcp => wire::Transport::Tcp,
        Transport::Tls => wire::Transport::Tls,
        Transport::Ws => wire::Transport::Ws,
        Transport::Wss => wire::Transport::Wss,
        Transport::Sctp => wire::Transport::Sctp,
    }
}

pub(crate) fn transport_in(transport: i32) -> Result<Transport, RecordError> {
    match wire::Transport::try_from(transport) {
        Ok(wire::Transport::Udp) => Ok(Transport::Udp),
        Ok(wire::Transport::Tcp) => Ok(Transport::Tcp),
        Ok(wire::Transport::Tls) => Ok(Transport::Tls),
        Ok(wire::Transport::Ws) => Ok(Transport::Ws),
        Ok(wire::Transport::Wss) => Ok(Transport::Wss),
        Ok(wire::Transport::Sctp) => Ok(Transport::Sctp),
        Err(_) => Err(RecordError::Bad("transport")),
    }
}
