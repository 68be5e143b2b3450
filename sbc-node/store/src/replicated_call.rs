//! Encodes the core's call state for the replicated dialogs table, and decodes it.
//!
//! Prost types stay in this module. A record of a newer version or a damaged one is an error that
//! names the faulty part; it never becomes an incomplete call.
//!
//! To replicate a new field, add it to `proto/proto/record.proto` and to the table of its struct.
//! `fields.rs` explains the tables.

mod billing;
mod conversions;
mod early;
mod fields;
mod leg;
mod lost;
mod recording;
mod sdp_history;
mod sealed;
mod services;
mod side;
mod stream;
mod tally;

use std::ops::Deref;

use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::{Handle, SealError};
use sbc_contract::{Billing, ReplicatedAnswer, ReplicatedCall};
use sbc_proto::record::v1 as wire;

pub(crate) use conversions::{address_in, address_out};
pub(crate) use fields::{Stored, fields, variants};
use fields::{take_or_default, unless_default};
pub use lost::{LostAt, cdr_of_lost, clock_of};

/// Version of the record of an answered call, and of the other messages encoded in this folder.
pub const VERSION: u32 = 1;
/// Version of the record of an unanswered call, which earlier releases must not take for an
/// answered one.
const VERSION_EARLY: u32 = 2;
/// Version of a record with sealed parts, of an answered or an unanswered call. It is written once
/// every member can open them.
const VERSION_SEALED: u32 = 3;

/// The reason why the bytes are not a replicated call.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    #[error("not a replicated call: {0}")]
    Malformed(String),
    #[error("record of version {0}; this release reads up to {VERSION_SEALED}")]
    Version(u32),
    #[error("replicated call without {0}")]
    Missing(&'static str),
    #[error("replicated call with a bad {0}")]
    Bad(&'static str),
    /// The record has everything but the SDP, messages and SRTP keys.
    #[error("its SRTP keys cannot be read: {why}")]
    Sealed { why: SealError, rest: Box<ReplicatedCall> },
}

/// Encodes a call for the dialogs table. The parts with SRTP keys are sealed.
pub fn write(handle: &Handle, call: &ReplicatedCall) -> Bytes {
    encode(call, |context, value| handle.seal(context, value))
}

/// Decodes what [`write`] returned, here or on another member.
pub fn read(handle: &Handle, row: &[u8]) -> Result<ReplicatedCall, RecordError> {
    decode(Bytes::copy_from_slice(row), |context, sealed| handle.open(context, sealed))
}

fn encode(call: &ReplicatedCall, seal: impl FnOnce(&[u8], Vec<u8>) -> Option<Vec<u8>>) -> Bytes {
    let mut call: wire::Call = call.to_wire();
    if sealed::seal(&mut call, seal) {
        call.version = VERSION_SEALED;
    }
    call.encode_to_vec().into()
}

fn decode<T: Deref<Target = Vec<u8>>>(
    bytes: Bytes,
    open: impl FnOnce(&[u8], &[u8]) -> Result<T, SealError>,
) -> Result<ReplicatedCall, RecordError> {
    let mut call =
        wire::Call::decode(bytes).map_err(|error| RecordError::Malformed(error.to_string()))?;
    if call.version > VERSION_SEALED || call.version == 0 {
        return Err(RecordError::Version(call.version));
    }
    let opened = match call.sealed.is_empty() {
        true => Ok(()),
        false => sealed::open(&mut call, open),
    };
    // The table of `Billing` skips a bad address, but a call does not go on without it.
    address_in(&call.nas, "address for RADIUS")?;
    let call = ReplicatedCall::take_from(&mut call, "call")?;
    match opened {
        Ok(()) => Ok(call),
        Err(why) => Err(RecordError::Sealed { why, rest: Box::new(call) }),
    }
}

fields! {
    ReplicatedCall <=> wire::Call {
        id,
        shard_hash,
        a: "leg A",
        b: "leg B",
        streams,
        started_ms,
        answered_ms,
        ends_by_ms,
        dialled,
        revision,
        answer,
        early,
        recording,
        clock_offset_ms,
    }
    write(call) {
        version: if call.early.is_some() { VERSION_EARLY } else { VERSION },
        services: unless_default(&call.services),
        side_a: unless_default(&call.sides[0]),
        side_b: unless_default(&call.sides[1]),
        written_ms: call.written_ms.unwrap_or(0),
        ..call.billing.to_wire()
    }
    read(stored) {
        services: take_or_default(&mut stored.services)?,
        sides: [take_or_default(&mut stored.side_a)?, take_or_default(&mut stored.side_b)?],
        written_ms: Some(stored.written_ms).filter(|ms| *ms != 0),
        served_ms: None,
        billing: Billing::take_from(stored, "billing")?,
    }
}

fields! { ReplicatedAnswer <=> wire::Answer { head, source: "source of the INVITE", seq } }

#[cfg(test)]
pub(crate) mod tests {
    use std::net::{IpAddr, SocketAddr};

    use media_crypto::{MasterKey, Suite};
    use sbc_contract::call_id::CallId;
    use sbc_contract::dialog::Dialog;
    use sbc_contract::media::{Latch, Local, Remote, SrtpKeys, StreamKind};
    use sbc_contract::net::Transport;
    use sbc_contract::user_id::UserId;
    use sbc_contract::{
        ReplicatedLeg, ReplicatedSessionTimer, ReplicatedStream, ReplicatedStreamSide,
    };

    use super::*;
    use proptest::prelude::*;
    use proptest::strategy::ValueTree as _;
    use sbc_cluster::{Cluster, Config};
    use sbc_contract::{ReplicatedAttempt, ReplicatedFailure, ReplicatedFork, ReplicatedSetup};
    use std::sync::LazyLock;

    /// A node of a cluster, which has keys for sealed parts.
    static NODE: LazyLock<Handle> = LazyLock::new(|| {
        let dir = tempfile::tempdir().expect("a directory");
        Cluster::start(Config::new(dir.path(), "n1")).expect("starts")
    });

    fn address() -> impl Strategy<Value = SocketAddr> {
        prop_oneof![
            (any::<[u8; 4]>(), any::<u16>()).prop_map(|(ip, port)| (IpAddr::from(ip), port).into()),
            (any::<[u8; 16]>(), any::<u16>())
                .prop_map(|(ip, port)| (IpAddr::from(ip), port).into()),
        ]
    }

    fn transport() -> impl Strategy<Value = Transport> {
        prop_oneof![
            Just(Transport::Udp),
            Just(Transport::Tcp),
            Just(Transport::Tls),
            Just(Transport::Ws),
            Just(Transport::Wss),
            Just(Transport::Sctp),
            Just(Transport::FrontUdp),
            Just(Transport::FrontWss)
        ]
    }

    fn sdp() -> impl Strategy<Value = Option<Bytes>> {
        proptest::option::of(proptest::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from))
    }

    prop_compose! {
        pub(super) fn leg()(
            words in proptest::collection::vec("[ -~é]{0,40}", 9),
            routes in proptest::collection::vec("<sip:[a-z.]{1,20};lr>", 0..3),
            transport in transport(),
            next_hop in proptest::option::of(address()),
            numbers in any::<[u32; 4]>(),
            group in any::<u32>(),
            our_address in proptest::option::of(address()),
            (connection, secure) in any::<(bool, bool)>(),
            timer in proptest::option::of((any::<u32>(), any::<bool>())),
            sdp_numbers in any::<[u64; 2]>(),
            sdp_local in sdp(),
            sdp_remote in sdp(),
            sdp_history in proptest::option::of(super::sdp_history::any_history()),
            (moving_seq, min_se) in any::<(Option<u32>, Option<u32>)>(),
        ) -> ReplicatedLeg {
            ReplicatedLeg {
                trunk: words[0].clone(),
                user: Some(UserId::new(format!("{}@example.com", words[0]))),
                interface: words[1].clone(),
                dialog: Dialog {
                    call_id: words[2].as_str().into(),
                    local_tag: words[3].as_str().into(),
                    remote_tag: words[4].as_str().into(),
                    local: words[5].as_str().into(),
                    remote: words[6].as_str().into(),
                    local_seq: numbers[0],
                    remote_seq: Some(numbers[1]),
                    target: words[7].as_str().into(),
                    routes: routes.into_iter().map(Into::into).collect(),
                    secure,
                },
                contact: words[8].clone(),
                group,
                our_address,
                transport,
                next_hop,
                connection,
                allow: numbers[2],
                supported: numbers[3],
                session_timer: timer
                    .map(|(expires_s, we_refresh)| ReplicatedSessionTimer { expires_s, we_refresh }),
                sdp_session: sdp_numbers[0],
                sdp_version: sdp_numbers[1],
                sdp_local,
                sdp_remote,
                sdp_history,
                moving_seq,
                history: moving_seq.map(|seq| super::leg::example_history(seq.into(), min_se.is_some())),
                is_unproven: min_se.is_some(),
                min_se,
            }
        }
    }

    fn bytes() -> impl Strategy<Value = Bytes> {
        proptest::collection::vec(any::<u8>(), 0..300).prop_map(Bytes::from)
    }

    prop_compose! {
        fn fork()(
            number in any::<u8>(),
            a_tag in "[a-z0-9]{0,20}",
            leg in leg().boxed(),
            rseq in proptest::option::of(any::<u32>()),
            reliable in proptest::option::of(any::<(u32, u32)>()),
            [described, changed, is_caller_unaware, is_callee_unaware] in any::<[bool; 4]>(),
        ) -> ReplicatedFork {
            ReplicatedFork {
                number, a_tag, leg, rseq, reliable, described, changed, is_caller_unaware,
                is_callee_unaware,
            }
        }
    }

    prop_compose! {
        pub(crate) fn attempt()(
            leg in leg().boxed(),
            request in bytes(),
            proceeding in any::<bool>(),
            challenges in any::<u8>(),
            min_se in proptest::option::of(any::<u32>()),
            forks in proptest::collection::vec(fork(), 0..3),
        ) -> ReplicatedAttempt {
            ReplicatedAttempt { leg, request, proceeding, challenges, min_se, forks }
        }
    }

    prop_compose! {
        fn failed()(
            trunk in "[a-z]{0,8}", peer in proptest::option::of(address()), status in any::<u16>(),
            member in proptest::option::of("[0-9]{0,8}"),
        ) -> ReplicatedFailure {
            ReplicatedFailure { trunk, peer, status, member }
        }
    }

    prop_compose! {
        pub(crate) fn early()(
            messages in [bytes(), bytes(), bytes()],
            transport in transport(),
            addresses in [address(), address()],
            rseq in any::<u32>(),
            unacknowledged in any::<bool>(),
            ringing_ms in proptest::option::of(any::<u64>()),
            failed in proptest::collection::vec(failed(), 0..3),
            attempts in proptest::collection::vec(attempt(), 0..3),
            members in any::<u32>(),
        ) -> ReplicatedSetup {
            let [invite, changed, provisional] = messages;
            let [local, remote] = addresses;
            let group = ringing_ms.map(|ring_ms| sbc_contract::GroupProgress {
                ring_ms, rings_until_ms: ringing_ms, members: vec!["sip:11@x".into()], fallback: Some("sip:6@x".into()),
            });
            ReplicatedSetup {
                invite, changed, transport, local, remote, provisional, rseq, unacknowledged, ringing_ms,
                failed, attempts, group, members,
            }
        }
    }

    prop_compose! {
        pub(super) fn side()(
            local in proptest::option::of((address(), address())),
            interface in "[a-z]{0,8}",
            ipv6 in any::<bool>(),
            remote in proptest::option::of((
                proptest::option::of(address()), proptest::option::of(address()),
                any::<[bool; 3]>(), prop_oneof![Just(Latch::Off), Just(Latch::Auto), Just(Latch::Force),
                    Just(Latch::ForceOwnHost)],
            )),
            latched in proptest::option::of(address()),
            source in proptest::option::of(stream::any_checkpoint()),
            tally in proptest::option::of(super::tally::tests::tally()),
            agreed in proptest::option::of(any::<[u8; 30]>()),
        ) -> ReplicatedStreamSide {
            ReplicatedStreamSide {
                local: local.map(|(rtp, rtcp)| Local { rtp, rtcp }),
                interface,
                ipv6,
                remote: remote.map(|(rtp, rtcp, [rtcp_mux, sends, receives], latch)| Remote {
                    rtp, rtcp, rtcp_mux, sends, receives, latch,
                }),
                latched,
                source,
                tally: tally.map(Box::new),
                agreed: agreed.map(|bytes| {
                    let key = MasterKey::new(Suite::AesCm128HmacSha1_80, &bytes).unwrap();
                    Box::new(SrtpKeys { ours: key.clone(), theirs: key, mki_len: 0, has_plain_rtcp: false })
                }),
            }
        }
    }

    prop_compose! {
        pub(crate) fn call()(
            numbers in any::<[u64; 3]>(),
            shard_hash in any::<u32>(),
            ends_by_ms in proptest::option::of(any::<u64>()),
            a in leg().boxed(),
            b in leg().boxed(),
            streams in proptest::collection::vec(
                (0..4_u8, side(), side(), any::<bool>()).prop_map(|(kind, a, b, is_plain)| ReplicatedStream {
                    kind: [StreamKind::Audio, StreamKind::Video, StreamKind::Image, StreamKind::Application]
                        [usize::from(kind)],
                    a,
                    b,
                    is_plain,
                }), 0..3),
            dialled in "[ -~]{0,60}",
            answer in proptest::option::of(
                ("[ -~]{0,60}", address(), any::<u32>())
                    .prop_map(|(head, source, seq)| ReplicatedAnswer { head: head.into(), source, seq })),
            // Boxed, or the value trees overflow the stack of a test thread.
            (revision, recording) in
                (any::<u32>(), proptest::option::of(recording::strategies::recording().boxed())),
            early in proptest::option::of(early().boxed()),
            billing in ("[ -~]{0,9}", "[ -~]{0,9}", proptest::option::of("[ -~]{1,9}")),
            transfer_of in proptest::option::of(1u64..),
            (nas, source) in (any::<Option<IpAddr>>(), proptest::option::of((transport(), address()).boxed())),
        ) -> ReplicatedCall {
            ReplicatedCall {
                services: Default::default(),
                sides: [Default::default(), side::tests::busy()],
                written_ms: Some(numbers[2]).filter(|ms| *ms != 0),
                served_ms: None,
                clock_offset_ms: Some(numbers[1].cast_signed()).filter(|ms| ms % 2 == 0),
                id: CallId(numbers[0]),
                shard_hash, a, b, streams,
                started_ms: numbers[1],
                answered_ms: numbers[2],
                ends_by_ms, dialled, answer, revision,
                early: early.map(Box::new),
                recording: recording.map(Box::new),
                billing: Billing {
                    skipped_trunks: Box::default(),
                    source,
                    takeovers: vec![7, 9],
                    silent_since_ms: Some(8),
                    contacts: Box::default(),
                    route: billing.0.into(),
                    number: billing.1.into(),
                    user: billing.2.map(Into::into),
                    user_trunk: transfer_of.map(|_| "guests".into()),
                    called_user: Some("anna@example.com".into()),
                    is_picked_up: revision & 1 != 0,
                    is_withheld: revision & 2 != 0,
                    has_left_tenant: revision & 4 != 0,
                    queue: transfer_of.map(|_| billing::example_queue()),
                    sms: None,
                    capture: transfer_of.map(|_| sbc_contract::CaptureContent::Audio),
                    supervision: transfer_of.map(|_| billing::example_supervision()),
                    vector: transfer_of.and(billing::example_vector()),
                    identity: transfer_of.map(|_| billing::example_identity()),
                    transfer_of: transfer_of.map(CallId),
                    fields: [("account".into(), "7".into())].into(),
                    nas,
                    first_node: nas.map(|_| "n1".into()),
                },
            }
        }
    }

    /// The same generated call in every run.
    pub(crate) fn some_call() -> ReplicatedCall {
        let generated = call().new_tree(&mut proptest::test_runner::TestRunner::deterministic());
        generated.expect("a call").current()
    }

    proptest! {
        #[test]
        fn an_encoded_call_decodes_to_the_same_call(call in call()) {
            prop_assert_eq!(read(&NODE, &write(&NODE, &call)), Ok(call));
        }

        #[test]
        fn garbage_is_an_error_or_a_record(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(call) = read(&NODE, &bytes) {
                prop_assert_eq!(read(&NODE, &write(&NODE, &call)), Ok(call));
            }
        }
    }

    #[test]
    fn a_newer_record_is_refused_by_name() {
        let bytes = wire::Call { version: 4, ..Default::default() }.encode_to_vec();
        assert_eq!(read(&NODE, &bytes), Err(RecordError::Version(4)));
    }

    /// Any call with an SRTP key in one of its SDPs and messages, and nowhere else.
    fn with_key(position: usize) -> (ReplicatedCall, &'static [u8]) {
        const KEY: &[u8] = b"WVNfX19zZW1jdGwgKCkgewkyMjA7fQp9CnVubGVz";
        let mut runner = proptest::test_runner::TestRunner::deterministic();
        let generated = (call(), early(), attempt(), fork()).new_tree(&mut runner);
        let (mut call, mut early, mut attempt, fork) = generated.expect("a call").current();
        call.streams.clear();
        attempt.forks = vec![fork];
        early.attempts = vec![attempt];
        let sdp = [b"v=0\r\na=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:", KEY, b"\r\n"].concat();
        let sdp = Bytes::from(sdp);
        let attempt = &mut early.attempts[0];
        match position {
            0 => call.a.sdp_local = Some(sdp),
            1 => call.b.sdp_remote = Some(sdp),
            2 => early.invite = sdp,
            3 => early.provisional = sdp,
            4 => attempt.request = sdp,
            5 => attempt.leg.sdp_local = Some(sdp),
            _ => attempt.forks[0].leg.sdp_remote = Some(sdp),
        }
        call.early = (position > 1).then(|| Box::new(early));
        (call, KEY)
    }

    #[test]
    fn a_record_shows_no_srtp_keys_to_the_disk() {
        let contains = |bytes: &[u8], key| memchr::memmem::find(bytes, key).is_some();
        for position in 0..7 {
            let (call, key) = with_key(position);
            let bytes = write(&NODE, &call);
            assert!(!contains(&bytes, key), "place {position}");
            assert_eq!(read(&NODE, &bytes), Ok(call.clone()));
            // The former release can read this one.
            let plain = encode(&call, |_, _| None);
            assert!(contains(&plain, key));
            let version = wire::Call::decode(plain.clone()).expect("a record").version;
            assert_eq!(version, if position > 1 { VERSION_EARLY } else { VERSION });
            assert_eq!(read(&NODE, &plain), Ok(call));
        }
    }

    #[test]
    fn a_record_whose_key_is_gone_still_says_whose_call_it_was() {
        let (call, _) = with_key(0);
        let bytes = write(&NODE, &call);
        let opened = decode(bytes, |_, _| Err::<Box<Vec<u8>>, _>(SealError::NoKey));
        let Err(RecordError::Sealed { why: SealError::NoKey, rest }) = opened else {
            panic!("{opened:?}")
        };
        assert_eq!(
            (&rest.billing, &rest.a.dialog.call_id),
            (&call.billing, &call.a.dialog.call_id)
        );
        assert_eq!((&rest.a.sdp_local, rest.answered_ms), (&None, call.answered_ms));
    }

    #[test]
    fn sealed_parts_belong_to_one_call() {
        let (call, _) = with_key(0);
        let mut other = wire::Call::decode(write(&NODE, &call)).expect("a record");
        other.id ^= 1;
        let opened = read(&NODE, &other.encode_to_vec());
        assert!(
            matches!(opened, Err(RecordError::Sealed { why: SealError::Damaged, .. })),
            "{opened:?}"
        );
    }

    #[test]
    fn a_record_with_half_an_address_is_refused() {
        assert_eq!(address_in(&[1, 2, 3], "x"), Err(RecordError::Bad("x")));
        assert_eq!(address_in(&[1], "x"), Err(RecordError::Bad("x")));
    }
}
