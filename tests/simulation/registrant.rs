//! A model phone that registers, refreshes and unregisters (RFC 3261 §10). At the end it asks each address
//! of the SBC for its binding.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::clock::{Dice, ms, now};
use crate::message::{Message, parameter};
use crate::network::{self, GROUPS, OUTSIDE, SIP_PORT};
use crate::plan::{Plan, READY};
use crate::report::{Kind, Mark, Report};
use crate::transactions::Transactions;

const EXPIRES: Duration = ms(3_600_000);
/// The permitted error of the time that a binding has left. Its expiry and the cluster's clock count whole
/// seconds.
const EXPIRES_WITHIN: Duration = ms(4_000);

pub(crate) struct Registrant {
    /// Its user and its Call-ID.
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) transactions: Transactions,
    group: u32,
    seq: u32,
    /// The state that its last REGISTER has asked for, and the time of that request.
    is_registered: bool,
    asked_at: Duration,
    /// The time of the 200 to that request.
    confirmed_at: Option<Duration>,
    /// The time of its last question for its binding.
    queried_at: Duration,
    /// The groups that it has yet to ask for its binding.
    unasked: Vec<u32>,
    acts_at: Duration,
    rests_from: Duration,
    dice: Dice,
}

impl Registrant {
    pub(crate) fn new(number: usize, plan: &Plan, mut dice: Dice) -> Registrant {
        Registrant {
            name: format!("user{number}"),
            address: SocketAddr::new(network::registrant(number), SIP_PORT),
            transactions: Transactions::default(),
            group: dice.pick(&GROUPS),
            seq: 0,
            is_registered: true,
            asked_at: Duration::ZERO,
            confirmed_at: None,
            queried_at: Duration::ZERO,
            unasked: Vec::new(),
            acts_at: READY + dice.ms(0..300),
            // Its last change may be long before the last fault, or meet it.
            rests_from: match plan.is_brief && dice.percent(70) {
                true => Duration::ZERO,
                false => dice.pick(&plan.episodes).begins + dice.ms(20..1_500),
            },
            dice,
        }
    }

    /// The address to which its latest request goes.
    pub(crate) fn sbc(&self) -> IpAddr {
        network::floating(OUTSIDE, self.group)
    }

    /// Whether it has a binding, and the time of the 200 for that; `None` while its request is open.
    pub(crate) fn confirmed(&self) -> Option<(bool, Duration)> {
        Some((self.is_registered, self.confirmed_at?))
    }

    fn has_work(&self) -> bool {
        self.confirmed_at.is_none() || !self.unasked.is_empty()
    }

    pub(crate) fn is_over(&self) -> bool {
        !self.has_work() && self.transactions.is_idle()
    }

    pub(crate) fn stir(&mut self, delay: Duration) {
        self.acts_at = self.acts_at.min(now() + delay);
    }

    /// More time has passed than any binding lasts.
    pub(crate) fn outlast_binding(&mut self, report: &mut Report) {
        if self.confirmed_at.is_some() && std::mem::take(&mut self.is_registered) {
            report.mark(Mark::BindingExpiresInOutage);
        }
    }

    pub(crate) fn ask_all_groups(&mut self) {
        self.unasked = GROUPS.to_vec();
        self.acts_at = now();
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        let acts = self.has_work() || now() < self.rests_from;
        self.transactions.deadline().or(acts.then_some(self.acts_at))
    }

    pub(crate) fn advance(&mut self) {
        // A request that has timed out is sent again below.
        self.transactions.tick();
        if now() < self.acts_at || !self.transactions.is_idle() {
            return;
        }
        self.acts_at = now() + self.dice.ms(100..1_200);
        if self.confirmed_at.is_none() {
            self.register();
        } else if let Some(group) = self.unasked.last() {
            self.group = *group;
            self.queried_at = now();
            let query = self.request();
            self.transactions.request(query);
        } else if now() < self.rests_from {
            self.is_registered = !self.is_registered || self.dice.percent(50);
            if self.dice.percent(30) {
                self.group = self.dice.pick(&GROUPS);
            }
            self.register();
        }
    }

    fn register(&mut self) {
        self.asked_at = now();
        self.confirmed_at = None;
        let expires_s = if self.is_registered { EXPIRES.as_secs() } else { 0 };
        let contact = format!("<sip:{}@{}>", self.name, self.address);
        let request = self.request().with("Contact", contact).with("Expires", expires_s);
        self.transactions.request(request);
    }

    fn request(&mut self) -> Message {
        self.seq += 1;
        let Registrant { name, address, seq, .. } = self;
        Message::request("REGISTER", "sip:example.com")
            .with("Via", format_args!("SIP/2.0/UDP {address};branch=z9hG4bK-{name}-{seq}"))
            .with("Max-Forwards", 70)
            .with("From", format_args!("<sip:{name}@example.com>;tag={name}"))
            .with("To", format_args!("<sip:{name}@example.com>"))
            .with("Call-ID", &name)
            .with("CSeq", format_args!("{seq} REGISTER"))
    }

    pub(crate) fn receive(&mut self, response: &Message, report: &mut Report) {
        let Some(request) = self.transactions.take_response(response) else { return };
        if response.status() != Some(200) {
            return;
        }
        if request.header("Contact").is_some() {
            self.confirmed_at = Some(now());
            return;
        }
        self.unasked.pop();
        match self.judge(response) {
            Ok(()) => report.mark(Mark::TrueBinding),
            Err(text) => {
                let text = format!("{} {text} at {}", self.name, self.sbc());
                report.violation(Kind::WrongBinding, None, &text);
            }
        }
    }

    fn judge(&self, listing: &Message) -> Result<(), String> {
        let left_s = listing.header("Contact").and_then(|contact| parameter(contact, "expires"));
        let left = left_s.and_then(|left_s| left_s.parse().ok()).map(Duration::from_secs);
        let left = match (left, self.is_registered) {
            (None, false) => return Ok(()),
            (None, true) => return Err("has lost its binding".to_owned()),
            (Some(_), false) => return Err("has a binding that it has removed".to_owned()),
            (Some(left), true) => left,
        };
        let earliest = self.asked_at + EXPIRES - EXPIRES_WITHIN;
        let latest = self.confirmed_at.unwrap_or(now()) + EXPIRES + EXPIRES_WITHIN;
        // The listing may be a retransmission.
        if now() + left >= earliest && self.queried_at + left <= latest {
            return Ok(());
        }
        Err(format!(
            "has a binding for {left:?}, which should end within {earliest:?} and {latest:?}"
        ))
    }
}
