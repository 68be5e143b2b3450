//! The party that causes a call or a message, and the way in which it does.

use std::sync::Arc;

use crate::contract::RegistrarConfig;
use crate::routing::Trunk;
use crate::user_id::UserId;

/// A way to cause a call or a message. `inbound/permission.rs` routes nothing without one, and
/// `shard/tests/matrix` has a row for each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Initiation {
    /// The INVITE of a phone.
    Dial,
    /// The INVITE of a trunk's peer or of a bot.
    TrunkCall,
    /// The INVITE of a phone for a call that rings, is parked, or is held on its shared line.
    Pickup,
    /// Both calls of a click-to-dial.
    ClickToDial,
    /// An application calls another party for one side of a call.
    Connect,
    /// A user's settings send its call on.
    Forward,
    /// A feature code or a phone's key sets such a forwarding.
    ForwardingCode,
    /// The 302 of a phone.
    PhoneRedirect,
    /// The 302 of a trunk's peer.
    ServerRedirect,
    /// The script chooses other targets after a failure.
    Reroute,
    /// The fallback of a row in the table of numbers.
    NumberFallback,
    /// A ring group calls a member.
    Member,
    /// The fallback of a ring group, or of a queue that is closed or full.
    GroupFallback,
    /// A queue calls an agent, or a slot the user who has parked the call.
    Offer,
    /// A queue or a slot sends a caller that has waited to its fallback.
    QueueFallback,
    /// A queue calls back a caller that has asked for it.
    Callback,
    /// The SBC calls the third party of a call.
    ThirdParty,
    /// The REFER of a phone, which the SBC carries out.
    Transfer,
    /// An application transfers a call in the name of a phone.
    TransferByApi,
    /// The REFER of a trunk's peer.
    TrunkTransfer,
    /// The REFER of a bot.
    BotTransfer,
    /// A REFER that goes on to the other side, in a dialog or outside one.
    PassedTransfer,
    /// A MESSAGE outside dialogs.
    Text,
    /// The report of the gateway to SMS about a text.
    Receipt,
    /// Any other request outside dialogs.
    Request,
}

impl Initiation {
    /// Whether the target comes from another call, as that of a REFER does.
    pub(crate) fn is_transfer(self) -> bool {
        use Initiation::*;
        match self {
            ClickToDial | Connect | ThirdParty | Offer | QueueFallback | Callback | Transfer
            | TrunkTransfer | BotTransfer | TransferByApi | PassedTransfer => true,
            Dial | TrunkCall | Pickup | Forward | ForwardingCode | PhoneRedirect
            | ServerRedirect | Reroute | NumberFallback | Member | GroupFallback | Text
            | Receipt | Request => false,
        }
    }

    /// Whether the owner acts at this moment, so that its lock applies. The other ways follow settings,
    /// which a lock leaves in force, or continue a call that was let in.
    pub(crate) fn needs_login(self) -> bool {
        use Initiation::*;
        match self {
            Dial | TrunkCall | Pickup | ClickToDial | Connect | ThirdParty | ForwardingCode
            | PhoneRedirect | Transfer | TrunkTransfer | BotTransfer | TransferByApi
            | PassedTransfer | Text | Request => true,
            Forward | ServerRedirect | Reroute | NumberFallback | Member | GroupFallback
            | Offer | QueueFallback | Callback | Receipt => false,
        }
    }
}

/// The verified party that sends a call to its target: a trunk, or a user on its trunk. The call is then
/// treated as a call by this party.
#[derive(Clone, Debug)]
pub(crate) struct Owner {
    pub(crate) trunk: Arc<Trunk>,
    /// A user, a ring group, a queue or a slot.
    pub(crate) user: Option<UserId>,
    /// Set if the party is the peer of a trunk or a bot, and acts by a REFER.
    pub(crate) outsider: Option<Outsider>,
}

/// The peer of a trunk that transfers a call. It belongs to no tenant itself, unless it is a bot with one.
#[derive(Clone, Debug)]
pub(crate) struct Outsider {
    /// The tenant whose call it transfers.
    pub(crate) tenant: Option<Box<str>>,
    /// Set for a bot that a user, a group or a queue has called.
    pub(crate) client: Option<Arc<Client>>,
}

/// The party that pays for a call to a bot. The bot does for it only what it may do itself, and at its cost.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) trunk: Arc<Trunk>,
    pub(crate) user: UserId,
    /// The user is in the call. Otherwise it has forwarded or transferred somebody else.
    pub(crate) is_present: bool,
}

impl Owner {
    /// Identifies the user by its main address of record, as in its own calls, whichever address
    /// was called.
    pub(crate) fn new(
        config: Option<&RegistrarConfig>,
        trunk: Arc<Trunk>,
        user: Option<UserId>,
    ) -> Owner {
        let user = match (config, user) {
            (Some(config), Some(user)) => Some(UserId::new(config.users.main_address(user.aor()))),
            (_, user) => user,
        };
        Owner { trunk, user, outsider: None }
    }

    pub(crate) fn client(&self) -> Option<&Client> {
        self.outsider.as_ref()?.client.as_deref()
    }

    /// The user whose limits and fraud profile count the call, and whom its CDR names.
    pub(crate) fn payer(&self) -> Option<&UserId> {
        self.user.as_ref().or_else(|| Some(&self.client()?.user))
    }

    /// The name of the payer's trunk.
    pub(crate) fn payer_trunk(&self) -> Option<&Arc<str>> {
        match self.client() {
            Some(client) => Some(client.trunk.name()),
            None => self.user.is_some().then(|| self.trunk.name()),
        }
    }

    /// The prepaid trunk that pays for the call, and the user there.
    pub(crate) fn prepaid_account(&self) -> Option<(&Arc<str>, Option<&UserId>)> {
        match self.client() {
            Some(Client { trunk, user, .. }) if trunk.config.is_prepaid => {
                Some((trunk.name(), Some(user)))
            }
            Some(_) | None => {
                self.trunk.config.is_prepaid.then(|| (self.trunk.name(), self.user.as_ref()))
            }
        }
    }
}
