//! The transport of a flow in a record.

use sbc_contract::net::Transport;

use super::{RecordError, wire};

pub(crate) fn transport_out(transport: Transport) -> wire::Transport {
    match transport {
        Transport::Udp => wire::Transport::Udp,
        Transport::Tcp => wire::Transport::Tcp,
        Transport::Tls => wire::Transport::Tls,
        Transport::Ws => wire::Transport::Ws,
        Transport::Wss => wire::Transport::Wss,
        Transport::Sctp => wire::Transport::Sctp,
        Transport::FrontUdp => wire::Transport::FrontUdp,
        Transport::FrontTcp => wire::Transport::FrontTcp,
        Transport::FrontTls => wire::Transport::FrontTls,
        Transport::FrontWs => wire::Transport::FrontWs,
        Transport::FrontWss => wire::Transport::FrontWss,
        Transport::FrontSctp => wire::Transport::FrontSctp,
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
        Ok(wire::Transport::FrontUdp) => Ok(Transport::FrontUdp),
        Ok(wire::Transport::FrontTcp) => Ok(Transport::FrontTcp),
        Ok(wire::Transport::FrontTls) => Ok(Transport::FrontTls),
        Ok(wire::Transport::FrontWs) => Ok(Transport::FrontWs),
        Ok(wire::Transport::FrontWss) => Ok(Transport::FrontWss),
        Ok(wire::Transport::FrontSctp) => Ok(Transport::FrontSctp),
        Err(_) => Err(RecordError::Bad("transport")),
    }
}
