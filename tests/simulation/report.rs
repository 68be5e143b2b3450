//! The result of a run: the promises that it broke, and the situations that it reached.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::call::Call;
use crate::story;

/// A broken promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// No audio, though a takeover has had its time.
    Silence,
    /// Audio reaches another call.
    Crosstalk,
    /// The SBC has ended a call that nobody hung up.
    Dropped,
    NoAck,
    /// A re-INVITE, UPDATE or REFER got no final response.
    RequestLost,
    RequestRefused,
    OldCseq,
    OldSdp,
    ByeUnanswered,
    ByeNotPassed,
    /// A call that was hung up is taken over, and lasts until its media timeout.
    ByeForgotten,
    /// A planned move has lost a ringing call.
    RingingLost,
    TwoHolders,
    /// A node with a diverged log gets a lease, or a member does not learn of the fork.
    ForkUnnoticed,
    NoCdr,
    TwoCdrs,
    WrongDuration,
    /// A call that is silent after a long loss of power does not end at its beginning.
    OutageBilled,
    /// A binding is lost, is back after its removal, or has another lifetime.
    WrongBinding,
    /// The cluster's clock has stepped, or a node has the wrong time of day.
    WrongClock,
    /// Calls, media sessions, transactions or rows are left at the end.
    Leftover,
    /// At the end a node is not up, an address has no holder, or the nodes' tables differ.
    NotWhole,
    /// A member that nobody has removed takes itself for removed.
    Expelled,
    /// A member's certificate is near its end, or beyond it.
    OldCertificate,
    /// A rolling update would stop the next member while this one protects no majority yet.
    ReadyWithoutVote,
    /// A witness has a call or an address.
    WitnessServes,
    WitnessStaysLeader,
    /// A version is missing, differs between nodes, is not run, or contradicts the answer to its change.
    VersionLost,
    /// A version is not whole, or has lost a customer.
    VersionBroken,
    /// A change outlasts its deadline without a confirmation.
    NotTakenBack,
    /// A caller of the queue is hung up, or never gets an agent.
    CallerLost,
    /// A caller of the queue gets the agent that is due to an earlier one.
    Overtaken,
    /// An agent has two callers, or a caller two agents.
    ConnectedTwice,
    /// A free agent is not called, though a caller waits whom it could serve.
    AgentIdles,
    /// An agent is called that is away, or not in the caller's queue, or in a tier that is not due.
    WrongAgent,
    WrongAgentState,
    /// An agent is called again and again for a caller that it refuses.
    NoBackOff,
    /// The charging server has got more time than was talked, or two contents under one number.
    ChargedTwice,
    /// A charge differs from the CDR, though nothing has failed.
    WrongCharge,
    /// A phone gets an appearance of a shared line that another phone holds.
    AppearanceShared,
    /// An answered call loses its appearance.
    AppearanceLost,
    /// A node uses its connection to the XMPP server after another node has connected.
    TwoConnections,
    /// A MESSAGE gets 200 and does not reach the XMPP server, or a whole cluster refuses it.
    MessageLost,
    Panic,
}

/// A situation that the runs must reach, or they prove little.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mark {
    ProtectedCall,
    UnprotectedCall,
    AudioAfterTakeover,
    Resume,
    Transfer,
    Cancel,
    CallerHangsUp,
    CalleeHangsUp,
    /// An address group went to another node while one of its calls was in this phase.
    TakeoverWhileRinging,
    TakeoverOnHold,
    TakeoverInReinvite,
    TakeoverInUpdate,
    TakeoverInTransfer,
    TakeoverInBye,
    SecondTakeover,
    NoMajority,
    /// The leader has drained a node because of its condition.
    AutomaticDrain,
    NewAddress,
    SwappedAddresses,
    AllAddressesNew,
    /// The peers learn of a takeover after they have missed announcements.
    LateAnnouncement,
    /// A node is the only voter, because a member has stopped while another one was down.
    SoleVoter,
    ConnectionLost,
    Join,
    JoinWhileDown,
    /// A member returns after one other was replaced.
    Return,
    /// A member returns after all others were replaced.
    ReturnToStrangers,
    /// A node that was removed while it was off learns that from a refusal.
    RemovedNodeStops,
    /// A call whose phones were gone after hours without power is billed up to the outage.
    SilentAfterOutage,
    /// A call whose phones went on has its true duration.
    TalkAfterOutage,
    BindingExpiresInOutage,
    /// A machine that has booted in a wrong year has a lease at the end.
    MemberInLaterYear,
    MemberInEarlierYear,
    AllInWrongYear,
    YearCorrected,
    CertificateRenewed,
    /// A call has audio after a takeover in a cluster of two nodes and a witness.
    TakeoverWithNearWitness,
    TakeoverWithFarWitness,
    ForkNoticed,
    /// A small MTU has lasted until the cluster had to serve again.
    ServesDespiteSmallMtu,
    WitnessLeads,
    WitnessHandsBack,
    /// A node with a wrong wall clock has the right time of day.
    CorrectedClock,
    TrueBinding,
    TrueCdr,
    Confirmed,
    RolledBack,
    TakenBack,
    TakenBackWithNewCustomer,
    TakenBackByNextLeader,
    /// A change got no answer, because its node died or lost the majority.
    ChangeInterrupted,
    /// A caller of the queue has talked to an agent.
    Served,
    /// The same, after its call went to another node while it waited.
    ServedAfterMove,
    ServedAfterTransfer,
    ServedAfterAttendedTransfer,
    ServedBySecondTier,
    /// An earlier caller still waits: this one is urgent, or the agent has refused that one, or it is not ready.
    ServedByPriority,
    ServedPastRefused,
    ServedPastUnready,
    CalledBack,
    Parked,
    Retrieved,
    RangBack,
    AgentAway,
    CallerGivesUp,
    CallerVanishes,
    /// A credit session is closed, and its sum is that of the CDRs.
    TrueCharge,
    TrueChargeAfterMove,
    /// A fault has taken the end of a session, or a part of its time.
    ChargeOfFault,
    SlowCreditAnswer,
    SeizureRefused,
    /// A phone gets a dial tone without an appearance, because its node lacks a majority.
    SeizureUndecided,
    /// A call keeps its appearance on another node.
    AppearanceAfterMove,
    XmppTakeover,
    MessageDelivered,
    /// The next holder of the connection has sent a message again that lacked its confirmation.
    MessageRepeated,
    MessageRefused,
}

impl Mark {
    pub(crate) const OF_CARRIERS: [Mark; 3] =
        [Mark::AutomaticDrain, Mark::AudioAfterTakeover, Mark::NoMajority];
    pub(crate) const OF_LOGS: [Mark; 3] =
        [Mark::ForkNoticed, Mark::ServesDespiteSmallMtu, Mark::AudioAfterTakeover];
    pub(crate) const OF_ADDRESSES: [Mark; 5] = [
        Mark::NewAddress,
        Mark::SwappedAddresses,
        Mark::AllAddressesNew,
        Mark::LateAnnouncement,
        Mark::SoleVoter,
    ];
    pub(crate) const OF_PREPAID: [Mark; 3] =
        [Mark::TrueCharge, Mark::TrueChargeAfterMove, Mark::SlowCreditAnswer];
    pub(crate) const OF_LINES: [Mark; 3] =
        [Mark::SeizureRefused, Mark::SeizureUndecided, Mark::AppearanceAfterMove];
    pub(crate) const OF_XMPP: [Mark; 4] =
        [Mark::XmppTakeover, Mark::MessageDelivered, Mark::MessageRepeated, Mark::MessageRefused];
    pub(crate) const OF_QUEUES: [Mark; 3] =
        [Mark::Served, Mark::ServedAfterMove, Mark::CallerGivesUp];
    pub(crate) const OF_CENTRES: [Mark; 14] = [
        Mark::Served,
        Mark::ServedAfterMove,
        Mark::ServedAfterTransfer,
        Mark::ServedAfterAttendedTransfer,
        Mark::ServedBySecondTier,
        Mark::ServedByPriority,
        Mark::ServedPastRefused,
        Mark::ServedPastUnready,
        Mark::CalledBack,
        Mark::Parked,
        Mark::Retrieved,
        Mark::RangBack,
        Mark::AgentAway,
        Mark::CallerVanishes,
    ];
    pub(crate) const ALL: [Mark; 43] = [
        Mark::ProtectedCall,
        Mark::UnprotectedCall,
        Mark::AudioAfterTakeover,
        Mark::Resume,
        Mark::Transfer,
        Mark::Cancel,
        Mark::CallerHangsUp,
        Mark::CalleeHangsUp,
        Mark::TakeoverWhileRinging,
        Mark::TakeoverOnHold,
        Mark::TakeoverInReinvite,
        Mark::TakeoverInUpdate,
        Mark::TakeoverInTransfer,
        Mark::TakeoverInBye,
        Mark::SecondTakeover,
        Mark::NoMajority,
        Mark::ConnectionLost,
        Mark::Join,
        Mark::JoinWhileDown,
        Mark::Return,
        Mark::ReturnToStrangers,
        Mark::RemovedNodeStops,
        Mark::SilentAfterOutage,
        Mark::TalkAfterOutage,
        Mark::BindingExpiresInOutage,
        Mark::MemberInLaterYear,
        Mark::MemberInEarlierYear,
        Mark::AllInWrongYear,
        Mark::YearCorrected,
        Mark::CertificateRenewed,
        Mark::TakeoverWithNearWitness,
        Mark::TakeoverWithFarWitness,
        Mark::WitnessLeads,
        Mark::WitnessHandsBack,
        Mark::CorrectedClock,
        Mark::TrueBinding,
        Mark::TrueCdr,
        Mark::Confirmed,
        Mark::RolledBack,
        Mark::TakenBack,
        Mark::TakenBackWithNewCustomer,
        Mark::TakenBackByNextLeader,
        Mark::ChangeInterrupted,
    ];
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Violation {
    pub(crate) kind: Kind,
    pub(crate) call: Option<usize>,
    pub(crate) text: String,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) violations: Vec<Violation>,
    pub(crate) marks: BTreeMap<Mark, u64>,
    /// A hash of all SIP messages.
    pub(crate) fingerprint: u64,
    /// The virtual time that the run took.
    pub(crate) length: Duration,
}

impl Report {
    pub(crate) fn mark(&mut self, mark: Mark) {
        *self.marks.entry(mark).or_default() += 1;
    }

    pub(crate) fn violation(&mut self, kind: Kind, call: Option<&Call>, text: &str) {
        let call = call.map(|call| call.number);
        if self.violations.iter().any(|known| known.kind == kind && known.call == call) {
            return;
        }
        story::tell(call, format!("!!! {kind:?}: {text}"));
        self.violations.push(Violation { kind, call, text: text.to_owned() });
    }
}
