//! The two interfaces of a relay in the middle namespace.

use std::net::{IpAddr, Ipv4Addr};

use media_anchor::InterfaceId;
use media_anchor::config::{Config, Dscp, MediaAddr, MediaInterface};

pub(crate) const SIDES: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(10, 1, 0, 1)), IpAddr::V4(Ipv4Addr::new(10, 2, 0, 1))];

pub(crate) fn config() -> Config {
    let interface = |(id, ip)| MediaInterface {
        id: InterfaceId(id),
        group: 0,
        v4: Some(MediaAddr { local: ip, advertise: ip }),
        v6: None,
        ports: 10_000..=29_999,
        dscp: Dscp::default(),
    };
    Config::new((0..).zip(SIDES).map(interface).collect())
}
