//! Follows a media packet through the rules, and finds those that may act on it.
//!
//! Where a condition cannot be decided, the trace follows both branches. So it may report a rule that
//! never acts, which costs speed, but it misses none.

use super::packet::{LOAD_MAX, Metadata, Packet};
use super::ruleset::{BaseChain, Expr, Family, Range, Register, Ruleset, Verdict};
use super::value::{Byte, Truth, Value, exact, is_between};

/// Maximum number of rules that one packet is followed through.
const RULES_MAX: usize = 50_000;
/// The kernel allows 16 nested jumps.
const DEPTH_MAX: usize = 64;
/// Connection tracking has this priority. A later `notrack` has no effect.
const CONNTRACK_PRIORITY: i32 = -200;

/// Decides the connection states in which a packet is traced.
#[derive(Clone, Copy)]
pub(super) enum Age {
    /// The rules must also accept the first packet of a connection. The kernel relay lets the entries
    /// of connection tracking expire, so a flow that only such an entry admits must stay in the stack.
    New,
    /// As in the stack, a rule behind one that accepts established connections does not reach the flow.
    Running,
}

/// The first chain with each kind of effect, by its index in [`Ruleset::chains`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Effects {
    pub(super) drops: Option<usize>,
    /// Its effect differs between the packets of a flow, or is not known.
    pub(super) inspects: Option<usize>,
    /// It gives outbound packets a mark, by which the host may route or shape them.
    pub(super) marks: Option<usize>,
    /// It changes the IP header of outbound packets.
    pub(super) rewrites: Option<usize>,
    pub(super) translates: Option<usize>,
    /// The number of rules that the trace has evaluated.
    pub(super) cost: usize,
}

/// The packets that leave a chain without being dropped.
#[derive(Default)]
struct Exits {
    accepted: Option<Metadata>,
    returned: Option<Metadata>,
}

/// The state of one rule's evaluation.
struct Evaluation {
    chain: usize,
    /// The packets that have met all conditions so far.
    matched: Metadata,
    /// The packets that go on to the next rule.
    passed_on: Option<Metadata>,
    /// A condition so far has differed between the packets of a flow.
    varies: bool,
}

struct Trace<'t> {
    ruleset: &'t Ruleset,
    packet: &'t Packet<'t>,
    base: &'t BaseChain,
    effects: &'t mut Effects,
    rules_left: &'t mut usize,
    registers: [Byte; LOAD_MAX],
    depth: usize,
}

impl Ruleset {
    /// The effects on a packet in each state that its connection may have.
    pub(super) fn trace(&self, packet: &Packet<'_>, age: Age) -> Effects {
        let states: &[Byte] = match age {
            Age::New => &[Metadata::NEW, Metadata::ESTABLISHED],
            Age::Running => &[Metadata::ESTABLISHED],
        };
        let mut effects = Effects::default();
        for &connection in states {
            let mut rules_left = RULES_MAX;
            let mut metadata = Metadata { mark: [Byte::ZERO; 4], connection };
            for base in &self.base_chains {
                let sees = sees(base, packet, metadata);
                if sees == Truth::No {
                    continue;
                }
                let trace = Trace {
                    ruleset: self,
                    packet,
                    base,
                    effects: &mut effects,
                    rules_left: &mut rules_left,
                    registers: [Byte::PER_PACKET; LOAD_MAX],
                    depth: 0,
                };
                let unseen = (sees != Truth::Yes).then_some(metadata);
                let Some(accepted) = either(trace.base_chain(metadata), unseen) else { break };
                metadata = accepted;
            }
            effects.cost += RULES_MAX - rules_left;
        }
        effects
    }
}

/// Whether a base chain sees the packet.
fn sees(base: &BaseChain, packet: &Packet<'_>, metadata: Metadata) -> Truth {
    let has_family = match base.family {
        Family::Ipv4 => packet.local.is_ipv4(),
        Family::Ipv6 => packet.local.is_ipv6(),
        Family::Both => true,
    };
    let is_first = ![Metadata::ESTABLISHED, Metadata::UNTRACKED].contains(&metadata.connection);
    if !has_family || base.hook.is_outbound() != packet.is_outbound || base.is_nat && !is_first {
        return Truth::No;
    }
    match packet.device {
        _ if base.devices.is_empty() => Truth::Yes,
        Some((_, name)) if base.devices.iter().any(|device| device == name) => Truth::Yes,
        Some(_) => Truth::No,
        None => Truth::Maybe,
    }
}

fn either(one: Option<Metadata>, other: Option<Metadata>) -> Option<Metadata> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.either(other)),
        (one, other) => one.or(other),
    }
}

impl Trace<'_> {
    /// Returns the packets that the chain accepts.
    fn base_chain(mut self, metadata: Metadata) -> Option<Metadata> {
        let exits = self.chain(self.base.chain, metadata);
        if self.base.accepts {
            return either(exits.accepted, exits.returned);
        }
        if exits.returned.is_some() {
            self.effects.drops.get_or_insert(self.base.chain);
        }
        exits.accepted
    }

    fn chain(&mut self, chain: usize, metadata: Metadata) -> Exits {
        let rules = self.ruleset.chains.get(chain).map_or(&[][..], |chain| &chain.rules);
        let mut exits = Exits::default();
        let mut remaining = Some(metadata);
        self.depth += 1;
        for rule in rules {
            let Some(matched) = remaining else { break };
            if *self.rules_left == 0 || self.depth > DEPTH_MAX {
                self.effects.inspects.get_or_insert(chain);
                break;
            }
            *self.rules_left -= 1;
            let evaluation = Evaluation { chain, matched, passed_on: None, varies: false };
            remaining = self.rule(rule, evaluation, &mut exits);
        }
        self.depth -= 1;
        Exits { returned: either(exits.returned, remaining), ..exits }
    }

    /// Returns the packets that go on to the next rule.
    fn rule(&mut self, rule: &[Expr], mut now: Evaluation, exits: &mut Exits) -> Option<Metadata> {
        for expr in rule {
            let truth = match expr {
                Expr::Compare { ranges, is_inverted } => {
                    self.compare(ranges).inverted_if(*is_inverted)
                }
                Expr::Condition(truth) => *truth,
                Expr::Lookup { key, set, target, is_inverted } => {
                    let Some(set) = self.ruleset.sets.get(*set) else { continue };
                    let found = set.look_up(&self.read(*key, set.key_len));
                    now.varies |= found.varies;
                    if found.verdicts.iter().any(|verdict| *verdict != Verdict::Continue) {
                        now.meet(found.truth);
                        return self.decide(&found.verdicts, now, exits);
                    }
                    if let Some(target) = target {
                        self.write(*target, &[Byte::PER_FLOW; 16]);
                    }
                    found.truth.inverted_if(*is_inverted)
                }
                Expr::Verdict(verdict) => return self.decide(&[*verdict], now, exits),
                Expr::Translate => {
                    self.effects.translates.get_or_insert(now.chain);
                    return self.decide(&[Verdict::Accept], now, exits);
                }
                Expr::SetMark(_)
                | Expr::SetConnection
                | Expr::NoTrack
                | Expr::WriteHeader
                | Expr::Inspect => {
                    self.act(expr, &mut now);
                    continue;
                }
                Expr::Load(..)
                | Expr::Constant(..)
                | Expr::Bitwise { .. }
                | Expr::SwapBytes { .. } => {
                    self.compute(expr, &now.matched);
                    continue;
                }
            };
            if truth == Truth::No {
                break;
            }
            now.meet(truth);
        }
        either(now.passed_on, Some(now.matched))
    }

    /// Applies each verdict that the matched packets may get.
    fn decide(
        &mut self,
        verdicts: &[Verdict],
        now: Evaluation,
        exits: &mut Exits,
    ) -> Option<Metadata> {
        let Evaluation { chain, matched, mut passed_on, varies } = now;
        for verdict in verdicts {
            if varies && *verdict != Verdict::Continue {
                self.inspects(chain);
            }
            match *verdict {
                Verdict::Continue => passed_on = either(passed_on, Some(matched)),
                Verdict::Accept => exits.accepted = either(exits.accepted, Some(matched)),
                Verdict::Return => exits.returned = either(exits.returned, Some(matched)),
                Verdict::Drop => drop(self.effects.drops.get_or_insert(chain)),
                Verdict::Queue => self.inspects(chain),
                Verdict::Jump(target) => {
                    let inner = self.chain(target, matched);
                    exits.accepted = either(exits.accepted, inner.accepted);
                    passed_on = either(passed_on, inner.returned);
                }
                Verdict::Goto(target) => {
                    let inner = self.chain(target, matched);
                    exits.accepted = either(exits.accepted, inner.accepted);
                    exits.returned = either(exits.returned, inner.returned);
                }
            }
        }
        passed_on
    }

    /// Carries out a statement that does not end its rule.
    fn act(&mut self, statement: &Expr, now: &mut Evaluation) {
        if now.varies {
            self.inspects(now.chain);
        }
        match statement {
            Expr::SetMark(register) => {
                let (mark, before) = (self.read(*register, 4), now.matched.mark);
                now.matched.mark = [0, 1, 2, 3].map(|at| mark[at].alone());
                // Network plugins clear their bits of the mark on every packet.
                let is_marked = (0..4).any(|at| mark[at].may_add_bits_to(before[at]));
                if is_marked && self.packet.is_outbound && !self.base.is_nat {
                    self.effects.marks.get_or_insert(now.chain);
                }
            }
            Expr::SetConnection => {}
            Expr::NoTrack if self.base.priority > CONNTRACK_PRIORITY => {}
            Expr::NoTrack => now.matched.connection = Metadata::UNTRACKED,
            Expr::WriteHeader if self.packet.is_outbound => {
                self.effects.rewrites.get_or_insert(now.chain);
            }
            _ => self.inspects(now.chain),
        }
    }

    /// A NAT chain sees one packet of a flow, so it cannot tell its packets apart.
    fn inspects(&mut self, chain: usize) {
        if !self.base.is_nat {
            self.effects.inspects.get_or_insert(chain);
        }
    }

    /// Carries out an expression that only fills a register.
    fn compute(&mut self, expr: &Expr, metadata: &Metadata) {
        let (value, target): (Value, _) = match expr {
            Expr::Load(field, target) => (self.packet.load(*field, metadata), target),
            Expr::Constant(bytes, target) => (exact(bytes), target),
            Expr::Bitwise { source, target, mask, xor } => {
                let bytes = self.read(*source, mask.len()).into_iter().zip(mask.iter().zip(xor));
                (bytes.map(|(byte, (mask, xor))| byte.masked(*mask, *xor)).collect(), target)
            }
            Expr::SwapBytes { source, target, len, size } => {
                let mut value: Value =
                    self.read(*source, *len).into_iter().map(Byte::alone).collect();
                if cfg!(target_endian = "little") {
                    value.chunks_mut((*size).max(1)).for_each(<[Byte]>::reverse);
                }
                (value, target)
            }
            _ => return,
        };
        self.write(*target, &value);
    }

    fn compare(&self, ranges: &[Range]) -> Truth {
        let each = ranges.iter().map(|Range { register, low, high }| {
            is_between(&self.read(*register, low.len()), low, high)
        });
        each.fold(Truth::No, Truth::or)
    }

    fn read(&self, register: Register, len: usize) -> Value {
        let bytes = self.registers.iter().skip(register).copied();
        bytes.chain(std::iter::repeat(Byte::PER_PACKET)).take(len.min(LOAD_MAX)).collect()
    }

    /// Like the kernel, it fills the last word of four bytes with zeros.
    fn write(&mut self, register: Register, value: &[Byte]) {
        let padded = value.iter().copied().chain(std::iter::repeat(Byte::ZERO));
        let padded = padded.take(value.len().next_multiple_of(4));
        for (slot, byte) in self.registers.iter_mut().skip(register).zip(padded) {
            *slot = byte;
        }
    }
}

impl Evaluation {
    /// Notes a condition that some packets may fail.
    fn meet(&mut self, truth: Truth) {
        if truth != Truth::Yes {
            self.passed_on = either(self.passed_on, Some(self.matched));
        }
        self.varies |= truth == Truth::Varies;
    }
}
