//! Calls whose first target fails, and whose route goes on to a second one.

use sbc_core::routing::{CallLimits, GroupConfig, Member, RouteConfig, RouteMatch, RouteTarget};
use sbc_core::routing::{Strategy, UserMatch};

use crate::dialog::State;
use crate::fault::{Checked, ensure};
use crate::node;
use crate::peer::{RING_MS, Reaction};
use crate::play::{Ending, Stage};
use crate::script::{Feature, Step, name};

/// The parties of the route, in their order.
const TARGETS: [usize; 2] = [1, 3];
/// It is dialled like a party, and has no phone of its own.
const NUMBER: usize = 9;

/// The default times of the post-dial timer and of timer C.
const POST_DIAL_MS: u64 = 20_000;
const RING_TIME_MS: u64 = 180_000;

/// The way in which the first target fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mishap {
    /// It sends 100 and nothing else.
    Stalls,
    /// It rings or plays early media for a moment, and answers 503.
    Breaks,
    /// It rings until it is cancelled.
    RingsOut,
}

impl Mishap {
    /// The time after which the target answers 503 by itself.
    pub(crate) fn ends_after_ms(self) -> u64 {
        if self == Mishap::Breaks { RING_MS / 3 } else { 2 * RING_TIME_MS }
    }
}

pub(crate) fn group() -> GroupConfig {
    let member = |party| Member { trunk: name(party).to_string().into(), weight: 1 };
    GroupConfig {
        name: "both".into(),
        strategy: Strategy::Ordered,
        members: TARGETS.map(member).into(),
        max_trunks: None,
        limits: CallLimits::default(),
    }
}

pub(crate) fn route() -> RouteConfig {
    let ruri = Some(UserMatch::Prefix(vec![node::number(NUMBER).into()]));
    let matches = RouteMatch { ruri, ..RouteMatch::default() };
    sbc_core::fixtures::route("both", matches, RouteTarget::To(group().name))
}

impl Stage {
    pub(crate) fn fail_over(&mut self, mishap: Mishap, step: &Step) -> Checked<Ending> {
        let [first, second] = TARGETS;
        self.world.peers[first].reaction = Reaction::Fails(mishap);
        let invite = self.world.peers[0].call(&node::uri(0, NUMBER), None);
        let reaches_first = self.must_connect(0, first);
        match mishap {
            Mishap::Stalls => {
                self.world.run_for(POST_DIAL_MS - 1_000)?;
                let is_called = !self.world.peers[second].dialogs.is_empty();
                ensure!(!(reaches_first && is_called), "the post-dial timer ends too early");
                self.world.run_for(1_000 + RING_MS / 2)?;
            }
            Mishap::Breaks => self.world.run_for(RING_MS)?,
            Mishap::RingsOut => self.world.run_for(RING_TIME_MS)?,
        }
        let must = reaches_first && self.must_connect(0, second);
        if let Some(ringing) = self.world.legs(second, State::Early).pop().filter(|_| must) {
            self.check_ringing(step, ringing)?;
        }
        self.world.settle()?;
        self.world.peers[first].reaction = Reaction::Answers;
        let status = self.world.peers[0].dialogs[invite].status;
        // The parties' numbers have fewer than 7 digits, so a leading 0 makes another number.
        let [one, other] =
            TARGETS.map(|target| self.world.peers[target].party.has(Feature::TrunkNationalNumbers));
        if mishap == Mishap::RingsOut && reaches_first && one == other {
            ensure!(self.world.peers[second].dialogs.is_empty(), "a number is rung twice");
            ensure!(status == Some(408), "a call that rings out gets no 408", "{status:?}");
            return Ok(Ending::Done);
        }
        let Some(legs) = self.answered(0, None).zip(self.answered(second, None)) else {
            ensure!(!must, "a call does not fail over", "{status:?}");
            return Ok(Ending::CallOver);
        };
        self.begin(legs.into());
        Ok(Ending::Done)
    }
}
