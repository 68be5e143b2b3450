//! The fields of a media packet as the firewall would see them.
//!
//! Fragments and packets with IP options or extension headers always take the network stack, so the
//! packet here is never one of them.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use smallvec::SmallVec;

use super::ruleset::{Device, End, Field};
use super::value::{Byte, Value, exact, port_between};

const UDP: u8 = 17;
const DEVICE_NAME_LEN: usize = 16;
/// The longest value that a rule loads: all its registers.
pub(super) const LOAD_MAX: usize = 64;

/// Any packet of one direction of a flow, or of all flows in a range of our ports.
#[derive(Clone)]
pub(super) struct Packet<'d> {
    pub(super) is_outbound: bool,
    pub(super) local: IpAddr,
    pub(super) local_ports: RangeInclusive<u16>,
    /// `None` stands for any peer.
    pub(super) peer: Option<SocketAddr>,
    /// The index and the name of the device that leads to the peer. `None` stands for any device.
    pub(super) device: Option<(u32, &'d str)>,
    /// The DSCP that we give outbound packets, if it is known.
    pub(super) dscp: Option<u8>,
}

/// The fields that rules can change while the packet passes them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Metadata {
    pub(super) mark: [Byte; 4],
    /// The lowest byte of `ct state`.
    pub(super) connection: Byte,
}

impl Metadata {
    pub(super) const ESTABLISHED: Byte = Byte::exact(2);
    pub(super) const NEW: Byte = Byte::exact(8);
    pub(super) const UNTRACKED: Byte = Byte::exact(64);

    pub(super) fn either(self, other: Metadata) -> Metadata {
        Metadata {
            mark: [0, 1, 2, 3].map(|at| self.mark[at].either(other.mark[at])),
            connection: self.connection.either(other.connection),
        }
    }
}

impl Packet<'_> {
    pub(super) fn load(&self, field: Field, metadata: &Metadata) -> Value {
        let is_ipv4 = self.local.is_ipv4();
        match field {
            Field::Network { offset, len } => part(&self.ip_header(), offset, len),
            Field::Transport { offset, len } => part(&self.udp_header(), offset, len),
            Field::Address(end) => self.address(end),
            Field::EtherType => exact(if is_ipv4 { &[0x08, 0x00] } else { &[0x86, 0xdd] }),
            Field::Family => exact(if is_ipv4 { &[2] } else { &[10] }),
            Field::Protocol => exact(&[UDP]),
            // PACKET_HOST
            Field::PacketType => exact(&[0]),
            Field::Mark => Value::from(&metadata.mark[..]),
            Field::DeviceIndex(device) => match self.device(device) {
                Some((index, _)) => exact(&index.to_ne_bytes()),
                None => SmallVec::from([Byte::PER_FLOW; 4]),
            },
            Field::DeviceName(device) => self.device_name(device),
            Field::ConnectionState => {
                let mut state = SmallVec::from([Byte::ZERO; 4]);
                state[if cfg!(target_endian = "little") { 0 } else { 3 }] = metadata.connection;
                state
            }
            Field::AddressType(end) => exact(&u32::from(self.address_type(end)).to_ne_bytes()),
            Field::AddressTypeBit(end) => exact(&(1u16 << self.address_type(end)).to_ne_bytes()),
            Field::HasReturnRoute => exact(&[1]),
            Field::PerFlow => SmallVec::from([Byte::PER_FLOW; 16]),
            Field::PerPacket => SmallVec::from([Byte::PER_PACKET; 16]),
        }
    }

    fn is_local(&self, end: End) -> bool {
        (end == End::Source) == self.is_outbound
    }

    fn address_type(&self, end: End) -> u8 {
        if self.is_local(end) { libc::RTN_LOCAL } else { libc::RTN_UNICAST }
    }

    fn address(&self, end: End) -> Value {
        let address =
            if self.is_local(end) { Some(self.local) } else { self.peer.map(|it| it.ip()) };
        match address {
            Some(IpAddr::V4(ip)) => exact(&ip.octets()),
            Some(IpAddr::V6(ip)) => exact(&ip.octets()),
            None => smallvec::from_elem(Byte::PER_FLOW, if self.local.is_ipv4() { 4 } else { 16 }),
        }
    }

    fn port(&self, end: End) -> [Byte; 2] {
        match self.peer {
            _ if self.is_local(end) => {
                port_between(*self.local_ports.start(), *self.local_ports.end())
            }
            Some(peer) => port_between(peer.port(), peer.port()),
            None => [Byte::PER_FLOW; 2],
        }
    }

    /// An inbound packet has no output device, and an outbound one no input device.
    fn device(&self, device: Device) -> Option<(u32, &str)> {
        if (device == Device::Output) == self.is_outbound { self.device } else { Some((0, "")) }
    }

    fn device_name(&self, device: Device) -> Value {
        let Some((_, name)) = self.device(device) else {
            return SmallVec::from([Byte::PER_FLOW; DEVICE_NAME_LEN]);
        };
        let mut name = exact(name.as_bytes());
        name.resize(DEVICE_NAME_LEN, Byte::ZERO);
        name
    }

    /// The byte with DSCP and ECN as a value, a mask of unknown bits, and whether those vary.
    fn traffic_class(&self) -> (u8, u8, bool) {
        match self.dscp {
            _ if !self.is_outbound => (0, 0xff, true),
            Some(dscp) => (dscp << 2, 0, false),
            None => (0, 0xfc, false),
        }
    }

    fn ip_header(&self) -> smallvec::SmallVec<Byte, 40> {
        const ANY: Byte = Byte::PER_PACKET;
        let (class, unknown, varies) = self.traffic_class();
        let mut header = smallvec::SmallVec::new();
        if self.local.is_ipv4() {
            let class = Byte::partial(class, unknown, varies);
            header.extend([Byte::exact(0x45), class, ANY, ANY, ANY, ANY]);
            // Of the fields for fragments, only "don't fragment" may be set.
            header.extend([
                Byte::partial(0, 0x40, true),
                Byte::ZERO,
                ANY,
                Byte::exact(UDP),
                ANY,
                ANY,
            ]);
        } else {
            header.push(Byte::partial(0x60 | class >> 4, unknown >> 4, varies));
            header.push(Byte::partial(class << 4, unknown << 4 | 0x0f, varies));
            header.extend([Byte::PER_FLOW, Byte::PER_FLOW, ANY, ANY, Byte::exact(UDP), ANY]);
        }
        header.extend(self.address(End::Source));
        header.extend(self.address(End::Destination));
        header
    }

    fn udp_header(&self) -> [Byte; 4] {
        let ([a, b], [c, d]) = (self.port(End::Source), self.port(End::Destination));
        [a, b, c, d]
    }
}

/// A part of a header. All that follows the header differs from packet to packet.
fn part(header: &[Byte], offset: usize, len: usize) -> Value {
    let bytes = header.iter().skip(offset).copied().chain(std::iter::repeat(Byte::PER_PACKET));
    let mut value: Value = bytes.take(len.min(LOAD_MAX)).collect();
    // The second byte of a port says nothing without the first.
    if offset % 2 == 1
        && let Some(first) = value.first_mut()
    {
        *first = first.alone();
    }
    value
}
