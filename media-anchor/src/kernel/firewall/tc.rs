//! Finds the TC ingress filters of other programs, which packets in the bypass would skip.

use std::io;

use super::super::ebpf::PROGRAM;
use super::super::netlink::{Attrs, Bus, NetlinkSocket, NlMsgView, ne32};
use super::expressions::without_nul;
use super::ruleset::Unseen;

const TCMSG_LEN: usize = 20;
/// The parent of the qdiscs `ingress` and `clsact`, and that of their ingress filters.
const INGRESS_QDISC: u32 = 0xffff_fff1;
const INGRESS_FILTERS: u32 = 0xffff_fff2;
const TCA_BPF_NAME: u16 = 7;

/// The socket that reads the filters.
pub(super) struct IngressFilters(NetlinkSocket);

impl IngressFilters {
    pub(super) fn open() -> io::Result<IngressFilters> {
        NetlinkSocket::open(Bus::Route, 0).map(IngressFilters)
    }

    pub(super) fn find_foreign(&mut self) -> Option<Unseen> {
        match self.filtered_device() {
            Ok(device) => device.map(|device| Unseen::Filter { device }),
            Err(error) => Some(Unseen::unreadable("TC", &error)),
        }
    }

    /// The first device with an ingress filter of another program.
    fn filtered_device(&mut self) -> io::Result<Option<u32>> {
        let mut devices = Vec::new();
        self.0.dump(libc::RTM_GETQDISC, &[0; TCMSG_LEN], &[], |message| {
            let qdisc = TcHeader::read(message).filter(|qdisc| qdisc.parent == INGRESS_QDISC);
            devices.extend(qdisc.map(|qdisc| qdisc.device));
        })?;
        for device in devices {
            let header = [0, device, 0, INGRESS_FILTERS, 0].map(u32::to_ne_bytes);
            let mut is_filtered = false;
            let each = |message: &NlMsgView<'_>| is_filtered |= is_foreign_filter(message);
            self.0.dump(libc::RTM_GETTFILTER, header.as_flattened(), &[], each)?;
            if is_filtered {
                return Ok(Some(device));
            }
        }
        Ok(None)
    }
}

/// The fields of `struct tcmsg`.
struct TcHeader {
    device: u32,
    handle: u32,
    parent: u32,
}

impl TcHeader {
    fn read(message: &NlMsgView<'_>) -> Option<TcHeader> {
        let word = |at| ne32(message.after(at));
        Some(TcHeader { device: word(4)?, handle: word(8)?, parent: word(12)? })
    }
}

/// A message without a handle heads the filters of one priority. Before Linux 6.6, the eBPF relay is
/// such a filter itself.
fn is_foreign_filter(message: &NlMsgView<'_>) -> bool {
    let attrs = Attrs::new(message.after(TCMSG_LEN));
    let name = attrs.nested(libc::TCA_OPTIONS).and_then(|options| options.find(TCA_BPF_NAME));
    let is_relay = attrs.find(libc::TCA_KIND) == Some(b"bpf\0")
        && name.is_some_and(|name| without_nul(name) == PROGRAM.as_bytes());
    !is_relay && TcHeader::read(message).is_none_or(|filter| filter.handle != 0)
}

#[cfg(test)]
mod tests {
    use super::super::super::netlink::{Messages, MsgBuf};
    use super::*;

    #[test]
    fn the_filter_of_the_ebpf_relay_is_not_foreign() {
        for (kind, handle, name, is_foreign) in [
            ("bpf", 1, PROGRAM, false),
            ("bpf", 0, "", false),
            ("bpf", 1, "policer", true),
            ("u32", 1, PROGRAM, true),
        ] {
            let header = [0, 2, handle, INGRESS_FILTERS, 0].map(u32::to_ne_bytes);
            let mut buf = MsgBuf::new();
            buf.message(libc::RTM_NEWTFILTER, 0, 1, header.as_flattened());
            buf.attr_str(libc::TCA_KIND, kind);
            let options = buf.nest(libc::TCA_OPTIONS);
            buf.attr_str(TCA_BPF_NAME, name);
            buf.end(options);
            buf.finish();
            let message = Messages::new(buf.bytes()).next().unwrap();
            assert_eq!(is_foreign_filter(&message), is_foreign, "{kind} {handle} {name}");
        }
    }
}
