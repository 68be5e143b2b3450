//! Users with shared lines: each of their dialogs has one key, through every transfer and takeover.

use std::mem::take;
use std::time::Instant;

use sbc_core::consult::{Reply, ServiceQuery};
use sbc_core::contract::{
    CallState, ComponentCommand, Event, Input, Output, ReplicatedCall, ResolveId, ShardCore,
    WatchReport,
};
use sbc_core::registrar::{User, Users};
use sbc_core::shard::Core;
use sbc_lines::{Cluster, Input as LineInput, Output as LineOutput, Switchboard, Ticket};
use sbc_table::Memory;

use crate::fault::{Checked, ensure};
use crate::node;
use crate::script::{Action, Feature, Party, Script};

/// The script of a seed with two such users. Every third one has crashes.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::generate(seed);
    // The number of that step is no user's.
    if matches!(script.steps[0].action, Action::Failover(_)) {
        script.steps[0].action = Action::Call;
    }
    for phone in &mut script.parties[1..3] {
        phone.add(&[Feature::Registers, Feature::SharesLine]);
        // The SBC has no password for a phone.
        phone
            .features
            .retain(|it| !matches!(it, Feature::ChallengesCalls | Feature::ChallengesAll));
    }
    if seed.is_multiple_of(3) { script.crashing(seed) } else { script }
}

pub(crate) fn are_among(parties: &[Party]) -> bool {
    parties.iter().any(|party| party.has(Feature::Registers) && party.has(Feature::SharesLine))
}

pub(crate) fn users(parties: &[Party]) -> Users {
    let mut users = Users::default();
    for party in (1..3).filter(|_| are_among(parties)) {
        let aors = vec![format!("{}@{}", node::number(party), node::DOMAIN).into()];
        assert!(
            users.insert(&node::number(party), User { aors, appearances: 6, ..User::default() })
        );
    }
    users
}

/// The switchboard of the node, and the rows of the cluster.
pub(crate) struct Lines {
    board: Switchboard,
    rows: Memory,
    inputs: Vec<LineInput>,
}

/// A cluster with one living node, and these replicated calls.
struct OneNode<'r>(&'r [ReplicatedCall]);

impl Cluster for OneNode<'_> {
    fn has_lease(&self) -> bool {
        true
    }

    fn live_nodes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn has_call(&self, call: u64) -> bool {
        self.0.iter().any(|record| record.id.0 == call)
    }
}

impl Lines {
    pub(crate) fn new() -> Lines {
        Lines { board: Switchboard::new(1), rows: Memory::default(), inputs: Vec::new() }
    }

    pub(crate) fn take_over(&mut self, node: u8) {
        self.board = Switchboard::new(node.into());
        self.inputs.clear();
        self.rows.rewind();
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.board.deadline()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.board.is_idle() && self.rows.rows().next().is_none()
    }

    /// Returns whether an output of the core is for the switchboard.
    pub(crate) fn takes(&mut self, output: &Output) -> bool {
        if let Output::Event(Event::Watched(report)) = output
            && let WatchReport::Line(report) = &**report
        {
            self.inputs.push(LineInput::Report(report.clone()));
        } else if let Output::Ask { id, query } = output
            && let ServiceQuery::Line(query) = &**query
        {
            self.inputs.push(LineInput::Query(Ticket { shard: 0, id: id.0 }, query.clone()));
        } else {
            return false;
        }
        true
    }

    /// Does the runtime's part. Returns the inputs for the core.
    pub(crate) fn turn(
        &mut self,
        now: Instant,
        calls: &[ReplicatedCall],
        commits: bool,
    ) -> Vec<Input> {
        let mut for_core = Vec::new();
        let mut has_updates = true;
        while take(&mut has_updates) {
            let inputs =
                [LineInput::Rows(self.rows.updates(0))].into_iter().chain(take(&mut self.inputs));
            self.board.handle(now, &OneNode(calls), inputs);
            while let Some(output) = self.board.poll() {
                match output {
                    LineOutput::Write(_) if !commits => {}
                    LineOutput::Write(write) => {
                        self.rows.write(0, write);
                        has_updates = true;
                    }
                    LineOutput::Show(line, row) => {
                        for_core
                            .push(Input::Component(Box::new(ComponentCommand::Line(line, row))));
                    }
                    LineOutput::Reply(Ticket { id, .. }, reply) => {
                        for_core
                            .push(Input::Answered { id: ResolveId(id), reply: Reply::Line(reply) });
                    }
                }
            }
        }
        for_core
    }

    /// Compares the lights with the calls, when all has come to rest. Returns their states.
    pub(crate) fn check(&self, core: &Core) -> Checked<Vec<&'static str>> {
        for (_, light) in self.board.appearances() {
            let has_call = core.calls().any(|call| Some(call.id.0) == light.call);
            ensure!(has_call, "a light is lit without its call", "{light:?}");
        }
        for call in core.calls().filter(|call| call.state == CallState::Up) {
            let legs = [&call.a].into_iter().chain(&call.b);
            let mut users: Vec<_> = legs.filter_map(|leg| Some(leg.user.as_ref()?.aor())).collect();
            users.sort_unstable();
            let lights =
                self.board.appearances().filter(|(_, light)| light.call == Some(call.id.0));
            let lit: Vec<_> = lights.map(|(line, _)| &**line).collect();
            ensure!(
                lit == users,
                "the lights of a call are not those of its phones",
                "{lit:?} for {users:?}"
            );
        }
        Ok(self.board.appearances().map(|(_, light)| light.state.as_str()).collect())
    }
}
