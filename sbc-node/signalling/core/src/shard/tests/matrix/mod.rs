//! Every way to cause a call or a message, crossed with every guard, limit, timer and record.
//!
//! A new [`Initiation`] does not compile until it has its row here, and a new [`Rule`] is expected to hold in all
//! rows. Every cell is played. One with a [`Reason`] must show that the rule does not hold there, so no
//! exception outlives its cause.

mod bot_tenant;
mod bot_transfers;
mod owners;
mod plays;
mod stage;

use self::stage::{Party, Stage};
use crate::b2bua::Initiation;

/// Declares an enum with the list of its variants.
macro_rules! columns {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum Rule { $($(#[$doc])* $name,)* }
        const RULES: &[Rule] = &[$(Rule::$name,)*];
    };
}

columns! {
    /// A route refuses the number for the owner's tenant.
    TenantBarring,
    /// The same for the owner.
    UserBarring,
    Script,
    Application,
    Lock,
    /// The user, the group or the queue is deleted.
    Removal,
    /// A full limit that names the owner.
    UserLimit,
    /// A full limit for each user.
    EachUserLimit,
    TenantLimit,
    NumberLimit,
    /// The target's trunk is full.
    TrunkLimit,
    /// The fraud profile of the owner is at its threshold.
    Fraud,
    /// The owner has no credit for the number.
    Credit,
    /// A screening rule refuses the number that the owner presents.
    Screening,
    /// An emergency number is reached despite a full limit, a fraud profile, a lack of credit and screening.
    Emergency,
    /// The same despite a lock.
    LockedEmergency,
    /// The extension of another tenant is not reached.
    Isolation,
    /// That of the own tenant is.
    OwnExtension,
    RingTimeout,
    MaxDuration,
    MediaTimeout,
    /// The SBC refreshes the session with both parties (RFC 4028).
    SessionTimer,
    /// The call counts once in the owner's limit while it is up.
    Count,
    /// Another node counts it so too, and names the owner in its CDR.
    Takeover,
    /// The CDR names the owner and the number. A bill finds the call by them.
    Cdr,
    /// Each CDR with the number of the party outside has it in a field that an erasure reads.
    Erasure,
}

/// The reason why a rule does not hold for a way.
#[derive(Clone, Copy, Debug)]
enum Reason {
    /// A trunk causes the call and pays for it, and has no user's rules.
    TrunkPays,
    /// The call belongs to no tenant.
    NoTenant,
    /// It is a setting, which a lock leaves in force.
    SettingsStay,
    /// A group or a queue has no password that could be stolen.
    NoLogin,
    /// A group or a queue serves many callers at once, so a limit that suits one person would cap it.
    ManyCallers,
    /// The password of a locked user fits no challenge, so nobody knows who has sent the request.
    NoPassword,
    /// A lock ends the registrations of the user's phones.
    NoPhone,
    /// The party is connected already, or the SBC answers for it.
    NothingRings,
    /// The target is inside the SBC, behind no trunk.
    Inside,
    /// The call rings the owner's own phones, and ends when one answers. The second call meets the rule.
    SecondCall,
    /// A feature code forwards no calls to an emergency number, and none is parked or picked up there.
    NotForEmergencies,
    /// The call was let in before, and goes on.
    CallGoesOn,
    /// The call takes the place of one that the owner's limit counts.
    CountedAlready,
    /// A parked call does not count for its parker, who has to be able to dial the slot.
    Parked,
    /// The operator's script has chosen the target.
    ScriptDecides,
    /// The SBC makes no call: the other side does, or a later caller.
    NoCall,
    /// It is a message for a SIP peer, which counts in no limit and has no credit, timers or CDR. One for a
    /// message centre has rates, credit and a CDR, which `texts.rs` and the gateway's tests show.
    Message,
    /// It goes back to the sender of a text, by no route.
    ReturnPath,
    /// No INVITE leaves, and the call stays that of its caller.
    CallerPays,
    /// No new INVITE comes in. The call presents a caller that was screened when it came, or the caller ID
    /// that the operator has configured.
    NoNewCaller,
    /// The owner's limit ends the watched call first, because that call is older.
    EndsWithWatchedCall,
}

struct Row {
    /// The way in which it passes the gate.
    passes_as: Scenario,
    owner: Party,
    play: fn(&mut Stage),
    exceptions: &'static [(Reason, &'static [Rule])],
}

/// Declares a test for each row, and a `match` of the initiations without a wildcard. The rows after `---`
/// are further forms of an initiation.
macro_rules! rows {
    (
        $($way:ident => $owner:expr, $play:ident, $exceptions:expr;)*
        ---
        $($form:ident as $base:ident => $its_owner:expr, $its_play:ident, $its_exceptions:expr;)*
    ) => {
        impl From<Initiation> for Scenario {
            fn from(way: Initiation) -> Scenario {
                match way {
                    $(Initiation::$way => Scenario::$way,)*
                }
            }
        }

        rows! {
            @all
            $($way as $way => $owner, $play, $exceptions;)*
            $($form as $base => $its_owner, $its_play, $its_exceptions;)*
        }
    };
    (@all $($way:ident as $base:ident => $owner:expr, $play:ident, $exceptions:expr;)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum Scenario { $($way,)* }

        $(
            #[test]
            fn $play() {
                play_row(Scenario::$way);
            }
        )*

        fn row(way: Scenario) -> Row {
            use {Party::*, Reason::*, Rule::*};
            match way {
                $(Scenario::$way => Row {
                    passes_as: Scenario::$base,
                    owner: $owner,
                    play: plays::$play,
                    exceptions: &$exceptions,
                },)*
            }
        }
    };
}

const OF_USERS: &[Rule] = {
    use Rule::*;
    &[UserBarring, UserLimit, EachUserLimit, TenantLimit, Count, Takeover]
};
const OWN_LIMITS: &[Rule] = &[Rule::UserLimit, Rule::EachUserLimit, Rule::TenantLimit];
const EMERGENCIES: &[Rule] = &[Rule::Emergency, Rule::LockedEmergency];
const OF_CALLS: &[Rule] = {
    use Rule::*;
    &[
        Application,
        UserLimit,
        EachUserLimit,
        TenantLimit,
        NumberLimit,
        Fraud,
        Screening,
        RingTimeout,
        MaxDuration,
        MediaTimeout,
        SessionTimer,
        Count,
        Takeover,
        Cdr,
        Erasure,
    ]
};

rows! {
    Dial => User, dial, [(NoPassword, &[LockedEmergency])];
    TrunkCall => Carrier, trunk_call, [
        (TrunkPays, OF_USERS),
        (NoTenant, &[TenantBarring, Lock, Removal, Isolation, OwnExtension]),
    ];
    Pickup => User, pickup, [
        (CallerPays, &[TrunkLimit, Credit, RingTimeout, Cdr]),
        (NotForEmergencies, EMERGENCIES),
    ];
    ClickToDial => User, click_to_dial, [(NoNewCaller, &[Screening])];
    Connect => User, connect, [(NoNewCaller, &[Screening])];
    ThirdParty => User, third_party, [(NoNewCaller, &[Screening]), (EndsWithWatchedCall, &[MaxDuration])];
    Forward => User, forward, [(SettingsStay, &[Lock]), (NoNewCaller, &[Screening])];
    ForwardingCode => User, forwarding_code, [
        (NoCall, OF_CALLS),
        (NoCall, &[Script, TrunkLimit, Credit, OwnExtension]),
        (NotForEmergencies, EMERGENCIES),
    ];
    PhoneRedirect => User, phone_redirect, [(NoNewCaller, &[Screening])];
    ServerRedirect => User, server_redirect, [
        (CallGoesOn, &[Lock, Removal, Script, Application]),
        (CountedAlready, OWN_LIMITS),
        (NoNewCaller, &[Screening]),
    ];
    Reroute => User, reroute, [
        (CallGoesOn, &[Lock, Removal]),
        (CountedAlready, OWN_LIMITS),
        (ScriptDecides, &[TenantBarring, UserBarring, Script, Application]),
        (NoNewCaller, &[Screening]),
    ];
    NumberFallback => Gateway, number_fallback, [
        (TrunkPays, OF_USERS),
        (TrunkPays, &[Script, Application]),
        (NoTenant, &[TenantBarring, Lock, Removal, OwnExtension]),
        (NoNewCaller, &[Screening]),
    ];
    Member => Service, member, [
        (NoLogin, &[Lock]),
        (ManyCallers, &[EachUserLimit]),
        (NoNewCaller, &[Screening]),
    ];
    GroupFallback => Service, group_fallback, [
        (NoLogin, &[Lock]),
        (ManyCallers, &[EachUserLimit]),
        (NoNewCaller, &[Screening]),
    ];
    Offer => Service, offer, [
        (NoLogin, &[Lock]),
        (ManyCallers, &[EachUserLimit]),
        (NoNewCaller, &[Screening]),
    ];
    QueueFallback => Service, queue_fallback, [
        (NoLogin, &[Lock]),
        (ManyCallers, &[EachUserLimit]),
        (NoNewCaller, &[Screening]),
    ];
    Callback => Service, callback, [
        (NoLogin, &[Lock]),
        (ManyCallers, &[EachUserLimit]),
        (NoNewCaller, &[Screening]),
    ];
    Transfer => User, transfer, [(NoNewCaller, &[Screening])];
    TransferByApi => User, transfer_by_api, [(NoNewCaller, &[Screening])];
    TrunkTransfer => Carrier, trunk_transfer, [
        (TrunkPays, OF_USERS),
        (TrunkPays, &[Script, Application, Lock, Removal]),
        (NoNewCaller, &[Screening]),
    ];
    BotTransfer => User, bot_transfer, [(CountedAlready, OWN_LIMITS), (NoNewCaller, &[Screening])];
    PassedTransfer => User, passed_transfer, [(NoCall, OF_CALLS), (NoCall, &[Script, TrunkLimit])];
    Text => User, text, [
        (Message, OF_CALLS),
        (Message, &[Credit]),
        (NoPassword, &[LockedEmergency]),
    ];
    Receipt => Gateway, receipt, [
        (Message, OF_CALLS),
        (Message, &[Credit]),
        (NoPhone, &[LockedEmergency]),
        (ReturnPath, &[TenantBarring, UserBarring, Script, TrunkLimit, OwnExtension]),
    ];
    Request => User, request, [
        (Message, OF_CALLS),
        (Message, &[Credit]),
        (NoPassword, &[LockedEmergency]),
    ];
    ---
    AttendedTransfer as Transfer => User, attended_transfer, [(NothingRings, &[RingTimeout])];
    Briefing as BotTransfer => User, briefing, [
        (CountedAlready, OWN_LIMITS),
        (NoNewCaller, &[Screening]),
    ];
    Park as Transfer => User, park, [
        (Parked, &[Rule::UserLimit, Rule::EachUserLimit]),
        (Parked, &[Count]),
        (NothingRings, &[RingTimeout]),
        (Inside, &[TrunkLimit]),
        (NotForEmergencies, EMERGENCIES),
        (NoNewCaller, &[Screening]),
    ];
    Retrieval as Pickup => User, retrieval, [
        (CallerPays, &[TrunkLimit, Credit, RingTimeout, Cdr]),
        (NotForEmergencies, EMERGENCIES),
    ];
    HeldCall as Pickup => User, held_call, [
        (CallerPays, &[TrunkLimit, Credit, RingTimeout]),
        (CountedAlready, OWN_LIMITS),
        (NotForEmergencies, EMERGENCIES),
    ];
    FirstCall as ClickToDial => User, first_call, [
        (NoPhone, &[LockedEmergency]),
        (SecondCall, OF_USERS),
        (SecondCall, &[TenantBarring, Script, Application, NumberLimit, TrunkLimit, Fraud, Credit]),
        (SecondCall, &[OwnExtension, MaxDuration, MediaTimeout, SessionTimer]),
        (NoNewCaller, &[Screening]),
    ];
}

fn play_row(way: Scenario) {
    // Without a rule the row passes the gate in its way and reaches its target, so a refusal is the rule's.
    let plain = Stage::played(way, None);
    let mut ways = plain.c.h.w.core.env.initiations.iter().flatten();
    assert!(
        ways.any(|it| Scenario::from(*it) == row(way).passes_as),
        "not played\n{}",
        plain.ladder()
    );
    assert!(plain.is_reached(), "not reached\n{}", plain.ladder());
    let mut wrong = String::new();
    for &rule in RULES {
        let mut exceptions = row(way).exceptions.iter();
        let reason = exceptions.find(|(_, rules)| rules.contains(&rule)).map(|it| it.0);
        let mut stage = Stage::played(way, Some(rule));
        let fault = match (stage.shows(rule), reason) {
            (true, None) | (false, Some(_)) => continue,
            (false, None) => "does not hold".to_owned(),
            (true, Some(reason)) => format!("holds despite {reason:?}"),
        };
        wrong.push_str(&format!("{way:?}: {rule:?} {fault}\n{}", stage.ladder()));
    }
    assert!(wrong.is_empty(), "{wrong}");
}
