//! Asks connection tracking whether the host translates a flow (NAT).
//!
//! The rules cannot tell that: they see only the first packet of a connection, which may have come
//! from the other side or before the rules changed.

use std::io;
use std::net::SocketAddr;

use super::super::netlink::{Attrs, Bus, MsgBuf, NLM_F_REQUEST, NetlinkSocket, be32};

/// `IPCTNL_MSG_CT_GET` in the subsystem `NFNL_SUBSYS_CTNETLINK`.
const GET: u16 = 0x0101;
const NFGENMSG_LEN: usize = 4;
const TUPLE: u16 = 1;
const STATUS: u16 = 3;
const TUPLE_ADDRESSES: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
/// `IPS_SRC_NAT` and `IPS_DST_NAT`.
const TRANSLATED: u32 = 0x30;

pub(super) struct Conntrack(NetlinkSocket);

impl Conntrack {
    pub(super) fn open() -> io::Result<Conntrack> {
        NetlinkSocket::open(Bus::Netfilter, 0).map(Conntrack)
    }

    /// Whether the UDP connection between our port and a peer is translated, whichever side began it.
    /// `None` if the kernel has no entry for it.
    pub(super) fn is_translated(&mut self, local: SocketAddr, peer: SocketAddr) -> Option<bool> {
        let (mut request, seq) = (MsgBuf::new(), self.0.next_seq());
        let (family, source_kind) = if local.is_ipv4() { (2, 1) } else { (10, 3) };
        request.message(GET, NLM_F_REQUEST, seq, &[family, 0, 0, 0]);
        let tuple = request.nest(TUPLE);
        let addresses = request.nest(TUPLE_ADDRESSES);
        request.attr_ip(source_kind, local.ip());
        request.attr_ip(source_kind + 1, peer.ip());
        request.end(addresses);
        let protocol = request.nest(TUPLE_PROTOCOL);
        request.attr(1, &[17]);
        request.attr(2, &local.port().to_be_bytes());
        request.attr(3, &peer.port().to_be_bytes());
        request.end(protocol);
        request.end(tuple);
        request.finish();
        let status = self.0.ask(&request, seq, |reply| match reply.errno() {
            Some(_) => None,
            None => Attrs::new(reply.after(NFGENMSG_LEN)).find(STATUS).and_then(be32),
        });
        Some(status?? & TRANSLATED != 0)
    }
}
