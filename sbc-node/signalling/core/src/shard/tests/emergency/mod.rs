//! The SBC never refuses an emergency call because of its own state: every mode, crossed with every state.
//!
//! Each cell is played with an ordinary call, which shows that the state is in force, with each spelling of an
//! emergency call, and with a stranger. The front and the cells of a fleet are tested in `sbc-config`.

mod bans;
mod dial_tone;
mod last_resorts;
mod locked_phones;
mod moved_phones;
mod stage;

use self::stage::{ORDINARY, Stage};

/// The way in which a known caller reaches the carrier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// A trunk calls through the B2BUA.
    Trunk,
    /// The same, and the script chooses the target.
    ScriptedTrunk,
    RedirectServer,
    Proxy,
    StatelessProxy,
    /// A configured user answers a challenge.
    Phone,
    /// The same for a user of the user directory.
    DirectoryPhone,
    /// A core registrar has accepted the phone.
    CachedPhone,
    ImsPhone,
    /// The SBC carries out a phone's blind transfer.
    Transfer,
    ClickToDial,
}

/// Declares an enum with the list of its variants.
macro_rules! states {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        enum State { $($(#[$doc])* $name,)* }
        const STATES: &[State] = &[$(State::$name,)*];
    };
}

states! {
    Healthy,
    /// The only carrier has answered 503 with Retry-After.
    CarrierPaused,
    /// It has failed its probes.
    CarrierDown,
    /// An operator has disabled it by a command.
    CarrierDisabled,
    CarrierFull,
    /// The node has no share of the carrier's limit, and the cluster does not answer.
    NoShare,
    NoBandwidth,
    CallerFull,
    CallerDisabled,
    CallerBlocked,
    /// The configuration locks the caller's user.
    CallerLocked,
    /// `[admission] max-calls` is reached.
    NodeFull,
    CallTableFull,
    TransactionTableFull,
    Draining,
    NoMajority,
    Overload,
    /// The cluster's log commits too slowly.
    LogBacklog,
    RateLimit,
    /// Wrong passwords from the caller's address have led to a ban.
    Banned,
    /// The same, and the phone's NAT has given it another port.
    BannedAtNewPort,
    /// Another device behind the caller's NAT floods the SBC, so pike has banned their address.
    Flooded,
    Fraud,
    /// The charging system does not answer.
    NoCredit,
    ScriptFails,
    LookupSilent,
    ApplicationSilent,
    /// A required recording has no destination.
    NoRecorder,
    DirectoryDown,
    /// The phone's NAT has given it another port since its REGISTER.
    NewPort,
    /// The phone has registered by UDP, and calls by TCP.
    NewTransport,
}

/// Whether a state keeps an ordinary call from the carrier.
fn stops_ordinary_call(mode: Mode, state: State) -> bool {
    use {Mode::*, State::*};
    let is_proxy = matches!(mode, Proxy | StatelessProxy);
    let makes_call = !is_proxy && mode != RedirectServer;
    let sends_invite = !matches!(mode, Transfer | ClickToDial);
    match state {
        Healthy => false,
        CarrierPaused | CarrierDown | CarrierDisabled | CarrierFull | NoShare | Draining => true,
        CallerFull => mode != Transfer,
        CallerLocked => matches!(mode, Phone | Transfer | ClickToDial),
        CallerDisabled | CallerBlocked | NodeFull | RateLimit => sends_invite,
        Overload | LogBacklog => sends_invite,
        TransactionTableFull => sends_invite && mode != StatelessProxy,
        NoBandwidth | CallTableFull | NoCredit | NoRecorder => makes_call,
        Fraud | ScriptFails => !is_proxy,
        LookupSilent => !is_proxy && sends_invite,
        ApplicationSilent => !is_proxy && mode != ScriptedTrunk,
        NoMajority => mode == Transfer,
        Banned | BannedAtNewPort | Flooded => {
            matches!(mode, Phone | DirectoryPhone | CachedPhone | ImsPhone)
        }
        DirectoryDown => mode == DirectoryPhone,
        NewPort => matches!(mode, CachedPhone | ImsPhone),
        NewTransport => mode == CachedPhone,
    }
}

/// The only cells in which an emergency call fails. In both, the phone can still dial the number itself.
const EXCEPTIONS: [(Mode, State); 2] = [
    // Another node may have taken over the call that is to be transferred, so this node must not change it.
    (Mode::Transfer, State::NoMajority),
    // A locked user has no registered phone that could ring.
    (Mode::ClickToDial, State::CallerLocked),
];

/// The second number becomes 112 by `translate-in`.
const EMERGENCIES: [&str; 3] = ["sip:112@example.com", "sip:0112@example.com", "urn:service:sos"];

fn play_row(mode: Mode) {
    let mut wrong = String::new();
    for &state in STATES {
        let mut check = |what: &str, expected: bool, play: &dyn Fn(&mut Stage)| {
            let mut stage = Stage::new(mode, state);
            play(&mut stage);
            if stage.is_carrier_reached() != expected {
                let ladder: Vec<_> = stage.w.ladder.lines().rev().take(6).collect();
                wrong += &format!("{state:?}: {what} should arrive: {expected}; last {ladder:?}\n");
            }
        };
        check(ORDINARY, !stops_ordinary_call(mode, state), &|stage| stage.caller_calls(ORDINARY));
        for uri in EMERGENCIES {
            // The API takes no URN as the target of a click-to-dial.
            if mode != Mode::ClickToDial || uri.starts_with("sip:") {
                check(uri, !EXCEPTIONS.contains(&(mode, state)), &|stage| stage.caller_calls(uri));
            }
            check("a stranger", false, &|stage| stage.stranger_calls(uri));
        }
    }
    assert!(wrong.is_empty(), "{mode:?}\n{wrong}");
}

macro_rules! rows {
    ($($test:ident: $mode:ident,)*) => {
        $(
            #[test]
            fn $test() {
                play_row(Mode::$mode);
            }
        )*
    };
}

rows! {
    a_trunk_gets_through: Trunk,
    a_call_to_the_target_of_a_script_gets_through: ScriptedTrunk,
    the_redirect_server_names_the_carrier: RedirectServer,
    the_proxy_gets_through: Proxy,
    the_stateless_proxy_gets_through: StatelessProxy,
    a_phone_gets_through: Phone,
    a_phone_of_the_user_directory_gets_through: DirectoryPhone,
    a_phone_of_a_core_registrar_gets_through: CachedPhone,
    a_phone_of_an_ims_core_gets_through: ImsPhone,
    a_transfer_gets_through: Transfer,
    a_click_to_dial_gets_through: ClickToDial,
}

#[test]
fn the_priority_of_a_disabled_trunk_makes_no_emergency_call() {
    for mode in [Mode::Trunk, Mode::Proxy] {
        for (state, is_reached) in [(State::CallerFull, true), (State::CallerDisabled, false)] {
            let mut stage = Stage::new(mode, state);
            stage.headers = "Resource-Priority: esnet.0\n";
            stage.caller_calls(ORDINARY);
            assert_eq!(stage.is_carrier_reached(), is_reached, "{mode:?} {state:?}");
        }
    }
}
