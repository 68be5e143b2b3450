//! Finds the trunk that a packet comes from, by the longest matching source network of its
//! interface.
//!
//! A lookup needs one hash probe per prefix length in use, longest first. Addresses that the names of
//! peers resolve to are in `addresses.rs`.

use std::net::IpAddr;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use smallvec::SmallVec;

use super::trunk::{Source, TrunkId};
use crate::net::{InterfaceId, Transport};

type Candidates = SmallVec<(Source, TrunkId), 1>;

/// All configured source networks.
#[derive(Debug, Default)]
pub(super) struct Sources {
    nets: HashMap<(InterfaceId, Cidr), Candidates>,
    /// Prefix lengths in use, longest first.
    lens_v4: Vec<u8>,
    lens_v6: Vec<u8>,
}

impl Sources {
    /// Adds a source; fails with the trunk that already has the same one.
    pub(super) fn add(
        &mut self,
        interface: InterfaceId,
        source: Source,
        trunk: TrunkId,
    ) -> Result<(), TrunkId> {
        let candidates = self.nets.entry((interface, source.net)).or_default();
        if let Some((_, other)) = candidates.iter().find(|(s, _)| *s == source) {
            return if *other == trunk { Ok(()) } else { Err(*other) };
        }
        candidates.push((source, trunk));
        // The most specific source first: with port, then with transport.
        candidates.sort_by_key(|(s, _)| (s.port.is_none(), s.transport.is_none()));
        let lens = if source.net.addr().is_ipv4() { &mut self.lens_v4 } else { &mut self.lens_v6 };
        if let Err(at) = lens.binary_search_by(|l| source.net.prefix_len().cmp(l)) {
            lens.insert(at, source.net.prefix_len());
        }
        Ok(())
    }

    pub(super) fn find(
        &self,
        interface: InterfaceId,
        transport: Transport,
        addr: IpAddr,
        port: u16,
    ) -> Option<TrunkId> {
        let addr = addr.to_canonical();
        let lens = if addr.is_ipv4() { &self.lens_v4 } else { &self.lens_v6 };
        lens.iter().find_map(|&len| {
            let candidates = self.nets.get(&(interface, Cidr::new(addr, len)))?;
            let fits = |s: &Source| {
                s.transport.is_none_or(|t| t == transport.plain())
                    && s.port.is_none_or(|p| p == port)
            };
            candidates.iter().find(|(s, _)| fits(s)).map(|&(_, trunk)| trunk)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const IN: InterfaceId = InterfaceId(0);
    const OUT: InterfaceId = InterfaceId(1);

    fn source(net: &str) -> Source {
        Source { net: net.parse().unwrap(), transport: None, port: None }
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn the_longest_network_on_the_interface_wins() {
        let mut s = Sources::default();
        s.add(IN, source("10.0.0.0/8"), TrunkId(1)).unwrap();
        s.add(IN, source("10.1.0.0/16"), TrunkId(2)).unwrap();
        s.add(IN, source("10.1.2.3"), TrunkId(3)).unwrap();
        s.add(IN, source("2001:db8::/32"), TrunkId(4)).unwrap();
        s.add(OUT, source("0.0.0.0/0"), TrunkId(5)).unwrap();
        let find = |i, a| s.find(i, Transport::Udp, ip(a), 5060);
        assert_eq!(find(IN, "10.9.9.9"), Some(TrunkId(1)));
        assert_eq!(find(IN, "10.1.9.9"), Some(TrunkId(2)));
        assert_eq!(find(IN, "::ffff:10.1.2.3"), Some(TrunkId(3)));
        assert_eq!(find(IN, "2001:db8:1::1"), Some(TrunkId(4)));
        assert_eq!(find(IN, "192.0.2.1"), None);
        assert_eq!(find(OUT, "10.1.2.3"), Some(TrunkId(5)));
    }

    #[test]
    fn port_and_transport_distinguish_trunks_of_one_address() {
        let mut s = Sources::default();
        let base = source("192.0.2.1");
        s.add(IN, base, TrunkId(1)).unwrap();
        s.add(IN, Source { transport: Some(Transport::Tcp), ..base }, TrunkId(2)).unwrap();
        s.add(IN, Source { port: Some(5070), ..base }, TrunkId(3)).unwrap();
        assert_eq!(s.find(IN, Transport::Udp, ip("192.0.2.1"), 5060), Some(TrunkId(1)));
        assert_eq!(s.find(IN, Transport::Tcp, ip("192.0.2.1"), 40000), Some(TrunkId(2)));
        assert_eq!(s.find(IN, Transport::Udp, ip("192.0.2.1"), 5070), Some(TrunkId(3)));
        assert_eq!(s.add(IN, base, TrunkId(9)), Err(TrunkId(1)));
        assert_eq!(s.add(IN, base, TrunkId(1)), Ok(()));
    }
}
