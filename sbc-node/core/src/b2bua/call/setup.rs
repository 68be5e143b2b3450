//! The data of a call that has no final response yet: its targets, attempts and early dialogs.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use smallvec::SmallVec;

use super::leg::Leg;
use super::redirections::Redirections;
use super::transfer::Referred;
use crate::contract::{AttemptCause, EndedBy, Replaced, StoreId};
use crate::dialog::{Dialog, Outgoing};
use crate::net::{Flow, Target};
use crate::registrar::{LocatedContact, Unreached};
use crate::routing::{MediaSecurity, Permit, Plan, Trunk};
use crate::sip::{HeaderName, Message, NameAddr, bare_user};
use crate::timer::TimerKey;
use crate::transaction::{ClientId, ServerId};
use crate::user_id::UserId;

/// An early (or winning) dialog on leg B and the tag that leg A knows it by.
#[derive(Debug)]
pub(crate) struct Fork {
    /// Unique among the call's current forks.
    pub(crate) number: u8,
    pub(crate) a_tag: Arc<str>,
    pub(crate) leg: Leg,
    /// The last RSeq received from this fork (RFC 3262).
    pub(crate) rseq: Option<u32>,
    /// RSeq on leg A → RSeq and CSeq on leg B, for the PRACK that comes from A.
    pub(crate) reliable: Option<ReliableMap>,
    pub(crate) offer_answer: OfferAnswer,
    /// CSeq of A's last request in this early dialog. Each early dialog counts from the INVITE's
    /// CSeq (RFC 3261 §12.1.2).
    pub(crate) a_seq: Option<u32>,
    /// `false` while the next hop is a name that has yet to be resolved.
    pub(crate) settled: bool,
}

/// The state of offer/answer between A and a fork.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct OfferAnswer {
    /// A has an SDP from this fork.
    pub(crate) described: bool,
    /// A has acknowledged an SDP by PRACK. Otherwise the 2xx must repeat it (RFC 3261 §13.2.1).
    pub(crate) acknowledged: bool,
    /// An UPDATE or PRACK has changed the session since, so SDPs in further responses to the INVITE
    /// are outdated.
    pub(crate) changed: bool,
}

/// A reliable provisional response whose PRACK had not come when the INVITE was answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwedPrack {
    /// RSeq and CSeq of the INVITE on leg A.
    pub(crate) a: (u32, u32),
    /// RSeq and CSeq of the INVITE on leg B, if B's response was reliable too.
    pub(crate) b: Option<(u32, u32)>,
    /// The INVITE had the offer.
    pub(crate) offered: bool,
}

/// The RSeq of one reliable provisional response on each leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReliableMap {
    pub(crate) a_rseq: u32,
    pub(crate) b_rseq: u32,
}

/// The targets of the plan that are being tried: one, or several that ring together. A registered user
/// with several contacts may be tried at several of them at once.
#[derive(Debug, Default)]
pub(crate) struct Trying {
    /// Index of the target that began or failed last.
    pub(crate) hop: usize,
    /// Contacts of registered users that are left to try, the best last, and their targets.
    pub(crate) contacts: Vec<(usize, LocatedContact)>,
    /// The permit of each target under the limits of its trunk.
    pub(crate) permits: SmallVec<[(usize, Permit); 1]>,
    /// Boxed, because attempts are taken out and put back while they run.
    pub(crate) attempts: SmallVec<[Box<Attempt>; 1]>,
    /// One of the failures so far allows the plan's next target to be tried.
    pub(crate) over: bool,
    /// The registered users whose phones are tried.
    pub(crate) users: SmallVec<[CalledUser; 1]>,
    /// The ring timeout of the user's phones, if the user has set one.
    pub(crate) ring: Option<Duration>,
    /// The reason why the user's phones did not take the call.
    pub(crate) unreached: Option<Unreached>,
}

/// A registered user whose phones are tried.
#[derive(Clone, Debug)]
pub(crate) struct CalledUser {
    pub(crate) user: UserId,
    /// The attempt that asks for the user's contacts.
    pub(crate) attempt: u16,
    /// The user's own trunk, whose routes apply if it forwards the call.
    pub(crate) trunk: Arc<Trunk>,
}

impl Trying {
    /// The early dialogs of all attempts.
    pub(crate) fn forks(&self) -> impl Iterator<Item = &Fork> {
        self.attempts.iter().flat_map(|a| &a.forks)
    }

    pub(crate) fn fork(&self, number: u8) -> Option<&Fork> {
        self.forks().find(|f| f.number == number)
    }

    pub(crate) fn fork_mut(&mut self, number: u8) -> Option<&mut Fork> {
        self.attempts.iter_mut().flat_map(|a| &mut a.forks).find(|f| f.number == number)
    }

    pub(crate) fn leg(&self) -> Option<&Leg> {
        self.attempts.iter().find_map(|a| a.leg.as_ref())
    }

    pub(crate) fn attempt(&self, number: u16) -> Option<&Attempt> {
        self.attempts.iter().map(|attempt| &**attempt).find(|attempt| attempt.number == number)
    }
}

/// One contact or peer being tried.
#[derive(Debug, Default)]
pub(crate) struct Attempt {
    pub(crate) number: u16,
    /// Index of its target in the plan.
    pub(crate) hop: usize,
    /// Resolved addresses of this contact or peer that are left to try.
    pub(crate) addresses: SmallVec<[Target; 2]>,
    /// The contact being tried.
    pub(crate) contact: Option<LocatedContact>,
    /// The dialog as our INVITE begins it, without a remote tag.
    pub(crate) leg: Option<Leg>,
    pub(crate) client: Option<ClientId>,
    pub(crate) forks: SmallVec<[Fork; 1]>,
    /// The time at which our INVITE left; kept until the first response above 100.
    pub(crate) began: Option<Instant>,
    /// A provisional response came.
    pub(crate) proceeding: bool,
    /// The number of challenges that this attempt has answered.
    pub(crate) challenges: u8,
    /// The session interval that the target insists on, after its 422.
    pub(crate) min_se: Option<u32>,
    /// See [`Leg::media_security`].
    pub(crate) media_security: Option<MediaSecurity>,
    pub(crate) timer: Option<TimerKey>,
    pub(crate) scripted: Option<Scripted>,
}

/// The script's changes to Request-URI, From and To in the INVITE to a target.
#[derive(Debug)]
pub(crate) struct Scripted {
    /// User part of the Request-URI, if it has changed.
    pub(crate) called: Option<Box<str>>,
    /// Request-URI, From and To before the script ran.
    before: [Arc<str>; 3],
}

impl Scripted {
    /// Copies Request-URI, From and To of an INVITE into its dialog. `None` if they have not
    /// changed.
    pub(crate) fn rename(dialog: &mut Dialog, invite: &Message) -> Option<Scripted> {
        let text = |name: NameAddr<'_>| -> Arc<str> {
            NameAddr::new(name.display_raw, name.uri_str, "").to_string().into()
        };
        // Towards a strict router, the Request-URI is that of the router.
        let is_target = *dialog.path().request_uri == *dialog.target;
        let target =
            if is_target { invite.request_uri_str().into() } else { dialog.target.clone() };
        let names = [target, text(invite.from().ok()?), text(invite.to().ok()?)];
        let called = bare_user(invite.request_uri().ok()?.user().unwrap_or(""), false);
        let before = exchange(dialog, names);
        let called = (before[0] != dialog.target).then(|| called.into());
        let after = [&dialog.target, &dialog.local, &dialog.remote];
        (before.each_ref() != after).then_some(Scripted { called, before })
    }

    pub(crate) fn undo(self, dialog: &mut Dialog) {
        exchange(dialog, self.before);
    }
}

/// Replaces the target, local name and remote name of a dialog, and returns the old ones.
fn exchange(dialog: &mut Dialog, [target, local, remote]: [Arc<str>; 3]) -> [Arc<str>; 3] {
    [
        std::mem::replace(&mut dialog.target, target),
        std::mem::replace(&mut dialog.local, local),
        std::mem::replace(&mut dialog.remote, remote),
    ]
}

/// The state of a call without a final response, dropped once the caller has one.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) server: ServerId,
    /// The INVITE as it came, for our responses.
    pub(crate) received: Message,
    /// The INVITE after rules, look-ups and the script.
    pub(crate) invite: Message,
    /// The STIR/SHAKEN attestation level, if the caller's provider has signed one.
    pub(crate) attestation: Option<char>,
    /// CSeq of the INVITE, and whether it carries an offer.
    pub(crate) seq: u32,
    pub(crate) offered: bool,
    pub(crate) flow: Flow,
    /// Our tag in responses that belong to no fork.
    pub(crate) a_tag: Arc<str>,
    pub(crate) plan: Plan,
    /// Index of the plan's next target.
    pub(crate) next_hop: usize,
    /// Targets tried or passed over so far, in all plans of the call.
    pub(crate) targets: usize,
    /// Number of the last attempt.
    pub(crate) attempts: u16,
    pub(crate) trying: Option<Trying>,
    /// The best failure so far: what the caller gets when no target is left.
    pub(crate) failure: Option<Failure>,
    /// Contacts of 3xx responses.
    pub(crate) redirections: Redirections,
    /// A target was left out because it is not reached over TLS (`secure.rs`).
    pub(crate) insecure: bool,
    /// Reliable provisional responses towards the caller.
    pub(crate) reliable: Outgoing,
    pub(crate) reliable_timer: Option<TimerKey>,
    /// The call that this one replaces (RFC 3891).
    pub(crate) replaced: Option<Replaced>,
    /// The call was requested by REFER, so no response is sent.
    pub(crate) referred: Option<Referred>,
    /// The 2xx that waits for its commit.
    pub(crate) committing: Option<Committing>,
    /// [`Fork::settled`] of the fork that won.
    pub(crate) settled: bool,
    /// The number of times that the unanswered call was written to the replicated state.
    pub(crate) early_writes: u8,
    pub(crate) requires_100rel: bool,
    /// No further early dialog may have `a_tag`: a response with it has carried an SDP, or the
    /// caller has ended its dialog.
    pub(crate) a_tag_spent: bool,
    /// The refusal that waits for the end of its announcement.
    pub(crate) refusal: Option<Box<PendingRefusal>>,
}

/// The final failure for the caller.
#[derive(Debug)]
pub(crate) struct FinalRefusal {
    pub(crate) status: u16,
    /// Empty for the usual phrase.
    pub(crate) reason: Cow<'static, str>,
    /// The target's response, if it sent one.
    pub(crate) message: Option<Message>,
    pub(crate) retry_after_s: Option<u32>,
    pub(crate) by: EndedBy,
}

/// A refusal while the caller hears its announcement.
#[derive(Debug)]
pub(crate) struct PendingRefusal {
    pub(crate) refusal: FinalRefusal,
    pub(crate) timer: Option<TimerKey>,
}

impl Attempt {
    /// Records the time until the target rang. It is recorded only once.
    pub(crate) fn rings(&mut self, now: Instant) {
        if let (Some(began), Some(leg)) = (self.began.take(), &self.leg) {
            leg.trunk.note_delay(now.saturating_duration_since(began));
        }
    }
}

impl Setup {
    /// The state of a call whose targets have yet to be tried. `offered`: the INVITE carries an offer.
    pub(crate) fn new(
        server: ServerId,
        invite: Message,
        offered: bool,
        flow: Flow,
        a_tag: Arc<str>,
        plan: Plan,
    ) -> Setup {
        Setup {
            server,
            seq: invite.cseq().map_or(0, |c| c.number),
            offered,
            requires_100rel: invite.lists(HeaderName::Require, "100rel"),
            received: invite.clone(),
            invite,
            attestation: None,
            flow,
            a_tag,
            plan,
            next_hop: 0,
            targets: 0,
            attempts: 0,
            trying: None,
            failure: None,
            redirections: Redirections::default(),
            insecure: false,
            reliable: Outgoing::default(),
            reliable_timer: None,
            replaced: None,
            referred: None,
            committing: None,
            settled: false,
            early_writes: 0,
            a_tag_spent: false,
            refusal: None,
        }
    }
}

/// A 2xx held back until its dialog is replicated. The 2xx of a transfer target waits instead for
/// the leg that it will be connected to.
#[derive(Debug)]
pub(crate) struct Committing {
    /// `None` for a transfer target, and while a recording begins.
    pub(crate) store: Option<StoreId>,
    /// The leg of the fork that answered.
    pub(crate) b: Leg,
    pub(crate) answered: Answered,
}

/// The 2xx as A gets it.
#[derive(Debug)]
pub(crate) struct Answered {
    pub(crate) status: u16,
    /// Empty for a transfer target, because nobody gets its 2xx.
    pub(crate) ok: Bytes,
    /// CSeq of our INVITE on leg B.
    pub(crate) client_seq: u32,
    /// See [`OkWait::offer_in_ok`].
    pub(crate) offer_in_ok: bool,
}

/// The failure of a target: its own final response, or a status that we chose.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: u16,
    /// The target's response; `None` when it sent none.
    pub(crate) message: Option<Message>,
    /// The reason why there is no response.
    pub(crate) cause: Option<AttemptCause>,
    /// Our own reason phrase; empty for the usual one.
    pub(crate) reason: &'static str,
    /// The cause is local and may be temporary, so the caller gets a Retry-After.
    pub(crate) retry: bool,
    /// The target's trunk, whose policy says which headers of the response may cross.
    pub(crate) trunk: Option<Arc<Trunk>>,
    /// The response is a redirection that the call follows, or that its caller will follow.
    pub(crate) followed: bool,
    /// The response goes to the caller as it is.
    pub(crate) passed: bool,
}
