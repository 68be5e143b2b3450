//! The two servers of the simulation, their books, and the judgement of each call.
//!
//! The servers share the accounts, and charge every report that reaches them, also a repeated one. A call may cost
//! less than was talked only by:
//!
//! - the time of a report that no server has booked, if its sender cannot know that in time;
//! - the time since its last report, if its node has failed before the row had what only that node knew;
//! - the time that a server refuses a session for;
//! - the moment that it takes to end it when its credit is used up.

use sbc_diameter::UNKNOWN_SESSION_ID;
use sbc_store::table::{Row, Terms};

use super::*;

const SLOW_MS: u64 = 3_000;
const PATIENCE_MS: u64 = 30_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Requests and answers take seconds.
    Slow,
    /// Its connections stay, but requests or their answers vanish.
    Silent,
    /// It answers 3004.
    Busy,
    /// Its connections end.
    Down,
    /// It also forgets its sessions, unless it shares them.
    Restart,
}

impl Trouble {
    pub(super) const ALL: [Trouble; 6] = {
        use Trouble::*;
        [Slow, Slow, Silent, Busy, Down, Restart]
    };
}

#[derive(Default)]
pub(super) struct Server {
    /// The trouble, its start and its end.
    trouble: Option<(Trouble, u64, u64)>,
    /// Counts the ends of its connections.
    connection: u32,
}

impl Server {
    fn trouble_at(&self, now_ms: u64) -> Option<Trouble> {
        self.trouble.filter(|(.., until_ms)| now_ms < *until_ms).map(|(trouble, ..)| trouble)
    }

    pub(super) fn is_open(&self, now_ms: u64) -> bool {
        match self.trouble_at(now_ms) {
            Some(Trouble::Down | Trouble::Restart) => false,
            // The watchdog finds it.
            Some(Trouble::Silent) => self.trouble.is_some_and(|it| now_ms < it.1 + 2 * SLOW_MS),
            Some(Trouble::Slow | Trouble::Busy) | None => true,
        }
    }
}

/// A request on its way.
pub(super) struct Report {
    request: CreditRequest,
    sender: (usize, u32),
    sent_ms: u64,
    server: usize,
    connection: u32,
}

/// A report by its session, its number and its time.
type ReportName = (String, u32, u64);

fn name_of(request: &CreditRequest) -> ReportName {
    (request.session.clone(), request.number, request.used_s)
}

fn call_of(request: &CreditRequest) -> usize {
    (0..CALLS).position(|number| CallId(number).to_string() == request.call.call).unwrap()
}

/// The talk time that another node learns from the row of a call without an end.
fn known_s(row: &Session) -> u64 {
    let mut closed = row.clone();
    closed.end_unseen();
    let answered_ms = row.answered.as_ref().map_or(0, |(at_ms, _)| *at_ms);
    (closed.ended_ms().unwrap() - answered_ms).div_ceil(1_000)
}

#[derive(Debug, Default)]
pub(super) struct Account {
    balance_s: u64,
    charged_s: u64,
    /// The talk time that the grants cover.
    covered_ms: u64,
    /// The open sessions, with their servers.
    sessions: BTreeMap<String, usize>,
    booked: BTreeSet<ReportName>,
    /// The reports whose fate their senders could not know in time.
    doubtful: BTreeSet<ReportName>,
    is_end_unseen: bool,
    is_refused: bool,
    pub(super) is_cut: bool,
    /// Its node has had a fault, a request has been lost, or a server has forgotten its session.
    is_disturbed: bool,
}

impl Account {
    pub(super) fn with(balance_s: u64) -> Account {
        Account { balance_s, ..Account::default() }
    }
}

impl Call {
    fn talked_ms(&self, now_ms: u64) -> u64 {
        self.answered_ms.map_or(0, |at_ms| self.ended_ms.unwrap_or(now_ms) - at_ms)
    }
}

impl World {
    fn shares_sessions(&self) -> bool {
        self.terms.may_fail_over == Some(true)
    }

    pub(super) fn trouble(&mut self, server: usize, trouble: Trouble, lasts_ms: u64) {
        self.servers[server].trouble = Some((trouble, self.now_ms, self.now_ms + lasts_ms));
        if matches!(trouble, Trouble::Down | Trouble::Restart) {
            self.servers[server].connection += 1;
        }
        if trouble == Trouble::Restart && !self.shares_sessions() {
            for call in &mut self.calls {
                call.account.sessions.retain(|_, own| *own != server);
            }
        }
    }

    fn way_ms(&mut self, server: usize) -> u64 {
        let is_slow = self.servers[server].trouble_at(self.now_ms) == Some(Trouble::Slow);
        self.dice.of(0..if is_slow { 5_000 } else { 40 })
    }

    pub(super) fn send(&mut self, request: CreditRequest, sender: (usize, u32)) {
        let server = SERVERS.iter().position(|name| *name == request.peer).unwrap();
        assert!(request.server.as_ref().is_none_or(|host| *host == request.peer), "{request:?}");
        if request.server.is_none() && request.step != Initial {
            let call = &self.calls[call_of(&request)];
            let may_move = self.shares_sessions() || call.account.is_disturbed || call.has_moved;
            assert!(may_move, "{request:?} has left its server: {call:?}");
            self.mark("failover");
        }
        let (sent_ms, connection) = (self.now_ms, self.servers[server].connection);
        let report = Box::new(Report { request, sender, sent_ms, server, connection });
        let way_ms = self.way_ms(server);
        self.schedule(way_ms, Event::Serve(report));
    }

    pub(super) fn serve(&mut self, report: Box<Report>) {
        let server = &self.servers[report.server];
        let lost = Err(Failure::Lost(String::new()));
        let (after_ms, answer) = match server.trouble_at(self.now_ms) {
            _ if server.connection != report.connection => (0, lost),
            Some(Trouble::Silent) => {
                if self.dice.percent(50) {
                    self.book(&report);
                }
                (PATIENCE_MS, lost)
            }
            Some(Trouble::Busy) => (0, Err(Failure::NotTaken(String::new()))),
            Some(_) | None => (self.way_ms(report.server), Ok(self.book(&report))),
        };
        self.schedule(after_ms, Event::Answer(report, answer));
    }

    fn book(&mut self, Report { request, server, .. }: &Report) -> CreditAnswer {
        let (now_ms, is_shared) = (self.now_ms, self.shares_sessions());
        let call = &mut self.calls[call_of(request)];
        let talked_ms = call.talked_ms(now_ms);
        let account = &mut call.account;
        let answer = |result| CreditAnswer { result, ..self.terms.clone() };
        let own = account.sessions.get(&request.session);
        if request.step != Initial && !own.is_some_and(|own| own == server || is_shared) {
            account.is_disturbed = true;
            let answer = answer(UNKNOWN_SESSION_ID);
            self.mark("unknown session");
            return answer;
        }
        account.charged_s += request.used_s;
        account.booked.insert(name_of(request));
        assert!(account.charged_s <= talked_ms.div_ceil(1_000), "{talked_ms} ms cost {account:?}");
        let left_s = u32::try_from(account.balance_s.saturating_sub(account.charged_s)).unwrap();
        match request.step {
            Termination => _ = account.sessions.remove(&request.session),
            _ if left_s == 0 => {
                account.is_refused |= request.step == Initial;
                return answer(4012);
            }
            _ => _ = account.sessions.insert(request.session.clone(), *server),
        }
        let granted_s = left_s.min(request.requested);
        if request.step != Termination {
            account.covered_ms = account.covered_ms.max(talked_ms + u64::from(granted_s) * 1_000);
        }
        CreditAnswer { granted_s, is_final: left_s <= request.requested, ..answer(SUCCESS) }
    }

    pub(super) fn answer(&mut self, report: &Report, mut answer: Result<CreditAnswer, Failure>) {
        if self.servers[report.server].connection != report.connection {
            answer = Err(Failure::Lost(String::new()));
        }
        let is_lost = matches!(answer, Err(Failure::Lost(_)));
        let is_slow = self.now_ms >= report.sent_ms + SLOW_MS;
        if is_slow && answer.is_ok() {
            self.mark("slow answer");
        }
        let call = &mut self.calls[call_of(&report.request)];
        call.account.is_disturbed |= is_lost;
        // A session does not wait for a slow answer if it moves to another server or node.
        let has_gone_on = is_slow && (self.terms.may_fail_over == Some(true) || call.has_moved);
        if is_lost || has_gone_on {
            call.account.doubtful.insert(name_of(&report.request));
        }
        if let Some(node) = self.process(report.sender) {
            node.inputs.push(answer_to(&report.request, answer));
        }
    }

    /// Another process has replaced a row that `node` had written. It cannot know whether the row's open request
    /// was sent.
    pub(super) fn note_claim(&mut self, node: usize, former: &Terms) {
        let Terms::InPlaceOf(row) = former else { return };
        let open = Session::decode(row).and_then(|row| row.request(&self.config, &route()));
        if let Some(request) = open.filter(|_| self.is_troubled(node)) {
            self.calls[call_of(&request)].account.doubtful.insert(name_of(&request));
        }
    }

    /// The rows of a call, without those of sessions that it has not used.
    fn rows_of(&self, number: usize) -> Vec<Session> {
        let prefix = format!("credit/call/{};", CallId(number as u64));
        let own = self.log.rows().filter(|(name, _)| name.starts_with(&prefix));
        let rows = own.map(|(_, row)| Session::decode(row).unwrap());
        rows.filter(|row| row.ended_ms() != Some(0)).collect()
    }

    /// A call leaves a troubled node. The next one finds its session only by a row that has its leg.
    pub(super) fn note_move(&mut self, number: usize) {
        let Call { id, node, .. } = self.calls[number];
        let is_found =
            |row: &Session| row.ended_ms().is_none() && (id.0 < CALLS || row.answered.is_some());
        if self.is_troubled(node) && !self.rows_of(number).iter().any(is_found) {
            self.calls[number].account.is_end_unseen = true;
        }
    }

    /// Notes a call whose end is known only to a node that has failed.
    pub(super) fn expose(&mut self, number: usize) {
        let Call { node, phase, ended_ms, .. } = self.calls[number];
        let Some((fault, since_ms, until_ms)) = self.nodes[node].fault else { return };
        if phase == Phase::Planned {
            return;
        }
        self.calls[number].account.is_disturbed = true;
        let is_dead = fault == Kill || (fault == Stop && until_ms <= self.now_ms + TICK_MS);
        let has_just_ended = ended_ms.is_some_and(|at_ms| since_ms < at_ms + TROUBLED_MS);
        if !has_just_ended && !is_dead {
            return;
        }
        let rows = self.rows_of(number);
        let is_recorded = match phase {
            Phase::Over if !has_just_ended => true,
            Phase::Over => {
                let talked_s = self.calls[number].talked_ms(self.now_ms).div_ceil(1_000);
                let has_end = |row: &Session| {
                    let has_time = row.ended_ms().is_some() || known_s(row) >= talked_s;
                    has_time && row.owner == node as u64
                };
                !rows.is_empty() && rows.iter().all(has_end)
            }
            _ => rows.iter().any(|row| row.ended_ms().is_none()),
        };
        // Other nodes close the row of a living one only if it is away for long, or has yet to claim that row.
        let is_foreign = rows.iter().any(|row| row.owner != node as u64);
        if !is_recorded && (is_dead || is_foreign || self.is_away(node, 6_000)) {
            self.calls[number].account.is_end_unseen = true;
        }
    }

    pub(super) fn judge(&mut self, number: usize) {
        let call = &self.calls[number];
        let account = &call.account;
        let talked_ms = call.talked_ms(self.now_ms);
        if !account.is_disturbed && !call.has_moved {
            assert!(account.sessions.is_empty(), "credit stays reserved: {call:?}");
            let continues = self.config.on_failure == OnFailure::Continue;
            let may_overdraw = continues || self.terms.continues == Some(true);
            let is_covered = talked_ms <= account.covered_ms + 2 * TICK_MS;
            assert!(is_covered || may_overdraw, "more is used than was granted: {call:?}");
        }
        let short_s = talked_ms.div_ceil(1_000) - account.charged_s;
        let unbooked = account.doubtful.difference(&account.booked);
        let lost_s: u64 = unbooked.map(|(.., used_s)| used_s).sum();
        let is_at_limit = account.is_cut || account.charged_s + lost_s >= account.balance_s;
        let ending_s = if is_at_limit { 2 } else { 0 };
        let mark = match short_s {
            0 if call.has_moved => "exact after a move",
            0 => "exact",
            _ if short_s <= ending_s || account.is_refused => "up to its credit",
            _ if short_s <= ending_s + lost_s => "short by a lost report",
            _ if account.is_end_unseen => "short by an unseen end",
            _ => panic!("{short_s} s are not charged: {call:#?}"),
        };
        self.mark(mark);
    }
}
