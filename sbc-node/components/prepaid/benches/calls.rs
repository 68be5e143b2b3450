//! The cost of a new prepaid call for the charger, beside few and beside many others.
//!
//! The rows are in memory, and the server answers at once. A call asks for credit, is answered, and ends.

use std::time::{Duration, Instant};

use sbc_config::interconnect::{OnFailure, PrepaidConfig};
use sbc_contract::call_id::CallId;
use sbc_contract::consult::{Charge, Payer};
use sbc_contract::{CallEnd, ChargedCall, ResolveId, WallClock};
use sbc_diameter::{CreditAnswer, PeerConfig, PeerState, PeerStatus, SUCCESS};
use sbc_prepaid::{Charger, Cluster, Input, Output, Ticket};
use sbc_store::table::Memory;

const CALLS: u32 = 2_000;
const ROUNDS: usize = 9;

struct Alone;

impl Cluster for Alone {
    fn has_lease(&self) -> bool {
        true
    }

    fn live_nodes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn has_call(&self, _: CallId) -> bool {
        false
    }

    fn unserved_since(&self, _: u64) -> Option<u64> {
        None
    }
}

struct Node {
    charger: Charger,
    rows: Memory,
    now: WallClock,
    calls: u64,
}

impl Node {
    fn with_calls(count: u32) -> Node {
        let peers = PeerConfig {
            peers: Vec::new(),
            origin_host: "node.sbc.example".to_owned(),
            origin_realm: "sbc.example".to_owned(),
            destination_realm: "example".to_owned(),
            service_context: String::new(),
            timeout: Duration::from_secs(3),
            tls: None,
        };
        let config = PrepaidConfig {
            peers,
            quota_s: 86_400,
            rating_group: None,
            on_failure: OnFailure::Terminate,
            charges_texts: false,
            text_rating_group: None,
        };
        let now = WallClock::new(Instant::now(), 1_800_000_000_000);
        let mut node =
            Node { charger: Charger::new(0, now), rows: Memory::default(), now, calls: 0 };
        node.give(Input::Configure(Some(config)));
        node.give(Input::Peers(vec![PeerStatus { state: PeerState::Open, ..<_>::default() }]));
        (0..count).for_each(|_| _ = node.begin());
        node
    }

    /// Takes turns until the input has no further effects.
    fn give(&mut self, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            self.charger.handle(self.now, &Alone, inputs.drain(..));
            while let Some(output) = self.charger.poll() {
                match output {
                    Output::Write(write) => {
                        self.rows.write(0, write);
                        inputs.push(Input::Rows(self.rows.updates(0)));
                    }
                    Output::Request(request) => {
                        let (session, number) = (request.session, request.number);
                        let granted_s = request.requested;
                        let answer =
                            Ok(CreditAnswer { result: SUCCESS, granted_s, ..<_>::default() });
                        inputs.push(Input::Answer { session, number, answer });
                    }
                    Output::Reply(_, reply) => assert_eq!(reply, Ok(())),
                    Output::NoCredit(_) | Output::Paid(..) | Output::Unsettled(..) => {
                        panic!("{output:?}")
                    }
                }
            }
        }
    }

    fn begin(&mut self) -> (CallId, ChargedCall) {
        self.calls += 1;
        // The ids and tags of real calls are spread over all others.
        let id = CallId(self.calls.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let charge = Charge {
            id,
            trunk: "phones".into(),
            payer: Payer::default(),
            is_forwarder: false,
            called: "+4930123".into(),
            description: None,
        };
        self.give(Input::Credit(Ticket { shard: 0, id: ResolveId(0) }, charge, 0));
        let tags = ["a", "b"].map(|side| format!("{id}{side}").into());
        let up = ChargedCall { answered: Some((self.now.unix_ms, tags)), ..ChargedCall::default() };
        self.give(Input::Call(id, up.clone(), self.now));
        (id, up)
    }

    /// The mean time of a whole call, of which 100 begin in a second.
    fn measure(&mut self) -> Duration {
        let began = Instant::now();
        for _ in 0..CALLS {
            let (id, up) = self.begin();
            let at = self.now.at + Duration::from_millis(10);
            self.now = WallClock::new(at, self.now.unix_ms(at));
            let end = Some(CallEnd { at_ms: self.now.unix_ms, ..CallEnd::default() });
            self.give(Input::Call(id, ChargedCall { end, ..up }, self.now));
        }
        began.elapsed() / CALLS
    }
}

fn main() {
    let mut nodes = [100, 100_000].map(Node::with_calls);
    let mut best = [Duration::MAX; 2];
    for _ in 0..ROUNDS {
        for (node, best) in nodes.iter_mut().zip(&mut best) {
            *best = node.measure().min(*best);
        }
    }
    let [few, many] = best;
    println!("a prepaid call in the charger, the best of {ROUNDS} rounds of {CALLS} calls:");
    println!("beside 100 others      {few:.1?}");
    println!("beside 100,000 others  {many:.1?}");
    println!("ratio                  {:.2}", many.div_duration_f64(few));
}
