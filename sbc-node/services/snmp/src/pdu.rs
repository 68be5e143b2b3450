//! The AgentX PDUs that a subagent reads and writes (RFC 2741 §5 and §6).
//!
//! The `agentx` crate is not used. In 0.1.1, reading a response overflows once the master has run
//! for 50 days, an octet string must be UTF-8, and the numbers of an OID are private.

pub(crate) type Oid = Vec<u32>;

pub(crate) const HEADER_BYTES: usize = 20;
/// Enough for the search ranges of the largest SNMP message over UDP.
const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// RFC 2578 §3.5.
const OID_LENGTH_MAX: usize = 128;

const VERSION: u8 = 1;
const NON_DEFAULT_CONTEXT: u8 = 0x08;
const NETWORK_BYTE_ORDER: u8 = 0x10;

/// The values of `h.type`.
pub(crate) mod kind {
    pub(crate) const OPEN: u8 = 1;
    pub(crate) const CLOSE: u8 = 2;
    pub(crate) const REGISTER: u8 = 3;
    pub(crate) const GET: u8 = 5;
    pub(crate) const GET_NEXT: u8 = 6;
    pub(crate) const GET_BULK: u8 = 7;
    pub(crate) const TEST_SET: u8 = 8;
    pub(crate) const COMMIT_SET: u8 = 9;
    pub(crate) const UNDO_SET: u8 = 10;
    pub(crate) const CLEANUP_SET: u8 = 11;
    pub(crate) const NOTIFY: u8 = 12;
    pub(crate) const PING: u8 = 13;
    pub(crate) const RESPONSE: u8 = 18;
}

/// The values of `res.error`.
pub(crate) mod error {
    pub(crate) const NONE: u16 = 0;
    pub(crate) const TOO_BIG: u16 = 1;
    pub(crate) const COMMIT_FAILED: u16 = 14;
    pub(crate) const UNDO_FAILED: u16 = 15;
    pub(crate) const NOT_WRITABLE: u16 = 17;
    pub(crate) const OPEN_FAILED: u16 = 256;
    pub(crate) const NOT_OPEN: u16 = 257;
    pub(crate) const UNSUPPORTED_CONTEXT: u16 = 262;
    pub(crate) const DUPLICATE_REGISTRATION: u16 = 263;
    pub(crate) const PARSE_ERROR: u16 = 266;
    pub(crate) const REQUEST_DENIED: u16 = 267;
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Integer(i32),
    Text(String),
    Oid(Oid),
    Gauge32(u32),
    TimeTicks(u32),
    Counter64(u64),
    NoSuchObject,
    NoSuchInstance,
    EndOfMibView,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) kind: u8,
    pub(crate) is_big_endian: bool,
    pub(crate) session: u32,
    pub(crate) transaction: u32,
    pub(crate) packet: u32,
}

/// The OIDs from `start` up to, but without, `end`. An empty `end` is no bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SearchRange {
    pub(crate) start: Oid,
    pub(crate) includes_start: bool,
    pub(crate) end: Oid,
}

/// A request for values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    Get(Vec<SearchRange>),
    GetNext(Vec<SearchRange>),
    GetBulk { non_repeaters: u16, repetitions: u16, ranges: Vec<SearchRange> },
}

/// The meaning of a PDU from the master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Body {
    Query(Query),
    Response {
        error: u16,
    },
    Close {
        reason: u8,
    },
    TestSet,
    CommitSet,
    UndoSet,
    CleanupSet,
    /// A request in a context that the subagent has not registered.
    OtherContext,
    /// A damaged payload, or a type that no master sends.
    Malformed,
}

/// The stream has no PDU at this position, so the next one cannot be found either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotAgentx;

/// Reads the first PDU of a stream, with its length in bytes. `None` while it is incomplete.
pub(crate) fn decode(stream: &[u8]) -> Result<Option<(Header, Body, usize)>, NotAgentx> {
    if stream.first().is_some_and(|version| *version != VERSION) {
        return Err(NotAgentx);
    }
    let Some((&[_, kind, flags, _], rest)) = stream.split_first_chunk() else { return Ok(None) };
    let is_big_endian = flags & NETWORK_BYTE_ORDER != 0;
    let mut reader = Reader { rest, is_big_endian };
    let [Some(session), Some(transaction), Some(packet), Some(length)] =
        std::array::from_fn(|_| reader.u32())
    else {
        return Ok(None);
    };
    let length = length as usize;
    if length > PAYLOAD_BYTES_MAX || !length.is_multiple_of(4) {
        return Err(NotAgentx);
    }
    let Some(rest) = reader.rest.get(..length) else { return Ok(None) };
    let body = Reader { rest, is_big_endian }.body(kind, flags).unwrap_or(Body::Malformed);
    let header = Header { kind, is_big_endian, session, transaction, packet };
    Ok(Some((header, body, HEADER_BYTES + length)))
}

pub(crate) struct Reader<'a> {
    pub(crate) rest: &'a [u8],
    pub(crate) is_big_endian: bool,
}

impl<'a> Reader<'a> {
    fn body(mut self, kind: u8, flags: u8) -> Option<Body> {
        let may_have_context = (kind::GET..=kind::TEST_SET).contains(&kind);
        // Some masters name the default context, by an empty string.
        if may_have_context && flags & NON_DEFAULT_CONTEXT != 0 && !self.octets()?.is_empty() {
            return Some(Body::OtherContext);
        }
        Some(match kind {
            kind::GET => Body::Query(Query::Get(self.ranges()?)),
            kind::GET_NEXT => Body::Query(Query::GetNext(self.ranges()?)),
            kind::GET_BULK => Body::Query(Query::GetBulk {
                non_repeaters: self.u16()?,
                repetitions: self.u16()?,
                ranges: self.ranges()?,
            }),
            kind::RESPONSE => {
                let _uptime = self.u32()?;
                Body::Response { error: self.u16()? }
            }
            kind::CLOSE => Body::Close { reason: *self.rest.first()? },
            kind::TEST_SET => Body::TestSet,
            kind::COMMIT_SET => Body::CommitSet,
            kind::UNDO_SET => Body::UndoSet,
            kind::CLEANUP_SET => Body::CleanupSet,
            _ => Body::Malformed,
        })
    }

    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.rest.split_first_chunk()?;
        self.rest = rest;
        Some(*bytes)
    }

    /// The bytes of a number, the most significant one first.
    pub(crate) fn number<const N: usize>(&mut self) -> Option<[u8; N]> {
        let mut bytes = self.bytes()?;
        if !self.is_big_endian {
            bytes.reverse();
        }
        Some(bytes)
    }

    pub(crate) fn u16(&mut self) -> Option<u16> {
        self.number().map(u16::from_be_bytes)
    }

    pub(crate) fn u32(&mut self) -> Option<u32> {
        self.number().map(u32::from_be_bytes)
    }

    pub(crate) fn octets(&mut self) -> Option<&'a [u8]> {
        let length = self.u32()? as usize;
        let (padded, rest) = self.rest.split_at_checked(length.checked_next_multiple_of(4)?)?;
        self.rest = rest;
        padded.get(..length)
    }

    /// An OID and its `include` field.
    pub(crate) fn oid(&mut self) -> Option<(Oid, bool)> {
        let [length, prefix, include, _] = self.bytes()?;
        let mut oid = if prefix == 0 { Vec::new() } else { vec![1, 3, 6, 1, prefix.into()] };
        for _ in 0..length {
            oid.push(self.u32()?);
        }
        (oid.len() <= OID_LENGTH_MAX).then_some((oid, include != 0))
    }

    fn ranges(&mut self) -> Option<Vec<SearchRange>> {
        let mut ranges = Vec::new();
        while !self.rest.is_empty() {
            let (start, includes_start) = self.oid()?;
            let (end, _) = self.oid()?;
            ranges.push(SearchRange { start, includes_start, end });
        }
        Some(ranges)
    }
}

/// Writes one PDU.
pub(crate) struct Writer {
    header: Header,
    payload: Vec<u8>,
}

impl Writer {
    pub(crate) fn new(header: Header) -> Writer {
        Writer { header, payload: Vec::new() }
    }

    /// Begins the response to `request`. `index` counts its variable bindings from 1.
    pub(crate) fn response(request: Header, error: u16, index: u16) -> Writer {
        let mut writer = Writer::new(Header { kind: kind::RESPONSE, ..request });
        // Only the master fills in `res.sysUpTime`.
        writer.number(0_u32.to_be_bytes());
        writer.number(error.to_be_bytes());
        writer.number(index.to_be_bytes());
        writer
    }

    pub(crate) fn payload_bytes(&self) -> usize {
        self.payload.len()
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.payload.extend_from_slice(bytes);
    }

    /// Takes the bytes of a number, the most significant one first.
    pub(crate) fn number<const N: usize>(&mut self, mut bytes: [u8; N]) {
        if !self.header.is_big_endian {
            bytes.reverse();
        }
        self.bytes(&bytes);
    }

    fn length(&mut self, length: usize) {
        self.number(u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes());
    }

    pub(crate) fn octets(&mut self, octets: &[u8]) {
        self.length(octets.len());
        self.bytes(octets);
        self.payload.resize(self.payload.len().next_multiple_of(4), 0);
    }

    pub(crate) fn oid(&mut self, oid: &[u32]) {
        debug_assert!(oid.len() <= OID_LENGTH_MAX);
        let length = u8::try_from(oid.len()).unwrap_or(u8::MAX);
        self.bytes(&[length, 0, 0, 0]);
        for number in oid.iter().take(length.into()) {
            self.number(number.to_be_bytes());
        }
    }

    pub(crate) fn binding(&mut self, name: &[u32], value: &Value) {
        let kind: u16 = match value {
            Value::Integer(_) => 2,
            Value::Text(_) => 4,
            Value::Oid(_) => 6,
            Value::Gauge32(_) => 66,
            Value::TimeTicks(_) => 67,
            Value::Counter64(_) => 70,
            Value::NoSuchObject => 128,
            Value::NoSuchInstance => 129,
            Value::EndOfMibView => 130,
        };
        self.number(kind.to_be_bytes());
        self.bytes(&[0, 0]);
        self.oid(name);
        match value {
            Value::Integer(number) => self.number(number.to_be_bytes()),
            Value::Text(text) => self.octets(text.as_bytes()),
            Value::Oid(oid) => self.oid(oid),
            Value::Gauge32(number) | Value::TimeTicks(number) => self.number(number.to_be_bytes()),
            Value::Counter64(number) => self.number(number.to_be_bytes()),
            Value::NoSuchObject | Value::NoSuchInstance | Value::EndOfMibView => {}
        }
    }

    /// Appends the PDU to `stream`.
    pub(crate) fn finish(self, stream: &mut Vec<u8>) {
        let Header { kind, is_big_endian, session, transaction, packet } = self.header;
        let mut head = Writer::new(self.header);
        head.bytes(&[VERSION, kind, if is_big_endian { NETWORK_BYTE_ORDER } else { 0 }, 0]);
        for number in [session, transaction, packet] {
            head.number(number.to_be_bytes());
        }
        head.length(self.payload.len());
        stream.extend(head.payload);
        stream.extend(self.payload);
    }
}
