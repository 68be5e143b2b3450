//! The party that causes a request, and whose rules therefore apply to it.
//!
//! Routing sees a request only through [`Originator::query`]. A call that is dialled, forwarded,
//! transferred or started by the API therefore gets the same trunk, routes, tenant and caller ID.
//! `permission.rs` decides whether it may go on.

use std::sync::Arc;

use crate::call::{CallerId, Leg, Owner, Redirections, Referral};
use crate::consult::Decision;
use crate::contract::Replaced;
use crate::env::{Cx, Refuse, Sender};
use crate::fleet::TENANT_PARAM;
use crate::message::identity;
use crate::registrar::{ImsCaller, is_public_number};
use crate::routing::{Field, FromNames, Plan, RouteQuery, Transfers, Trunk, translate_number};
use crate::sip::{HeaderName, Message, escape_user, unescaped};
use crate::stir::canonical;
use crate::user_id::UserId;

/// A trunk, or a registered user on its own trunk.
#[derive(Clone, Debug)]
pub(crate) struct Originator {
    owner: Owner,
    caller: CallerId,
    /// Set if this party forwards or transfers the call of another.
    diverted: Option<DivertedCall>,
}

#[derive(Clone, Debug)]
struct DivertedCall {
    /// The trunk that the caller's INVITE came from.
    caller_trunk: Arc<Trunk>,
    /// The public number of the user that diverts it.
    number: Option<Arc<str>>,
}

impl Originator {
    /// The sender of a new request. `named` is the request after the rules, `asserted` the result of
    /// [`Sender::asserted`].
    pub(crate) fn of_sender(sender: &Sender, named: &Message, asserted: Option<String>) -> Self {
        let user = sender.owner(named);
        let is_user = user.is_some() && sender.own_name.is_none();
        let caller = CallerId {
            is_user,
            number: sender.caller_id.clone(),
            asserted,
            ims: sender.ims.clone(),
        };
        let owner = Owner { trunk: sender.trunk.clone(), user, outsider: None };
        Originator { owner, caller, diverted: None }
    }

    /// A party with the caller ID that the configuration gives it.
    pub(crate) fn of_owner(cx: &Cx<'_>, owner: Owner) -> Self {
        let mut caller = CallerId::default();
        if let (Some(user), Some(config)) = (&owner.user, &cx.env.config.registrar) {
            let entry = config.users.owner(user.aor());
            // A PBX that passes on foreign callers may put anybody in From.
            caller.is_user = !entry.is_some_and(|entry| entry.foreign_callers);
            if caller.is_user {
                caller.number = caller_id_of(cx, user);
            }
            // Only an authenticated name is asserted (RFC 3325 §5).
            caller.asserted = config.policy.auth.as_ref().map(|_| escape_user(user.name()));
        }
        Originator { owner, caller, diverted: None }
    }

    /// The party on a leg, with the caller ID that a screening rule may have given it.
    pub(crate) fn of_leg(cx: &Cx<'_>, leg: &Leg) -> Self {
        let own = Owner { trunk: leg.trunk.clone(), user: leg.user.clone(), outsider: None };
        let mut party = Originator::of_owner(cx, own);
        // The caller of a trunk has the replacement in its From.
        if leg.trunk.config.users
            && let Some(number) = leg.replacement()
        {
            party.caller.number = Some(number.clone());
        }
        party
    }

    /// The originator of a call in set-up: `forwarder` if there is one, otherwise the caller on leg `a`.
    pub(crate) fn of_call(
        cx: &Cx<'_>,
        a: &Leg,
        redirections: &Redirections,
        forwarder: Option<&Owner>,
    ) -> Self {
        let mut caller = Originator::of_leg(cx, a);
        if let Some(id) = &redirections.caller {
            caller.caller = id.clone();
        }
        let Some(owner) = forwarder else { return caller };
        let number = owner.user.as_ref().and_then(|user| match a.replacement() {
            // An application connects a user to another party in that user's own name.
            Some(number) if a.user.as_ref() == Some(user) => Some(number.clone()),
            Some(_) | None => public_number_of(cx, user),
        });
        Originator {
            owner: owner.clone(),
            caller: caller.caller,
            diverted: Some(DivertedCall { caller_trunk: caller.owner.trunk, number }),
        }
    }

    pub(crate) fn owner(&self) -> &Owner {
        &self.owner
    }

    pub(crate) fn trunk(&self) -> &Arc<Trunk> {
        &self.owner.trunk
    }

    pub(crate) fn user(&self) -> Option<&UserId> {
        self.owner.user.as_ref()
    }

    pub(crate) fn caller_id(&self) -> &CallerId {
        &self.caller
    }

    /// Whether the caller is a user whose password was verified, and a number is its caller ID or one of
    /// its names.
    pub(crate) fn is_users_number(&self, number: &str) -> bool {
        let (Some(name), Some(number)) = (&self.caller.asserted, canonical(number)) else {
            return false;
        };
        let mut name = unescaped(name).into_owned();
        translate_number(&self.trunk().config.translate_in, Field::Pai, &mut name);
        let mut own = self.caller.number.as_deref().into_iter().chain([name.as_str()]);
        own.any(|own| canonical(own).as_ref() == Some(&number))
    }

    /// The phone of an IMS core, if this party is that phone and sends its own request.
    pub(crate) fn ims_caller(&self) -> Option<&Arc<ImsCaller>> {
        let caller = self.caller.ims.as_ref()?;
        let is_own = self.diverted.is_none() && self.user()?.aor() == &*caller.phone.aor;
        is_own.then_some(caller)
    }

    /// The tenant that the requests of this party stay in; `None` without tenants, and for a trunk
    /// unless its bot belongs to one.
    pub(crate) fn tenant(&self, cx: &Cx<'_>) -> Option<&str> {
        let config = &self.owner.trunk.config;
        if !config.users {
            return config.bot_tenant.as_deref();
        }
        cx.users.registrar.as_ref()?.policy().tenant_of(self.owner.user.as_ref())
    }

    /// The tenant in which this party names users: its own, or that of the call which it transfers.
    pub(crate) fn scope(&self, cx: &Cx<'_>) -> Option<&str> {
        self.tenant(cx).or_else(|| self.owner.outsider.as_ref()?.tenant.as_deref())
    }

    /// The domain that `tenant` of a setting matches: the party's tenant, or without tenants its user's domain.
    pub(crate) fn domain(&self, cx: &Cx<'_>) -> Option<&str> {
        self.scope(cx).or_else(|| Some(self.user()?.domain()))
    }

    /// Whether a transfer by this party may put a call into a park slot.
    pub(crate) fn may_park(&self, cx: &Cx<'_>, slot: &UserId) -> bool {
        if self.owner.outsider.is_none() {
            return self.tenant(cx).is_none_or(|tenant| tenant == slot.domain());
        }
        let has_tenants = cx.users.registrar.as_ref().is_some_and(|r| r.policy().tenants);
        if has_tenants && self.scope(cx) != Some(slot.domain()) {
            return false;
        }
        let config = &self.owner.trunk.config;
        config.trusted || config.transfers == Transfers::CarryOut
    }

    /// Whether this party may replace or pick up a call. The calls of other tenants do not exist for it.
    pub(crate) fn may_replace(&self, cx: &Cx<'_>, replaced: &Replaced) -> bool {
        let Some(tenant) = self.scope(cx) else { return true };
        replaced.users.is_empty()
            || replaced.users.iter().any(|user| user.domain() == tenant)
            || self.is_own_consultation(replaced)
    }

    /// Whether a bot, or a PBX whose transfers the SBC carries out, names a call of its own. It may have
    /// consulted any tenant by a public number.
    fn is_own_consultation(&self, replaced: &Replaced) -> bool {
        let config = &self.owner.trunk.config;
        let is_pbx = config.trusted && config.transfers == Transfers::CarryOut;
        let is_own =
            replaced.far.as_ref().is_some_and(|(trunk, _)| trunk == self.owner.trunk.name());
        self.owner.outsider.is_some() && (is_pbx || config.is_bot()) && is_own
    }

    /// Treats the dialog in a REFER of this party as unknown, if the party may not replace it.
    pub(crate) fn confine(&self, cx: &Cx<'_>, referral: Referral) -> Referral {
        match &referral {
            Referral::Attended(replaced) | Referral::Ringing(replaced)
                if !self.may_replace(cx, replaced) =>
            {
                Referral::Unknown
            }
            Referral::Attended(_) | Referral::Ringing(_) | Referral::Blind | Referral::Unknown => {
                referral
            }
        }
    }

    /// Describes a request of this party to routing. Its numbers are international already.
    pub(crate) fn query<'m>(
        &'m self,
        cx: &Cx<'_>,
        message: &'m Message,
    ) -> Result<RouteQuery<'m>, Refuse> {
        let writer = self.diverted.as_ref().map_or(&self.owner.trunk, |call| &call.caller_trunk);
        let mut query = RouteQuery::read(message, writer, cx.unix_ms() / 1_000).map_err(|why| {
            let (status, reason) = why.response();
            Refuse::new(status, reason)
        })?;
        self.present_caller(cx, &mut query, message);
        query.emergency =
            self.owner.trunk.marks_emergency(message) && writer.marks_emergency(message);
        query.user = self.owner.user.as_ref();
        if cx.env.routing.table().fleet.is_some() {
            query.fronts_tenant = message.via().ok().and_then(|via| via.params.get(TENANT_PARAM));
        }
        query.tenant = self.tenant(cx);
        // A request to our Contact at a core registrar is for a user of the domain in `rd`. A phone cannot
        // use the parameter to make routes see another domain than the registrar does.
        let policy = cx.users.registrar.as_ref().map(|registrar| registrar.policy());
        let is_believed = |domain: &&str| {
            query.tenant.is_none() || policy.is_some_and(|p| p.upstream_of(domain).is_some())
        };
        let domain = message.request_uri().ok().and_then(|uri| uri.params().get("rd"));
        query.ruri_host = domain.filter(is_believed).unwrap_or(query.ruri_host);
        if let (Some(tenant), Some(policy)) = (query.tenant, policy) {
            // A `tel:` URI has no host.
            if query.ruri_host.is_empty() {
                query.ruri_host = tenant;
            }
            query.leaves_tenant = policy.serves(tenant)
                && policy.serves(query.ruri_host)
                && !tenant.eq_ignore_ascii_case(query.ruri_host);
        }
        Ok(query)
    }

    /// Adds the numbers that the SBC presents for the caller.
    fn present_caller<'m>(&'m self, cx: &Cx<'_>, query: &mut RouteQuery<'m>, message: &Message) {
        if let Some(asserted) = &self.caller.asserted {
            *query = query.asserting(Some(asserted));
            query.foreign = &[Field::Pai];
        }
        query.caller_id = self.caller.number.as_deref();
        let is_nameless = identity::is_nobody_at(query.from_user, query.from_host);
        if let Some(DivertedCall { number, .. }) = &self.diverted {
            query.from_names = FromNames::Other;
            // Carriers refuse an extension in From, and want P-Asserted-Identity to be a number of
            // their customer.
            if self.caller.is_user {
                query.caller_id = query.caller_id.or(number.as_deref());
            }
            // The caller's PASSporT signs the asserted number (RFC 8224 §8), so that number must
            // not change.
            if !message.has(HeaderName::Identity) {
                query.asserted_id = number.as_deref();
            }
        } else if is_nameless {
            query.from_names = FromNames::Nobody;
        }
        query.withheld = identity::privacy(message) == Some(true) || is_nameless;
        query.has_withheld_from =
            query.withheld && !is_nameless && self.may_assert_from() && !self.is_behind_core(cx);
    }

    /// Whether the number in From may move to P-Asserted-Identity. An untrusted trunk could otherwise
    /// have any number asserted by asking for privacy (RFC 3325 §5).
    fn may_assert_from(&self) -> bool {
        let writer = self.diverted.as_ref().map_or(&self.owner.trunk, |call| &call.caller_trunk);
        self.owner.user.is_some() || writer.config.trusted || writer.config.users
    }

    /// Whether this is a user of a core registrar. That core knows its phones by From, and applies
    /// their privacy itself.
    fn is_behind_core(&self, cx: &Cx<'_>) -> bool {
        let (Some(user), Some(registrar)) = (&self.owner.user, &cx.users.registrar) else {
            return false;
        };
        registrar.policy().upstream_of(user.domain()).is_some()
    }
}

/// The `caller-id` of a configured user, or of one that the user directory has described to this shard.
pub(crate) fn caller_id_of(cx: &Cx<'_>, user: &UserId) -> Option<Arc<str>> {
    let users = &cx.env.config.registrar.as_ref()?.users;
    let owner = users.owner(users.resolve(user.aor()));
    let owner = owner.or_else(|| cx.users.registrar.as_ref()?.directory_entry(user));
    owner?.caller_id.as_deref().map(Arc::from)
}

/// The number by which carriers know a user: its `caller-id`, or else its name if that is a public
/// number, as it usually is for users in RADIUS.
pub(crate) fn public_number_of(cx: &Cx<'_>, user: &UserId) -> Option<Arc<str>> {
    caller_id_of(cx, user).or_else(|| is_public_number(user.name()).then(|| user.name().into()))
}

/// The application that has to decide about a call before it goes to the targets of `plan`. None is
/// asked for an emergency call, or if the script has decided.
pub(crate) fn application_for(plan: &Plan, decision: &Decision) -> Option<Arc<str>> {
    if plan.emergency || !decision.follows_routes() {
        return None;
    }
    plan.control.clone()
}
