//! One round of a row: sets up the calls at a relay, and measures the relay while they talk.

use std::time::Duration;

use socket2::SockRef;

use crate::Service;
use crate::netns::Net;
use crate::relays::Start;
use crate::talk::{Counts, Endpoints, Talk};

/// The time for endpoints to be latched and for flows to enter the kernel.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) struct LoadResult {
    /// CPU time for each packet that has arrived.
    pub(crate) us_per_packet: f64,
    pub(crate) lost_percent: f64,
}

/// Measures one relay. `None` if it does not have the service, or no audio came through.
pub(crate) fn run(
    net: &Net,
    start: Start,
    service: Service,
    calls: usize,
    time: Duration,
) -> Option<LoadResult> {
    let mut relay = start(net, service)?;
    let sockets = [net.a.udp("10.1.0.2:0"), net.b.udp("10.2.0.2:0")];
    for socket in &sockets {
        SockRef::from(socket).set_recv_buffer_size(4 << 20).expect("takes it");
    }
    let addresses = sockets.each_ref().map(|socket| socket.local_addr().expect("is bound"));
    let ports: Option<Vec<_>> =
        net.sbc.run(|| (0..calls).map(|n| relay.call(n, addresses)).collect());
    let ports = ports?;
    let mut talk = Talk::new([0, 1].map(|side| {
        let ports = Vec::from_iter(ports.iter().map(|call| call[side]));
        Endpoints::new(&sockets[side], service.codecs()[side], None, &ports)
    }));
    talk_for(&mut talk, WARM_UP);
    let before = relay.cpu();
    let counts = talk_for(&mut talk, time);
    let mut cpu = relay.cpu() - before;
    if service == Service::RecordInKernel {
        cpu += counts.sending;
    }
    (counts.received > 0).then(|| LoadResult {
        us_per_packet: cpu.as_secs_f64() * 1e6 / counts.received as f64,
        lost_percent: counts.lost_percent(),
    })
}

fn talk_for(talk: &mut Talk<'_>, time: Duration) -> Counts {
    let mut counts = Counts::default();
    for _ in 0..time.as_millis() {
        talk.step(&mut counts);
    }
    counts
}
