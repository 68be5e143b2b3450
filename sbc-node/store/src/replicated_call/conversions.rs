//! The protobuf form of the types that many tables share.

use std::mem::take;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use sbc_contract::call_id::CallId;
use sbc_contract::net::{ConnId, Transport};
use sbc_contract::registrar::PasswordId;
use sbc_contract::user_id::UserId;
use sbc_proto::record::v1 as wire;

use super::RecordError;
use super::fields::{Stored, variants};

/// Implements [`Stored`] with one line for each pair of types: `Value as Wire: write, read;`.
/// The first closure gets `&Value`. The second gets `&mut Wire` and the name for errors.
macro_rules! conversions {
    ($($value:ty as $wire:ty: |$source:ident| $write:expr, |$stored:ident, $name:pat_param| $read:expr;)*) => {$(
        impl Stored<$wire> for $value {
            fn to_wire(&self) -> $wire {
                let $source = self;
                $write
            }

            fn take_from($stored: &mut $wire, $name: &'static str) -> Result<Self, RecordError> {
                $read
            }
        }
    )*};
}

conversions! {
    bool as bool: |it| *it, |wire, _| Ok(*wire);
    u32 as u32: |it| *it, |wire, _| Ok(*wire);
    u64 as u64: |it| *it, |wire, _| Ok(*wire);
    i64 as i64: |it| *it, |wire, _| Ok(*wire);
    CallId as u64: |it| it.0, |wire, _| Ok(CallId(*wire));
    ConnId as u64: |it| it.0, |wire, _| Ok(ConnId(*wire));
    Option<PasswordId> as Option<u32>:
        |it| it.map(PasswordId::to_stored), |wire, _| Ok(PasswordId::from_stored(*wire));
    // Protobuf has no smaller numbers, so one that is too large is an error.
    u8 as u32: |it| (*it).into(), |wire, name| u8::try_from(*wire).or(Err(RecordError::Bad(name)));
    u16 as u32: |it| (*it).into(), |wire, name| u16::try_from(*wire).or(Err(RecordError::Bad(name)));
    // An optional flag is written only if it is set.
    bool as Option<bool>: |it| it.then_some(true), |wire, _| Ok(*wire == Some(true));

    Bytes as Bytes: |it| it.clone(), |wire, _| Ok(take(wire));
    String as String: |it| it.clone(), |wire, _| Ok(take(wire));
    Box<str> as String: |it| it.to_string(), |wire, _| Ok(take(wire).into());
    Arc<str> as String: |it| it.to_string(), |wire, _| Ok(wire.as_str().into());
    UserId as String: |it| it.to_string(), |wire, _| Ok(UserId::new(take(wire)));

    Option<SocketAddr> as Bytes: |it| address_out(*it), |wire, name| address_in(wire, name);
    SocketAddr as Bytes:
        |it| address_out(Some(*it)),
        |wire, name| address_in(wire, name)?.ok_or(RecordError::Missing(name));
}

variants!(Transport <=> wire::Transport {
    Udp, Tcp, Tls, Ws, Wss, Sctp, FrontUdp, FrontTcp, FrontTls, FrontWs, FrontWss, FrontSctp,
});

/// In a text that is not optional in protobuf, the empty text stands for `None`.
impl<T: Stored<String>> Stored<String> for Option<T> {
    fn to_wire(&self) -> String {
        self.as_ref().map(T::to_wire).unwrap_or_default()
    }

    fn take_from(wire: &mut String, name: &'static str) -> Result<Self, RecordError> {
        if wire.is_empty() { Ok(None) } else { T::take_from(wire, name).map(Some) }
    }
}

impl<T: Stored<W>, W> Stored<Option<W>> for Option<T> {
    fn to_wire(&self) -> Option<W> {
        self.as_ref().map(T::to_wire)
    }

    fn take_from(wire: &mut Option<W>, name: &'static str) -> Result<Self, RecordError> {
        wire.as_mut().map(|wire| T::take_from(wire, name)).transpose()
    }
}

impl<T: Stored<W>, W> Stored<Vec<W>> for Vec<T> {
    fn to_wire(&self) -> Vec<W> {
        self.iter().map(T::to_wire).collect()
    }

    fn take_from(wire: &mut Vec<W>, name: &'static str) -> Result<Self, RecordError> {
        wire.iter_mut().map(|wire| T::take_from(wire, name)).collect()
    }
}

impl<T: Stored<W>, W> Stored<W> for Box<T> {
    fn to_wire(&self) -> W {
        T::to_wire(self)
    }

    fn take_from(wire: &mut W, name: &'static str) -> Result<Self, RecordError> {
        T::take_from(wire, name).map(Box::new)
    }
}

impl<T: Stored<W>, W> Stored<W> for Arc<T> {
    fn to_wire(&self) -> W {
        T::to_wire(self)
    }

    fn take_from(wire: &mut W, name: &'static str) -> Result<Self, RecordError> {
        T::take_from(wire, name).map(Arc::new)
    }
}

/// Address (4 or 16 bytes), then port (2 bytes), in network order; empty for `None`.
pub(crate) fn address_out(address: Option<SocketAddr>) -> Bytes {
    let Some(address) = address else { return Bytes::new() };
    let mut out = Vec::with_capacity(18);
    match address.ip() {
        IpAddr::V4(ip) => out.extend(ip.octets()),
        IpAddr::V6(ip) => out.extend(ip.octets()),
    }
    out.extend(address.port().to_be_bytes());
    out.into()
}

pub(crate) fn address_in(
    bytes: &[u8],
    what: &'static str,
) -> Result<Option<SocketAddr>, RecordError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let Some((ip, port)) = bytes.split_last_chunk::<2>() else {
        return Err(RecordError::Bad(what));
    };
    let ip = if let Ok(v4) = <[u8; 4]>::try_from(ip) {
        IpAddr::V4(Ipv4Addr::from(v4))
    } else if let Ok(v6) = <[u8; 16]>::try_from(ip) {
        IpAddr::V6(Ipv6Addr::from(v6))
    } else {
        return Err(RecordError::Bad(what));
    };
    Ok(Some(SocketAddr::new(ip, u16::from_be_bytes(*port))))
}
