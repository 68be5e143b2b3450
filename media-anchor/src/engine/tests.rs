//! Tests of the engine in virtual time: verdicts, silence, and flows that enter and leave the
//! kernel.

use std::net::IpAddr;

use media_types::Latch;

use super::*;
use crate::config::{AddressPolicy, Config};
use crate::offload::{Flow, FlowCounters, FlowId, FlowOutcome, Path, Tuple, UserspaceReason};
use crate::stats::DropReason;

const ID: SessionId = SessionId(1);
const SHARD: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Bench {
    pub(super) engine: Engine,
    pub(super) now: Instant,
    pub(super) cell: Arc<StreamCell>,
    sequence: u16,
    pub(super) events: Vec<Event>,
    pub(super) changes: Vec<FlowChange>,
    pub(super) released: Vec<Token>,
    pub(super) marks: Vec<(Token, Option<u8>)>,
    pub(super) said: Vec<(Token, SocketAddr)>,
    /// DTLS records, and the packets of the processing.
    pub(super) records: Vec<(Token, SocketAddr, Vec<u8>)>,
    pub(super) commands: Vec<RecordCommand>,
    pub(super) fax_commands: Vec<FaxCommand>,
    /// Jobs wait here while `Some`; otherwise they are run at once.
    pub(super) jobs: Option<VecDeque<Job>>,
}

pub(super) fn local(side: Side) -> SocketAddr {
    let host = if side == Side::A { 1 } else { 2 };
    SocketAddr::from(([192, 0, 2, host], 10_000))
}

pub(super) fn endpoint(side: Side) -> SocketAddr {
    let host = if side == Side::A { 1 } else { 2 };
    SocketAddr::from(([198, 51, 100, host], 4_000))
}

pub(super) fn remote(rtp: SocketAddr, latch: Latch) -> Remote {
    Remote { rtp: Some(rtp), rtcp: None, rtcp_mux: false, sends: true, receives: true, latch }
}

fn flow_id(from: Side) -> FlowId {
    FlowId { session: ID, stream: 0, from, component: Component::Rtp }
}

impl Bench {
    pub(super) fn new() -> Bench {
        Bench::with(OffloadConfig::default(), true)
    }

    fn with(offload: OffloadConfig, kernel: bool) -> Bench {
        let mut config = Config::new(Vec::new());
        config.policy = AddressPolicy::default();
        let addresses = Arc::new(Addresses::new(&config, None));
        let engine = Engine::new(addresses, Learning::default(), offload, kernel);
        Bench {
            engine,
            now: Instant::now(),
            cell: Arc::default(),
            sequence: 0,
            events: Vec::new(),
            changes: Vec::new(),
            released: Vec::new(),
            marks: Vec::new(),
            said: Vec::new(),
            records: Vec::new(),
            commands: Vec::new(),
            fax_commands: Vec::new(),
            jobs: None,
        }
    }

    /// A call with two signalled endpoints.
    pub(super) fn call(latch: Latch) -> Bench {
        let mut bench = Bench::new();
        bench.open();
        bench.signal(Side::A, &remote(endpoint(Side::A), latch));
        bench.signal(Side::B, &remote(endpoint(Side::B), latch));
        bench
    }

    /// A call with both directions in the kernel.
    pub(super) fn in_kernel() -> Bench {
        let mut bench = Bench::call(Latch::Auto);
        bench.talk();
        bench.pass(500);
        let changes = std::mem::take(&mut bench.changes);
        assert_eq!(changes.len(), 2);
        bench.outcome(FlowOutcome::Installed(flow_id(Side::A)));
        bench.outcome(FlowOutcome::Installed(flow_id(Side::B)));
        assert_eq!(bench.paths(), [Path::Kernel, Path::Kernel]);
        bench.events.clear();
        bench
    }

    pub(super) fn open(&mut self) {
        self.command(Command::Open { id: ID, shard: SHARD, timeout: Some(TIMEOUT) });
        for side in [Side::A, Side::B] {
            self.bind(side, local(side));
        }
    }

    fn bind(&mut self, side: Side, rtp: SocketAddr) {
        self.bind_by(side, rtp, if side == Side::A { 10 } else { 20 });
    }

    pub(super) fn id(&self) -> SessionId {
        ID
    }

    pub(super) fn bind_by(&mut self, side: Side, rtp: SocketAddr, token: Token) {
        self.bind_as(StreamKind::Audio, side, rtp, token);
    }

    pub(super) fn bind_as(&mut self, kind: StreamKind, side: Side, rtp: SocketAddr, token: Token) {
        let bound = Bound { rtp, dscp: Some(46), rtp_token: token, rtcp_token: Some(token + 1) };
        let cell = self.cell.clone();
        self.command(Command::Bind { id: ID, stream: 0, kind, side, bound, cell });
    }

    pub(super) fn signal(&mut self, side: Side, remote: &Remote) {
        let remote = *remote;
        self.command(Command::Remote {
            id: ID,
            stream: 0,
            side,
            remote,
            linked: false,
            relearn: true,
        });
    }

    pub(super) fn command(&mut self, command: Command) {
        self.engine.command(self.now, command);
        self.outputs();
    }

    pub(super) fn outcome(&mut self, outcome: FlowOutcome) {
        self.engine.outcome(self.now, &outcome);
        self.outputs();
    }

    /// Passes one RTP packet of `side` from `src` to the engine.
    pub(super) fn packet_from(&mut self, side: Side, src: SocketAddr) -> Verdict {
        self.sequence += 1;
        let mut data = [0u8; 172];
        data[0] = 0x80;
        data[2..4].copy_from_slice(&self.sequence.to_be_bytes());
        self.raw(side, Component::Rtp, src, &data)
    }

    pub(super) fn raw(
        &mut self,
        side: Side,
        component: Component,
        src: SocketAddr,
        data: &[u8],
    ) -> Verdict {
        self.pass_on(side, component, src, data).0
    }

    /// Passes a datagram to the engine. Returns the content of what is sent in its place as well.
    pub(super) fn pass_on(
        &mut self,
        side: Side,
        component: Component,
        src: SocketAddr,
        data: &[u8],
    ) -> (Verdict, Vec<u8>) {
        let at = At { slot: self.engine.slot(ID).unwrap_or(0), stream: 0, side, component };
        let mut buffer = data.to_vec();
        buffer.resize(data.len() + crate::rtp::GROWTH_MAX, 0);
        let verdict = self.engine.packet(self.now, &mut { at }, src, &mut buffer, data.len());
        self.outputs();
        match verdict {
            Verdict::Relay { len, .. } | Verdict::Answer { len } => buffer.truncate(len),
            Verdict::Consumed | Verdict::Drop(_) => buffer.clear(),
        }
        (verdict, buffer)
    }

    /// Each endpoint sends a packet.
    pub(super) fn talk(&mut self) {
        for side in [Side::A, Side::B] {
            let verdict = self.packet_from(side, endpoint(side));
            assert!(matches!(verdict, Verdict::Relay { .. }), "{verdict:?}");
        }
    }

    /// Advances the time in ticks.
    pub(super) fn pass(&mut self, ms: u64) {
        let end = self.now + Duration::from_millis(ms);
        while self.now < end {
            self.now += TICK;
            self.engine.tick(self.now);
            self.outputs();
        }
        // Silence has a MOS too, which `work_tests` check.
        self.events.retain(|event| !matches!(event, Event::Quality { .. }));
    }

    pub(super) fn outputs(&mut self) {
        while let Some(output) = self.engine.poll() {
            match output {
                Output::Event { shard, event } => {
                    assert_eq!(shard, SHARD);
                    self.events.push(event);
                }
                Output::Flow(change) => self.changes.push(change),
                Output::Release(token) => self.released.push(token),
                Output::SetDscp(token, dscp) => self.marks.push((token, dscp)),
                Output::Send { by, to, data } if data.len() == 6 => self.said.push((by, to)),
                Output::Send { by, to, data } => self.records.push((by, to, data.into_owned())),
                Output::Relay { by, to, data, .. } => self.records.push((by, to, data)),
                Output::Dropped(_) | Output::Reassign(..) => {}
                Output::Job(job) => match &mut self.jobs {
                    Some(jobs) => jobs.push_back(job),
                    None => self.engine.done(self.now, job.run()),
                },
                Output::Fax(command) => self.fax_commands.push(command),
                Output::Record(command) => self.commands.push(command),
            }
        }
    }

    pub(super) fn paths(&self) -> [Path; 2] {
        [Side::A, Side::B].map(|side| self.cell.side(side).path(Component::Rtp))
    }

    fn installs(&mut self) -> Vec<FlowId> {
        let installed = |change| match change {
            FlowChange::Install(flow) => Some(flow.id),
            FlowChange::Remove(_) => None,
        };
        self.changes.drain(..).filter_map(installed).collect()
    }
}

#[test]
fn both_directions_go_to_the_kernel_together_once_settled() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Pending); 2]);
    bench.pass(200);
    assert_eq!(bench.changes, [], "not before it has settled");
    bench.pass(200);
    let flow = |from: Side| Flow {
        id: flow_id(from),
        kind: StreamKind::Audio,
        arrives: Tuple { src: endpoint(from), dst: local(from) },
        leaves: Tuple { src: local(from.other()), dst: endpoint(from.other()) },
        dscp: Some(46),
        tap: None,
        renumbering: None,
        leaves_rtcp: false,
    };
    let wanted = Side::BOTH.map(flow).map(FlowChange::Install);
    assert_eq!(bench.changes, wanted);
    bench.outcome(FlowOutcome::Installed(flow_id(Side::A)));
    assert_eq!(bench.paths(), [Path::Kernel, Path::Userspace(UserspaceReason::Pending)]);
    assert!(bench.cell.stats().kernel);
    bench.pass(5_000);
    assert_eq!(bench.changes.len(), 2, "asked for once");
}

#[test]
fn without_a_kernel_nothing_is_asked_for() {
    let mut bench = Bench::with(OffloadConfig::default(), false);
    bench.open();
    for side in [Side::A, Side::B] {
        bench.signal(side, &remote(endpoint(side), Latch::Auto));
    }
    bench.talk();
    bench.pass(5_000);
    assert_eq!(bench.installs(), []);
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Off); 2]);
}

#[test]
fn the_signalled_address_takes_the_place_of_a_learnt_source_in_the_kernel() {
    let mut bench = Bench::call(Latch::Auto);
    let server = SocketAddr::from(([203, 0, 113, 9], 9_000));
    bench.packet_from(Side::B, endpoint(Side::B));
    for _ in 0..15 {
        bench.packet_from(Side::A, server);
        bench.now += Duration::from_millis(20);
    }
    assert_eq!(bench.cell.stats().a.latched, Some(server));
    bench.pass(10_000);
    assert_eq!(bench.installs(), [flow_id(Side::A), flow_id(Side::B)]);
    for side in Side::BOTH {
        bench.outcome(FlowOutcome::Installed(flow_id(side)));
    }
    bench.talk();
    assert_eq!(bench.cell.stats().a.latched, Some(endpoint(Side::A)));
    assert_eq!(bench.changes, Side::BOTH.map(|side| FlowChange::Remove(flow_id(side))));
}

#[test]
fn a_moved_endpoint_leaves_the_kernel_at_once_and_returns_when_latched() {
    let mut bench = Bench::in_kernel();
    let moved = SocketAddr::from(([198, 51, 100, 77], 5_000));
    bench.signal(Side::A, &remote(moved, Latch::Auto));
    let removes = [Side::A, Side::B].map(|side| FlowChange::Remove(flow_id(side)));
    assert_eq!(bench.changes, removes);
    bench.changes.clear();
    let last = FlowCounters { packets: 100, bytes: 17_200, ..FlowCounters::default() };
    for side in [Side::A, Side::B] {
        bench.outcome(FlowOutcome::Removed(flow_id(side), last));
    }
    assert_eq!(bench.paths()[0], Path::Userspace(UserspaceReason::NotLatched));
    // RFC 3264 §8.3.1: the former port sends until the endpoint has its answer.
    assert!(matches!(bench.packet_from(Side::A, endpoint(Side::A)), Verdict::Relay { .. }));
    assert!(matches!(bench.packet_from(Side::A, moved), Verdict::Relay { .. }));
    assert_eq!(bench.packet_from(Side::A, endpoint(Side::A)), Verdict::Drop(DropReason::Source));
    bench.pass(500);
    let arrives = bench.changes.iter().filter_map(|change| match change {
        FlowChange::Install(flow) => Some((flow.arrives.src, flow.leaves.dst)),
        FlowChange::Remove(_) => None,
    });
    let arrives: Vec<_> = arrives.collect();
    assert_eq!(arrives, [(moved, endpoint(Side::B)), (endpoint(Side::B), moved)]);
    assert_eq!(bench.cell.stats().a.packets, 103, "one before, 100 by the kernel, two after");
}

#[test]
fn hold_takes_only_its_direction_out_of_the_kernel() {
    let mut bench = Bench::in_kernel();
    let mut held = remote(endpoint(Side::B), Latch::Auto);
    held.receives = false;
    bench.command(Command::Remote {
        id: ID,
        stream: 0,
        side: Side::B,
        remote: held,
        linked: false,
        relearn: false,
    });
    assert_eq!(bench.changes, [FlowChange::Remove(flow_id(Side::A))]);
    bench.outcome(FlowOutcome::Removed(flow_id(Side::A), FlowCounters::default()));
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Direction), Path::Kernel]);
    assert_eq!(bench.packet_from(Side::A, endpoint(Side::A)), Verdict::Drop(DropReason::Direction));
}

#[test]
fn what_cannot_leave_userspace_says_why() {
    let mut bench = Bench::new();
    bench.open();
    let v6: SocketAddr = SocketAddr::new(IpAddr::from([0x20; 16]), 4_000);
    bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Off));
    bench.signal(Side::B, &remote(v6, Latch::Off));
    bench.pass(500);
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Family); 2]);
    let mut mux = remote(endpoint(Side::A), Latch::Off);
    mux.rtcp_mux = true;
    bench.signal(Side::A, &mux);
    bench.signal(Side::B, &remote(endpoint(Side::B), Latch::Off));
    assert_eq!(
        bench.paths()[0],
        Path::Userspace(UserspaceReason::Rtcp),
        "RTCP must leave by another port"
    );
    let rtcp = bench.cell.side(Side::B).path(Component::Rtcp);
    assert_eq!(rtcp, Path::Userspace(UserspaceReason::Rtcp), "kept by policy");
    assert!(bench.engine.sessions.iter().all(|(_, session)| !session.has_kernel_flows()));
}

#[test]
fn rtcp_follows_into_the_kernel_where_policy_lets_it() {
    let offload = OffloadConfig { rtcp_in_userspace: false, ..OffloadConfig::default() };
    let mut bench = Bench::with(offload, true);
    bench.open();
    for side in [Side::A, Side::B] {
        bench.signal(side, &remote(endpoint(side), Latch::Auto));
    }
    bench.talk();
    let rtcp_src = SocketAddr::from(([198, 51, 100, 1], 4_001));
    let report = [0x80, 201, 0, 1, 0, 0, 0, 1];
    let verdict = bench.raw(Side::A, Component::Rtcp, rtcp_src, &report);
    let to = SocketAddr::from(([198, 51, 100, 2], 4_001));
    assert_eq!(verdict, Verdict::Relay { by: 21, to, component: Component::Rtcp, len: 8 });
    bench.pass(500);
    let rtcp = FlowId { component: Component::Rtcp, ..flow_id(Side::A) };
    assert_eq!(bench.installs(), [flow_id(Side::A), flow_id(Side::B), rtcp]);
}

/// The kernel relays RTP of A; B's receiver report comes through userspace.
#[test]
fn loss_and_jitter_are_those_of_the_far_end_while_the_kernel_relays() {
    let mut bench = Bench::in_kernel();
    let report = |ssrc: u32, lost: u8, jitter: u32| {
        let mut data = vec![0x81, 201, 0, 7, 0, 0, 0, 9];
        data.extend(ssrc.to_be_bytes());
        data.extend([0, 0, 0, lost, 0, 0, 0, 0]);
        data.extend(jitter.to_be_bytes());
        data.extend([0; 8]);
        data
    };
    let rtcp = SocketAddr::new(endpoint(Side::B).ip(), endpoint(Side::B).port() + 1);
    // The source in these tests has SSRC 0 and payload type 0 (8,000 Hz).
    for (data, lost, jitter_us) in [
        (report(0, 12, 80), 12, 10_000),
        (report(1, 99, 1), 12, 10_000),
        (report(0, 13, 8), 13, 1_000),
    ] {
        let verdict = bench.raw(Side::B, Component::Rtcp, rtcp, &data);
        assert!(matches!(verdict, Verdict::Relay { .. }), "{verdict:?}");
        let a = bench.cell.stats().a;
        assert_eq!((a.lost, a.jitter_us), (lost, jitter_us));
    }
    assert_eq!(bench.paths()[0], Path::Kernel, "its RTP is where it was");
    // A stranger's report is ignored.
    let stranger = SocketAddr::from(([203, 0, 113, 77], 4_000));
    bench.raw(Side::B, Component::Rtcp, stranger, &report(0, 200, 800));
    assert_eq!(bench.cell.stats().a.lost, 13);
}

#[test]
fn a_refused_flow_is_asked_for_again_after_a_while() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    bench.pass(500);
    bench.changes.clear();
    bench.outcome(FlowOutcome::Refused(flow_id(Side::A), UserspaceReason::NoRoute));
    assert_eq!(bench.paths()[0], Path::Userspace(UserspaceReason::NoRoute));
    bench.pass(9_000);
    assert_eq!(bench.installs(), []);
    bench.pass(2_000);
    assert_eq!(bench.installs(), [flow_id(Side::A)]);
}

#[test]
fn an_evicted_flow_keeps_its_counters_and_is_asked_for_again() {
    let mut bench = Bench::in_kernel();
    let last = FlowCounters { packets: 50, bytes: 8_600, ..FlowCounters::default() };
    bench.engine.counters(
        bench.now,
        flow_id(Side::A),
        FlowCounters { packets: 40, bytes: 6_880, ..FlowCounters::default() },
    );
    assert_eq!(bench.cell.stats().a.packets, 41);
    bench.outcome(FlowOutcome::Evicted(flow_id(Side::A), UserspaceReason::NoRoute, last));
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::NoRoute), Path::Kernel]);
    assert!(matches!(bench.packet_from(Side::A, endpoint(Side::A)), Verdict::Relay { .. }));
    let stats = bench.cell.stats().a;
    assert_eq!((stats.packets, stats.kernel_packets, stats.lost), (52, 50, 0));
    bench.pass(11_000);
    assert_eq!(bench.installs(), [flow_id(Side::A)]);
}

#[test]
fn answers_that_a_removal_has_overtaken_change_nothing() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    bench.pass(500);
    bench.changes.clear();
    bench.signal(Side::A, &remote(SocketAddr::from(([198, 51, 100, 9], 1_000)), Latch::Auto));
    assert_eq!(bench.changes.len(), 2, "taken back before the kernel has answered");
    bench.outcome(FlowOutcome::Installed(flow_id(Side::A)));
    assert_eq!(bench.paths()[0], Path::Userspace(UserspaceReason::NotLatched));
    bench.outcome(FlowOutcome::Removed(flow_id(Side::A), FlowCounters::default()));
    bench.outcome(FlowOutcome::Refused(flow_id(Side::B), UserspaceReason::Full));
    bench.outcome(FlowOutcome::Removed(flow_id(Side::B), FlowCounters::default()));
    bench.pass(500);
    assert_eq!(bench.installs()[0], flow_id(Side::B), "towards the signalled address");
}

#[test]
fn a_closed_session_ends_with_the_last_kernel_counters() {
    let mut bench = Bench::in_kernel();
    bench.command(Command::Close { id: ID });
    assert_eq!(bench.released, [10, 11, 20, 21]);
    assert_eq!(bench.changes.len(), 2);
    assert_eq!(bench.events, []);
    let last = |packets| FlowCounters { packets, bytes: packets * 172, ..FlowCounters::default() };
    bench.outcome(FlowOutcome::Removed(flow_id(Side::A), last(7)));
    bench.outcome(FlowOutcome::Removed(flow_id(Side::B), last(9)));
    let [Event::Final { session, streams }] = &bench.events[..] else {
        panic!("{:?}", bench.events)
    };
    assert_eq!((*session, streams[0].a.packets, streams[0].b.packets), (ID, 8, 10));
    assert_eq!(bench.engine.len(), 0);
}

#[test]
fn a_call_that_comes_back_while_its_flows_leave_has_one_session() {
    let mut bench = Bench::in_kernel();
    bench.command(Command::Close { id: ID });
    bench.open();
    assert!(matches!(bench.events[..], [Event::Final { .. }]), "{:?}", bench.events);
    bench.changes.clear();
    for side in Side::BOTH {
        bench.signal(side, &remote(endpoint(side), Latch::Auto));
        bench.outcome(FlowOutcome::Removed(flow_id(side), FlowCounters::default()));
    }
    bench.talk();
    bench.pass(500);
    assert_eq!((bench.engine.len(), bench.installs().len()), (1, 2));
}

#[test]
fn a_session_that_never_was_in_the_kernel_ends_at_once() {
    let mut bench = Bench::call(Latch::Auto);
    bench.command(Command::Close { id: ID });
    assert_eq!((bench.engine.len(), bench.events.len()), (0, 0));
    bench.command(Command::Close { id: ID });
    bench.command(Command::DropStream { id: ID, stream: 0 });
}

#[test]
fn a_dropped_stream_can_be_bound_again_while_its_flows_leave() {
    let mut bench = Bench::in_kernel();
    bench.command(Command::DropStream { id: ID, stream: 0 });
    assert_eq!((bench.changes.len(), bench.released.len()), (2, 4));
    bench.changes.clear();
    for side in [Side::A, Side::B] {
        bench.bind(side, local(side));
        bench.signal(side, &remote(endpoint(side), Latch::Auto));
    }
    bench.talk();
    bench.pass(1_000);
    assert_eq!(bench.installs(), [], "the old flows are still there");
    for side in [Side::A, Side::B] {
        bench.outcome(FlowOutcome::Removed(flow_id(side), FlowCounters::default()));
    }
    bench.pass(500);
    assert_eq!(bench.installs(), [flow_id(Side::A), flow_id(Side::B)]);
}

#[test]
fn moving_a_side_to_another_interface_takes_it_out_of_the_kernel() {
    let mut bench = Bench::in_kernel();
    bench.bind(Side::A, SocketAddr::from(([192, 0, 2, 99], 12_000)));
    assert_eq!(bench.changes.len(), 2, "both directions name the old address");
}

#[test]
fn silence_is_measured_from_the_last_packet_of_either_way() {
    let mut bench = Bench::call(Latch::Auto);
    bench.pass(29_000);
    bench.talk();
    bench.events.clear();
    bench.pass(29_000);
    assert_eq!(bench.events, []);
    bench.pass(2_200);
    let [Event::Timeout { session, silent }] = bench.events[..] else {
        panic!("{:?}", bench.events)
    };
    assert_eq!(session, ID);
    assert!((TIMEOUT..TIMEOUT + Duration::from_secs(2)).contains(&silent), "{silent:?}");
    bench.pass(25_000);
    assert_eq!(bench.events.len(), 1);
    bench.pass(7_000);
    assert_eq!(bench.events.len(), 2, "once per timeout");
}

#[test]
fn kernel_counters_that_run_are_not_silence_and_those_that_stand_are() {
    let mut bench = Bench::in_kernel();
    let mut packets = 0;
    for _ in 0..10 {
        bench.pass(5_000);
        packets += 250;
        let counters = FlowCounters { packets, bytes: packets * 172, ..FlowCounters::default() };
        bench.engine.counters(bench.now, flow_id(Side::A), counters);
    }
    assert_eq!(bench.events, []);
    bench.pass(31_500);
    assert!(matches!(bench.events[..], [Event::Timeout { .. }]), "{:?}", bench.events);
}

#[test]
fn a_short_timeout_waits_for_the_next_reading_of_the_kernel() {
    let mut bench = Bench::in_kernel();
    let now = bench.now;
    bench.engine.session_mut(ID).unwrap().adopt(SHARD, Some(Duration::from_secs(2)), now);
    for packets in [250, 500, 750] {
        bench.pass(5_500);
        let counters = FlowCounters { packets, bytes: packets * 172, ..FlowCounters::default() };
        bench.engine.counters(bench.now, flow_id(Side::A), counters);
    }
    assert_eq!(bench.events, []);
    bench.pass(9_000);
    assert!(matches!(bench.events[..], [Event::Timeout { .. }]), "{:?}", bench.events);
}

#[test]
fn ringing_and_hold_are_not_silence() {
    let mut ringing = Bench::new();
    ringing.open();
    ringing.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
    ringing.pass(120_000);
    assert_eq!(ringing.events, []);
    // `inactive` on both sides, and `sendonly` by A without music.
    for [(a_sends, a_receives), (b_sends, b_receives)] in
        [[(false, false), (false, false)], [(true, false), (false, true)]]
    {
        let mut held = Bench::call(Latch::Auto);
        for (side, sends, receives) in
            [(Side::A, a_sends, a_receives), (Side::B, b_sends, b_receives)]
        {
            held.signal(side, &Remote { sends, receives, ..remote(endpoint(side), Latch::Auto) });
        }
        held.pass(120_000);
        assert_eq!(held.events, []);
    }
}

#[test]
fn muted_endpoints_that_send_reports_are_not_silent() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    bench.events.clear();
    let report = [0x80, 201, 0, 1, 0, 0, 0, 1];
    let from = SocketAddr::new(endpoint(Side::A).ip(), endpoint(Side::A).port() + 1);
    for _ in 0..24 {
        bench.pass(5_000);
        bench.raw(Side::A, Component::Rtcp, from, &report);
    }
    assert_eq!(bench.events, []);
}

#[test]
fn only_the_caller_keeps_a_call_with_a_bot_or_a_waiting_room_alive() {
    let bot = remote(endpoint(Side::B), Latch::Internal);
    let reports_from = SocketAddr::new(endpoint(Side::A).ip(), endpoint(Side::A).port() + 1);
    for peer in [bot, Remote { rtp: None, ..bot }] {
        let mut bench = Bench::call(Latch::Auto);
        bench.talk();
        bench.signal(Side::B, &peer);
        let timeouts = |bench: &Bench| {
            bench.events.iter().filter(|event| matches!(event, Event::Timeout { .. })).count()
        };
        for _ in 0..8 {
            bench.pass(5_000);
            bench.packet_from(Side::A, endpoint(Side::A));
        }
        for _ in 0..8 {
            bench.pass(5_000);
            bench.raw(Side::A, Component::Rtcp, reports_from, &[0x80, 201, 0, 1, 0, 0, 0, 1]);
        }
        assert_eq!(timeouts(&bench), 0);
        for _ in 0..8 {
            bench.pass(5_000);
            bench.packet_from(Side::B, endpoint(Side::B));
        }
        assert_eq!(timeouts(&bench), 1, "{peer:?}");
    }
}

#[test]
fn strangers_do_not_break_the_silence() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    bench.events.clear();
    for _ in 0..40 {
        bench.pass(1_000);
        let stranger = SocketAddr::from(([203, 0, 113, 66], 6_666));
        assert_eq!(bench.packet_from(Side::A, stranger), Verdict::Drop(DropReason::Source));
    }
    assert!(matches!(bench.events[..], [Event::Timeout { .. }]));
}

#[test]
fn rtcp_comes_from_the_endpoints_host_or_the_signalled_address_only() {
    let mut bench = Bench::call(Latch::Auto);
    let report = [0x80, 201, 0, 1, 0, 0, 0, 1];
    let stranger = SocketAddr::from(([203, 0, 113, 66], 4_001));
    let verdict = bench.raw(Side::A, Component::Rtcp, stranger, &report);
    assert_eq!(verdict, Verdict::Drop(DropReason::Source));
    bench.talk();
    let elsewhere = SocketAddr::from(([198, 51, 100, 1], 4_999));
    let verdict = bench.raw(Side::A, Component::Rtcp, elsewhere, &report);
    assert!(matches!(verdict, Verdict::Relay { .. }), "the host of the endpoint");
    let signalled = SocketAddr::from(([198, 51, 100, 1], 4_001));
    let verdict = bench.raw(Side::A, Component::Rtcp, signalled, &report);
    assert_eq!(verdict, Verdict::Drop(DropReason::Source), "it was learnt once");
    let verdict =
        bench.raw(Side::B, Component::Rtcp, SocketAddr::from(([198, 51, 100, 2], 4_001)), &report);
    let verdict_to = |to| Verdict::Relay { by: 11, to, component: Component::Rtcp, len: 8 };
    assert_eq!(verdict, verdict_to(signalled), "ours go where SDP says");
}

#[test]
fn when_the_kernel_is_gone_everything_is_in_userspace_and_nothing_waits() {
    let mut bench = Bench::in_kernel();
    bench.engine.counters(
        bench.now,
        flow_id(Side::A),
        FlowCounters { packets: 5, bytes: 860, ..FlowCounters::default() },
    );
    let mut held = remote(endpoint(Side::A), Latch::Auto);
    held.receives = false;
    bench.signal(Side::A, &held);
    bench.engine.kernel_gone(bench.now);
    bench.outputs();
    assert_eq!(bench.paths()[0], Path::Userspace(UserspaceReason::Off));
    assert_eq!(bench.cell.stats().a.packets, 6);
    bench.changes.clear();
    bench.pass(30_000);
    assert_eq!(bench.changes, []);
    bench.command(Command::Close { id: ID });
    assert_eq!(bench.engine.len(), 0);
}
