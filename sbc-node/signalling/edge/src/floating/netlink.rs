//! The kernel's requests for adding and removing an address.
//!
//! They are made on the caller's thread, without a queue. The system call must follow the check of the
//! lease at once, because a process that stalls between them brings its address back.

use std::io;
use std::net::IpAddr;

use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_core::{
    Emitable as _, NLM_F_ACK, NLM_F_CREATE, NLM_F_REPLACE, NLM_F_REQUEST, NetlinkMessage,
    NetlinkPayload,
};
use rtnetlink::packet_route::RouteNetlinkMessage;
use rtnetlink::packet_route::address::AddressFlags;
use rtnetlink::sys::Socket;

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
        Socket::new(libc::NETLINK_ROUTE).map(Netlink).map_err(FloatingError::Open)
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
        // The address must not become the source of traffic that is not bound to it. For
        // IPv6, a preferred lifetime of 0 marks it as deprecated; for IPv4 the kernel ignores
        // this and chooses by route.
        let preferred_s = if placed.address.is_ipv6() { 0 } else { lifetime_s };
        let message = host_address(placed.address, index)
            .lifetimes(preferred_s, lifetime_s)
            .flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute)
            .build();
        let request =
            encode(RouteNetlinkMessage::NewAddress(message), NLM_F_CREATE | NLM_F_REPLACE)
                .map_err(|source| refused(placed, source))?;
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
        let message = RouteNetlinkMessage::DelAddress(host_address(placed.address, index).build());
        match encode(message, 0).and_then(|request| self.ask(&request)) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(false),
            Err(source) => Err(refused(placed, source)),
        }
    }

    /// The kernel has carried out a request, and queued its answer, when `send` returns.
    fn ask(&self, request: &[u8]) -> io::Result<()> {
        self.0.send(request, 0)?;
        let mut answer = [0; ANSWER_BYTES_MAX];
        let length = self.0.recv(&mut answer, 0)?;
        let answer = NetlinkMessage::<RouteNetlinkMessage>::deserialize(&answer[..length]);
        match answer.map_err(io::Error::other)?.payload {
            NetlinkPayload::Error(error) if error.is_ack() => Ok(()),
            NetlinkPayload::Error(error) => Err(error.to_io()),
            _ => Err(io::Error::other("the kernel's answer is no acknowledgement")),
        }
    }
}

/// It has the longest prefix, because the route comes from the device's own address.
fn host_address(address: IpAddr, index: u32) -> AddressMessageBuilder<IpAddr> {
    let bits = if address.is_ipv4() { 32 } else { 128 };
    AddressMessageBuilder::<IpAddr>::new().ifindex(index).address(address, bits)
}

fn encode(message: RouteNetlinkMessage, flags: u16) -> io::Result<Vec<u8>> {
    let mut request = NetlinkMessage::from(message);
    request.header.flags = NLM_F_REQUEST | NLM_F_ACK | flags;
    let mut bytes = Vec::new();
    request.emit(&mut bytes).map_err(io::Error::other)?;
    Ok(bytes)
}

fn refused(placed: &Placed, source: io::Error) -> FloatingError {
    FloatingError::Netlink { address: placed.address, device: placed.device.clone(), source }
}
