//! The kernel's requests for adding and removing an address.
//!
//! They are made on the caller's thread, without a queue. The system call must follow the check of the
//! lease at once, because a process that stalls between them brings its address back.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage, NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, CacheInfo};
use rtnetlink::sys::Socket;
use rtnetlink::sys::protocols::NETLINK_ROUTE;

use super::{FloatingError, Placed, device_index};

/// Room for the kernel's answer, which repeats a request that it refuses.
const ANSWER_BYTES_MAX: usize = 1_024;

pub(super) struct Netlink(Socket);

/// Returns once none of these addresses of a process that has died is on its device.
///
/// # Errors
/// If one of them may still be there.
pub fn remove_all(addresses: &[Placed]) -> Result<(), FloatingError> {
    if addresses.is_empty() {
        return Ok(());
    }
    let netlink = Netlink::open()?;
    addresses.iter().try_for_each(|placed| netlink.remove(placed).map(drop))
}

impl Netlink {
    pub(super) fn open() -> Result<Netlink, FloatingError> {
        Socket::new(NETLINK_ROUTE).map(Netlink).map_err(FloatingError::Open)
    }

    /// Adds an address to the device with this index, or renews its lifetime, unless that `is_late`. The
    /// kernel has no request that only renews.
    pub(super) fn set(
        &self,
        placed: &Placed,
        index: u32,
        lifetime_s: u32,
        is_late: impl FnOnce() -> bool,
    ) -> Result<(), FloatingError> {
        let mut lifetime = CacheInfo::default();
        lifetime.ifa_valid = lifetime_s;
        // The address must not become the source of traffic that is not bound to it. For
        // IPv6, a preferred lifetime of 0 marks it as deprecated; for IPv4 the kernel ignores
        // this and chooses by route.
        lifetime.ifa_preferred = if placed.address.is_ipv6() { 0 } else { lifetime_s };
        let mut message = host_address(placed.address, index);
        message.attributes.extend([
            AddressAttribute::CacheInfo(lifetime),
            AddressAttribute::Flags(AddressFlags::Nodad | AddressFlags::Noprefixroute),
        ]);
        let request =
            encode(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE);
        if is_late() {
            return Err(FloatingError::Late);
        }
        self.ask(&request).map_err(|source| refused(placed, source))
    }

    /// Removes an address; true if it was there.
    pub(super) fn remove(&self, placed: &Placed) -> Result<bool, FloatingError> {
        let index = match device_index(&placed.device) {
            // The address went with its device.
            Err(FloatingError::NoDevice(_)) => return Ok(false),
            index => index?,
        };
        let message = RouteNetlinkMessage::DelAddress(host_address(placed.address, index));
        match self.ask(&encode(message, 0)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
            Err(source) => Err(refused(placed, source)),
        }
    }

    /// The kernel has carried out a request, and queued its answer, when `send` returns.
    fn ask(&self, request: &[u8]) -> io::Result<()> {
        self.0.send(request, 0)?;
        let mut answer = Vec::with_capacity(ANSWER_BYTES_MAX);
        self.0.recv(&mut answer, 0)?;
        let answer = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&answer);
        match answer.map_err(io::Error::other)?.payload {
            NetlinkPayload::Error(error) if error.code.is_none() => Ok(()),
            NetlinkPayload::Error(error) => Err(error.to_io()),
            _ => Err(io::Error::other("the kernel's answer is no acknowledgement")),
        }
    }
}

/// It has the longest prefix, because the route comes from the device's own address.
fn host_address(address: IpAddr, index: u32) -> AddressMessage {
    match address {
        IpAddr::V4(ip) => {
            AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(ip, 32).build()
        }
        IpAddr::V6(ip) => {
            AddressMessageBuilder::<Ipv6Addr>::new().index(index).address(ip, 128).build()
        }
    }
}

fn encode(message: RouteNetlinkMessage, flags: u16) -> Vec<u8> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    request.finalize();
    let mut bytes = vec![0; request.buffer_len()];
    request.serialize(&mut bytes);
    bytes
}

fn refused(placed: &Placed, source: io::Error) -> FloatingError {
    FloatingError::Netlink { address: placed.address, device: placed.device.clone(), source }
}
