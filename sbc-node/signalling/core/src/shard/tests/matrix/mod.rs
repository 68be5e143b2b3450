//! Every way to cause a call or a message, crossed with every guard, limit, timer and record.
//!
//! A new [`Initiation`] does not compile until it has its row here, and a new [`Rule`] is expected to hold in all
//! rows. Every cell is played. One with a [`Reason`] must show that the rule does not hold there, so no
//! exception outlives its cause.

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
    /// An emergency number is reached despite a full limit, a fraud profile and a lack of credit.
    Emergency,
    /// The extension of another tenant is not reached.
    Isolation,
    /// That of the own tenant is.
    OwnExtension,
    RingTimeout,
    MaxDuration,
    MediaTimeout,
    /// The call counts once in the owner's limit while it is up.
    Count,
    /// Another node counts it so too, and names the owner in its CDR.
    Takeover,
    /// The CDR names the owner and the number. A bill and an erasure find the call by them.
    Cdr,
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
    /// The rule should hold, and the reference says that it does not.
    Gap,
    /// A feature code forwards no calls to an emergency number, and none is picked up there.
    NotForEmergencies,
    /// The call was let in before, and goes on.
    CallGoesOn,
    /// The call takes the place of one that the owner's limit counts.
    CountedAlready,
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
}

struct Row {
    owner: Party,
    play: fn(&mut Stage),
    exceptions: &'static [(Reason, &'static [Rule])],
}

/// Declares a test for each way, and a `match` of the ways without a wildcard.
macro_rules! rows {
    ($($way:ident => $owner:expr, $play:ident, $exceptions:expr;)*) => {
        $(
            #[test]
            fn $play() {
                play_row(Initiation::$way);
            }
        )*

        fn row(way: Initiation) -> Row {
            use {Party::*, Reason::*, Rule::*};
            match way {
                $(Initiation::$way => Row { owner: $owner, play: plays::$play, exceptions: &$exceptions },)*
            }
        }
    };
}

const OF_USERS: &[Rule] = {
    use Rule::*;
    &[UserBarring, UserLimit, EachUserLimit, TenantLimit, Count, Takeover]
};
const OWN_LIMITS: &[Rule] = &[Rule::UserLimit, Rule::EachUserLimit, Rule::TenantLimit];
const OF_CALLS: &[Rule] = {
    use Rule::*;
    &[
        Application,
        UserLimit,
        EachUserLimit,
        TenantLimit,
        NumberLimit,
        Fraud,
        Credit,
        RingTimeout,
        MaxDuration,
        MediaTimeout,
        Count,
        Takeover,
        Cdr,
    ]
};

rows! {
    Dial => User, dial, [];
    TrunkCall => Carrier, trunk_call, [
        (TrunkPays, OF_USERS),
        (NoTenant, &[TenantBarring, Lock, Removal, Isolation, OwnExtension]),
    ];
    Pickup => User, pickup, [
        (CallerPays, &[TrunkLimit, Credit, RingTimeout, Cdr]),
        (Gap, &[Takeover]),
        (NotForEmergencies, &[Emergency]),
    ];
    ClickToDial => User, click_to_dial, [];
    Connect => User, connect, [];
    Forward => User, forward, [(SettingsStay, &[Lock])];
    ForwardingCode => User, forwarding_code, [
        (NoCall, OF_CALLS),
        (NoCall, &[Script, TrunkLimit, OwnExtension]),
        (NotForEmergencies, &[Emergency]),
    ];
    PhoneRedirect => User, phone_redirect, [];
    ServerRedirect => User, server_redirect, [
        (CallGoesOn, &[Lock, Removal, Script, Application]),
        (CountedAlready, OWN_LIMITS),
    ];
    Reroute => User, reroute, [
        (CallGoesOn, &[Lock, Removal]),
        (CountedAlready, OWN_LIMITS),
        (ScriptDecides, &[TenantBarring, UserBarring, Script, Application]),
        (Gap, &[NumberLimit, Fraud, Credit]),
    ];
    NumberFallback => Gateway, number_fallback, [
        (TrunkPays, OF_USERS),
        (TrunkPays, &[Script, Application]),
        (NoTenant, &[TenantBarring, Lock, Removal, OwnExtension]),
    ];
    Member => Service, member, [(NoLogin, &[Lock]), (ManyCallers, &[EachUserLimit])];
    GroupFallback => Service, group_fallback, [(NoLogin, &[Lock]), (ManyCallers, &[EachUserLimit])];
    Offer => Service, offer, [(NoLogin, &[Lock]), (ManyCallers, &[EachUserLimit])];
    QueueFallback => Service, queue_fallback, [(NoLogin, &[Lock]), (ManyCallers, &[EachUserLimit])];
    Transfer => User, transfer, [];
    TransferByApi => User, transfer_by_api, [];
    TrunkTransfer => Carrier, trunk_transfer, [
        (TrunkPays, OF_USERS),
        (TrunkPays, &[Script, Application, Lock, Removal]),
    ];
    BotTransfer => User, bot_transfer, [(CountedAlready, OWN_LIMITS)];
    PassedTransfer => User, passed_transfer, [(NoCall, OF_CALLS), (NoCall, &[Script, TrunkLimit])];
    Text => User, text, [(Message, OF_CALLS)];
    Receipt => Gateway, receipt, [
        (Message, OF_CALLS),
        (ReturnPath, &[TenantBarring, UserBarring, Script, TrunkLimit, OwnExtension]),
    ];
    Request => User, request, [(Message, OF_CALLS)];
}

fn play_row(way: Initiation) {
    // Without a rule the row passes the gate in its way and reaches its target, so a refusal is the rule's.
    let plain = Stage::played(way, None);
    assert!(plain.c.h.w.core.env.ways.contains(&way), "not played\n{}", plain.ladder());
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
