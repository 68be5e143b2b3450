//! The agent for one port: it answers connectivity checks, and nominates the peer's address.

use std::net::SocketAddr;
use std::time::Instant;

use smallvec::SmallVec;

use super::checks::Checks;
use super::sdp::Credentials;
use crate::stun::{self, Message, Writer};

/// Number of checked addresses that are remembered, the latest last.
const CHECKED_MAX: usize = 8;
/// Number of peer SDPs that are valid at the same time: one per fork of the call.
const PEERS_MAX: usize = 8;
/// Our ICE mode: lite or full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    /// We only answer checks.
    #[default]
    Lite,
    /// We send checks, too. `controls`: we begin in the controlling role, as the offerer does, and
    /// any agent whose peer is a lite agent (§6.1.1).
    Full { controls: bool },
}

/// The result of handling a STUN message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// Send `data` back to the source of the message. `moved`: the destination for media has
    /// changed.
    Answer { data: Vec<u8>, moved: bool },
    /// The message answers one of our checks.
    Checked { moved: bool },
    /// The message is not for this agent. It gets no answer; the caller counts it.
    Ignored,
}

/// An address that passed a check.
#[derive(Clone, Debug)]
struct Checked {
    address: SocketAddr,
    /// The user name fragment of the peer that it belongs to.
    ufrag: Box<str>,
    nominated: bool,
}

/// Answers connectivity checks on one port, and sends them in full mode.
#[derive(Clone, Debug)]
pub struct Agent {
    ours: Credentials,
    /// Our credentials before an ICE restart, valid until the peer nominates with the new ones.
    former: Option<Credentials>,
    /// The user name fragments of the peer: one for each fork of the call, the present one last.
    peers: SmallVec<Box<str>, 1>,
    checked: SmallVec<Checked, 2>,
    /// The destination for media until the present peer nominates an address.
    before: Option<SocketAddr>,
    /// `None` for a lite agent.
    checks: Option<Box<Checks>>,
}

impl Agent {
    pub fn new(ours: Credentials, mode: Mode) -> Agent {
        let checks = match mode {
            Mode::Lite => None,
            Mode::Full { controls } => Some(Box::new(Checks::new(&ours, controls))),
        };
        Agent {
            checks,
            ours,
            former: None,
            peers: SmallVec::new(),
            checked: SmallVec::new(),
            before: None,
        }
    }

    /// Continues with the peer address that another node had found.
    pub fn resume(&mut self, target: SocketAddr) {
        self.before = Some(target);
        if let Some(checks) = &mut self.checks {
            checks.resume(target);
        }
    }

    /// Sets the peer that media goes to. Checks from other peers are answered too, because a new
    /// peer's first checks arrive before its SDP, but their addresses are not used until that SDP
    /// arrives. A full agent checks the addresses at which the peer was seen, then `addresses`, the
    /// preferred one first.
    pub fn peer(&mut self, theirs: &Credentials, addresses: impl Iterator<Item = SocketAddr>) {
        let ufrag = &theirs.ufrag;
        if self.peers.last() != Some(ufrag) {
            self.before = self.target();
            self.peers.retain(|known| known != ufrag);
            if self.peers.len() >= PEERS_MAX {
                self.peers.remove(0);
            }
            self.peers.push(ufrag.clone());
        }
        if let Some(checks) = &mut self.checks {
            let seen = self.checked.iter().filter(|checked| checked.ufrag == *ufrag);
            let known = self.before.into_iter().chain(seen.map(|checked| checked.address));
            checks.peer(theirs, known.chain(addresses));
        }
    }

    /// Restarts ICE with new credentials (§9). Media keeps going to the former address until the
    /// peer nominates another.
    pub fn restart(&mut self, ours: Credentials) {
        if ours == self.ours {
            return;
        }
        self.before = self.target();
        self.former = Some(std::mem::replace(&mut self.ours, ours));
        let former = std::mem::take(&mut self.peers);
        // The next peer may have checked its addresses before its SDP came.
        self.checked.retain(|checked| !former.is_empty() && !former.contains(&checked.ufrag));
        if let Some(checks) = &mut self.checks {
            checks.restart();
        }
    }

    pub fn ours(&self) -> &Credentials {
        &self.ours
    }

    /// The destination for media: the address that the present peer has nominated, else the former
    /// destination, else an address that passed a check. For a full agent, that must be a check
    /// that the agent itself sent.
    pub fn target(&self) -> Option<SocketAddr> {
        let present =
            || self.checked.iter().rev().filter(|checked| self.is_present(&checked.ufrag));
        let nominated = present().find(|checked| checked.nominated);
        nominated.map(|checked| checked.address).or(self.before).or_else(|| match &self.checks {
            None => present().next().map(|checked| checked.address),
            Some(checks) => checks.valid(),
        })
    }

    /// Whether a user name fragment belongs to the peer that media goes to. Before the first SDP,
    /// every fragment matches.
    fn is_present(&self, ufrag: &str) -> bool {
        self.peers.last().is_none_or(|present| **present == *ufrag)
    }

    /// Whether [`Agent::poll`] has to be called.
    pub fn is_full(&self) -> bool {
        self.checks.is_some()
    }

    /// The next connectivity check to send, and its destination. One call sends one check at most, so
    /// its period is the pace of the checks (§14.2). [`Agent::target`] may change, because the peer's
    /// consent to receive media ends when it no longer answers (RFC 7675).
    pub fn poll(&mut self, now: Instant) -> Option<(SocketAddr, Vec<u8>)> {
        let used = self.target();
        let checks = self.checks.as_mut()?;
        if used.is_some() && checks.is_lost(now) {
            self.before = None;
            self.checked.iter_mut().for_each(|checked| checked.nominated = false);
        }
        checks.poll(now, &self.ours)
    }

    /// Whether an address of the peer, or of another fork of the call, has passed a check.
    pub fn is_checked(&self, from: SocketAddr) -> bool {
        let is_known =
            |ufrag: &str| self.peers.is_empty() || self.peers.iter().any(|peer| **peer == *ufrag);
        let mut known = self.checked.iter().filter(|checked| is_known(&checked.ufrag));
        self.before == Some(from) || known.any(|checked| checked.address == from)
    }

    /// Handles a datagram that [`stun::is_stun`] recognised.
    pub fn handle(&mut self, now: Instant, from: SocketAddr, data: &[u8]) -> CheckResult {
        match Message::parse(data) {
            Some(message) if message.kind == stun::BINDING_REQUEST => {
                self.answer(now, from, &message)
            }
            Some(message)
                if matches!(message.kind, stun::BINDING_SUCCESS | stun::BINDING_ERROR) =>
            {
                self.checked(now, from, &message)
            }
            _ => CheckResult::Ignored,
        }
    }

    /// Handles an answer to one of our checks.
    fn checked(&mut self, now: Instant, from: SocketAddr, message: &Message<'_>) -> CheckResult {
        let before = self.target();
        let checks = self.checks.as_mut();
        let answered = checks.and_then(|c| c.answered(now, from, message, &self.ours, before));
        let Some(nominated) = answered else { return CheckResult::Ignored };
        let ufrag = self.peers.last().cloned().unwrap_or_default();
        if message.kind == stun::BINDING_SUCCESS {
            self.note(from, &ufrag);
        }
        if nominated {
            self.nominate(now, from, &ufrag);
        }
        CheckResult::Checked { moved: self.target() != before }
    }

    /// Answers a connectivity check.
    fn answer(&mut self, now: Instant, from: SocketAddr, message: &Message<'_>) -> CheckResult {
        let error = |code, reason, password| {
            let data = Writer::error(message.transaction, code, reason).finish(password);
            CheckResult::Answer { data, moved: false }
        };
        let username = message.get(stun::USERNAME).and_then(|name| std::str::from_utf8(name).ok());
        let Some((ours, theirs)) = username.and_then(|name| name.split_once(':')) else {
            return error(400, "Bad Request", None);
        };
        let is_current = *self.ours.ufrag == *ours;
        let former = self.former.as_ref().filter(|former| *former.ufrag == *ours);
        let known = if is_current { Some(&self.ours) } else { former };
        let password = known.map(|known| known.password.clone());
        let Some(password) = password.filter(|password| message.is_authentic(password)) else {
            // The answer does not reveal whether the name or the password was wrong.
            return error(401, "Unauthenticated", None);
        };
        if let Some(refusal) = message.refusal(is_understood) {
            return CheckResult::Answer { data: refusal.finish(Some(&password)), moved: false };
        }
        let is_present = self.is_present(theirs);
        let conflicts = match &mut self.checks {
            // A lite agent is always controlled, so the peer has to change its role (§7.3.1.1).
            None => message.get(stun::ICE_CONTROLLED).is_some(),
            Some(checks) => is_present && checks.conflicts(message),
        };
        if conflicts {
            return error(487, "Role Conflict", Some(&password));
        }
        let before = self.target();
        self.note(from, theirs);
        let nominates = message.get(stun::USE_CANDIDATE).is_some();
        // A full agent first has to reach the address itself (§7.3.1.5).
        let nominated = match &mut self.checks {
            None => nominates,
            Some(checks) => checks.requested(from, theirs, nominates),
        };
        if nominated {
            self.nominate(now, from, theirs);
            // Chromium keeps using the former credentials at an address that it checked before it
            // got our answer, so only a nomination with the new ones ends them.
            if is_current {
                self.former = None;
            }
        }
        let answer = Writer::new(stun::BINDING_SUCCESS, message.transaction).mapped(from);
        CheckResult::Answer { data: answer.finish(Some(&password)), moved: self.target() != before }
    }

    /// Records that an address of the peer `ufrag` passed a check.
    fn note(&mut self, address: SocketAddr, ufrag: &str) {
        let is_this = |known: &Checked| known.address == address && *known.ufrag == *ufrag;
        let known = self.checked.iter().position(is_this).map(|at| self.checked.remove(at));
        if self.checked.len() >= CHECKED_MAX {
            let idle = self.checked.iter().position(|checked| !checked.nominated);
            self.checked.remove(idle.unwrap_or(0));
        }
        let fresh = || Checked { address, ufrag: ufrag.into(), nominated: false };
        self.checked.push(known.unwrap_or_else(fresh));
    }

    /// The peer `ufrag` uses this address from now on.
    fn nominate(&mut self, now: Instant, address: SocketAddr, ufrag: &str) {
        for checked in self.checked.iter_mut().filter(|checked| *checked.ufrag == *ufrag) {
            checked.nominated = checked.address == address;
        }
        if let Some(checks) = &mut self.checks {
            checks.nominate(now, address);
        }
    }
}

fn is_understood(kind: u16) -> bool {
    matches!(kind, stun::USERNAME | stun::MESSAGE_INTEGRITY | stun::PRIORITY | stun::USE_CANDIDATE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: (&str, &str) = ("abcd", "our-password-has-22-ok");

    fn credentials(ufrag: &str) -> Credentials {
        Credentials::new(ufrag, &OURS.1.replace('-', "+")).unwrap()
    }

    fn address(port: u16) -> SocketAddr {
        ([192, 0, 2, 1], port).into()
    }

    /// A connectivity check as the peer sends it.
    fn check(name: &str, password: &str, attributes: &[(u16, &[u8])]) -> Vec<u8> {
        let request = Writer::new(stun::BINDING_REQUEST, [9; 12]);
        let mut request = request.attribute(stun::USERNAME, name.as_bytes());
        for (kind, value) in attributes {
            request = request.attribute(*kind, value);
        }
        request.finish(Some(password))
    }

    fn code(outcome: &CheckResult) -> Option<(u8, u8)> {
        let CheckResult::Answer { data, .. } = outcome else { return None };
        let value = Message::parse(data)?.get(stun::ERROR_CODE)?.to_vec();
        Some((value[2], value[3]))
    }

    #[test]
    fn rfc8445_the_latest_nomination_is_where_media_goes() {
        let ours = credentials("abcd");
        let password = ours.password.clone();
        let mut agent = Agent::new(ours, Mode::Lite);
        let plain = check("abcd:wxyz", &password, &[(stun::PRIORITY, &[0; 4])]);
        let nominating = check("abcd:wxyz", &password, &[(stun::USE_CANDIDATE, &[])]);
        assert_eq!(agent.target(), None);
        let CheckResult::Answer { data, moved: true } =
            agent.handle(Instant::now(), address(1), &plain)
        else {
            panic!()
        };
        assert!(Message::parse(&data).unwrap().is_authentic(&password));
        assert_eq!(agent.target(), Some(address(1)));
        agent.handle(Instant::now(), address(2), &nominating);
        agent.handle(Instant::now(), address(3), &plain);
        assert_eq!(agent.target(), Some(address(2)));
        agent.handle(Instant::now(), address(3), &nominating);
        assert_eq!(agent.target(), Some(address(3)));
        assert!(agent.is_checked(address(1)) && !agent.is_checked(address(4)));
    }

    #[test]
    fn strangers_change_nothing() {
        let mut agent = Agent::new(credentials("abcd"), Mode::Lite);
        agent.peer(&credentials("wxyz"), std::iter::empty());
        let password = agent.ours().password.clone();
        let uses: &[(u16, &[u8])] = &[(stun::USE_CANDIDATE, &[])];
        for (name, password) in [("abcd:wxyz", "wrong"), ("none:wxyz", &**password)] {
            let outcome = agent.handle(Instant::now(), address(1), &check(name, password, uses));
            assert_eq!(code(&outcome), Some((4, 1)), "{name}");
        }
        // A fork of the call that has not answered knows our password.
        let outcome =
            agent.handle(Instant::now(), address(1), &check("abcd:fork", &password, uses));
        assert_eq!(code(&outcome), None);
        assert!(!agent.is_checked(address(1)));
        assert_eq!(
            code(&agent.handle(Instant::now(), address(1), &check("abcd", &password, uses))),
            Some((4, 0))
        );
        assert_eq!(agent.handle(Instant::now(), address(1), b"garbage"), CheckResult::Ignored);
        assert_eq!(agent.target(), None);
    }

    #[test]
    fn rfc8445_7_3_1_1_a_controlled_peer_is_told_to_control() {
        let mut agent = Agent::new(credentials("abcd"), Mode::Lite);
        let password = agent.ours().password.clone();
        let request = check("abcd:wxyz", &password, &[(stun::ICE_CONTROLLED, &[0; 8])]);
        assert_eq!(code(&agent.handle(Instant::now(), address(1), &request)), Some((4, 87)));
        let request = check("abcd:wxyz", &password, &[(0x7f01, &[0; 8])]);
        assert_eq!(code(&agent.handle(Instant::now(), address(1), &request)), Some((4, 20)));
    }

    #[test]
    fn rfc8445_9_a_restart_keeps_the_target_until_the_next_nomination() {
        let mut agent = Agent::new(credentials("abcd"), Mode::Lite);
        let password = agent.ours().password.clone();
        let uses: &[(u16, &[u8])] = &[(stun::USE_CANDIDATE, &[])];
        agent.handle(Instant::now(), address(1), &check("abcd:wxyz", &password, uses));
        agent.restart(credentials("efgh"));
        assert_eq!(agent.target(), Some(address(1)));
        let consent = agent.handle(Instant::now(), address(1), &check("abcd:wxyz", &password, &[]));
        assert_eq!(code(&consent), None, "consent by the former credentials");
        agent.handle(Instant::now(), address(2), &check("efgh:wxyz", &password, uses));
        assert_eq!(agent.target(), Some(address(2)));
        let late = agent.handle(Instant::now(), address(1), &check("abcd:wxyz", &password, uses));
        assert_eq!(code(&late), Some((4, 1)));
    }

    #[test]
    fn rfc8445_9_chromium_restarts_with_the_former_credentials() {
        let mut agent = Agent::new(credentials("abcd"), Mode::Lite);
        let password = agent.ours().password.clone();
        agent.peer(&credentials("wxyz"), std::iter::empty());
        let nominates: &[(u16, &[u8])] = &[(stun::USE_CANDIDATE, &[])];
        let now = Instant::now();
        agent.handle(now, address(1), &check("abcd:wxyz", &password, nominates));
        // The browser has another network, and checks from there before it gets the answer.
        let early = agent.handle(now, address(2), &check("abcd:next", &password, &[]));
        assert_eq!((code(&early), agent.target()), (None, Some(address(1))));
        agent.restart(credentials("efgh"));
        agent.peer(&credentials("next"), std::iter::empty());
        assert_eq!(agent.target(), Some(address(1)), "until the browser nominates");
        for _ in 0..2 {
            agent.handle(now, address(2), &check("abcd:next", &password, nominates));
            assert_eq!(agent.target(), Some(address(2)));
            // Checks of the former network are still under way.
            agent.handle(now, address(1), &check("abcd:wxyz", &password, nominates));
            assert_eq!(agent.target(), Some(address(2)));
        }
    }

    #[test]
    fn media_goes_to_the_fork_that_answered_last() {
        let mut agent = Agent::new(credentials("abcd"), Mode::Lite);
        let password = agent.ours().password.clone();
        let nominates: &[(u16, &[u8])] = &[(stun::USE_CANDIDATE, &[])];
        let now = Instant::now();
        for (port, name) in [(1, "abcd:one1"), (2, "abcd:two2")] {
            agent.handle(now, address(port), &check(name, &password, nominates));
        }
        for (port, fork) in [(1, "one1"), (2, "two2"), (1, "one1")] {
            agent.peer(&credentials(fork), std::iter::empty());
            assert_eq!(agent.target(), Some(address(port)), "{fork}");
        }
        agent.handle(now, address(2), &check("abcd:two2", &password, nominates));
        assert_eq!(agent.target(), Some(address(1)), "the other fork does not know yet");
    }
}
