//! `Registrations`: list, show, remove, import, export; MWI.

use std::sync::Arc;

use sbc_contract::guard::LatestRefusal;
use sbc_contract::media::Anchor;
use sbc_contract::presence::Mwi;
use sbc_contract::registrar::{AorRecord, BindingRecord, Registration};
use sbc_files::names::Filter;
use sbc_files::time::{Utc, unix_ms};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::registrations_server::Registrations;
use sbc_runtime::Context;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::missing::MissingSection;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::outcome::incomplete;
use crate::service::{Replies, service};
use crate::tenant::Tenant;

/// Maximum number of users of a list.
const ROWS_MAX: usize = 10_000;
/// The number of slots of a shard's table that are exported at a time.
const PAGE: usize = 2_000;
/// Maximum number of exported rows that wait for the client.
const EXPORTED_MAX: usize = 1_024;

service! {
    Registrations {
        type ExportStream = Replies<pb::Registration>;
        fn list(pb::ListRegistrationsRequest) -> pb::ListRegistrationsReply =
            view() => confined(own_list);
        fn show(pb::ShowRegistrationRequest) -> pb::Registration = view() => confined(own_show);
        fn remove(pb::RemoveRegistrationRequest) -> pb::RemoveRegistrationReply =
            operate(done, Limited(&[NoMajority])) => confined(own_remove);
        fn import(pb::ImportRegistrationsRequest) -> pb::ImportRegistrationsReply =
            administer(import_outcome, Limited(&[Standalone, NoMajority])) => Denied;
        fn plan_import(pb::ImportRegistrationsRequest) -> pb::ImportRegistrationsReply =
            administer(done, Full) => Denied;
        fn export(pb::ExportRegistrationsRequest) -> Replies<pb::Registration> =
            administer(done, Full) => Denied;
        fn set_waiting(pb::SetWaitingRequest) -> pb::SetWaitingReply =
            operate(done, Limited(&[Standalone, NoMajority, NoItems])) => confined(own_set_waiting);
    }
}

fn import_outcome(reply: &pb::ImportRegistrationsReply) -> ChangeOutcome {
    match reply.refused {
        0 => ChangeOutcome::Done,
        refused => incomplete(reply.added.into(), format!("{refused} refused")),
    }
}

/// A registration as people see it: without push tokens.
fn convert(context: &Context, shard: usize, registration: Registration) -> pb::Registration {
    let mut shown = exported(context, shard, registration);
    for contact in &mut shown.contacts {
        contact.uri = sbc_contract::redact::uri(&contact.uri).into_owned();
    }
    shown
}

/// A registration with all that another cluster needs to reach the phones, push tokens included.
fn exported(context: &Context, shard: usize, registration: Registration) -> pb::Registration {
    let contacts = registration.contacts.into_iter().map(|c| pb::RegisteredContact {
        uri: c.uri.into(),
        path: c.path.into(),
        instance: c.instance.into(),
        reg_id: c.reg_id,
        q: c.q.into(),
        natted: c.natted,
        interface: context.running.interface_name(c.interface.0),
        transport: c.transport.to_string(),
        remote: c.remote.to_string(),
        connected: c.connected,
        missed: c.missed.into(),
        expires_s: c.expires_s,
        age_s: c.age_s,
    });
    pb::Registration {
        aor: registration.aor.into(),
        shard: u32::try_from(shard).unwrap_or(u32::MAX),
        contacts: contacts.collect(),
    }
}

/// The addresses of record that an operator may mean: `alice` is that user at every domain
/// served, and an alias is its user.
fn addresses(context: &Context, user: &str) -> Vec<String> {
    let user = user.strip_prefix("sips:").or(user.strip_prefix("sip:")).unwrap_or(user);
    let running = context.running.load();
    let registrar = running.config.registrar.as_ref();
    let named: Vec<String> = match user.rsplit_once('@') {
        Some((name, domain)) => vec![format!("{name}@{}", domain.to_ascii_lowercase())],
        None => {
            let domains = registrar.iter().flat_map(|r| &r.policy.domains);
            domains.map(|domain| format!("{user}@{domain}")).collect()
        }
    };
    let resolve = |aor: &String| registrar.map_or(&**aor, |r| r.users.resolve(aor)).to_owned();
    let mut aors: Vec<String> = named.iter().map(resolve).collect();
    aors.dedup();
    aors
}

/// Completes a name with its tenant. The name is ambiguous even if only one of its users is
/// registered now.
fn with_tenant(context: &Context, user: &str) -> Result<String, Status> {
    let running = context.running.load();
    let Some(registrar) = &running.config.registrar else { return Ok(user.to_owned()) };
    let user = user.strip_prefix("sips:").or(user.strip_prefix("sip:")).unwrap_or(user);
    let named = registrar.policy.qualify(&registrar.users, user);
    named.map_err(|ambiguous| Status::invalid_argument(ambiguous.to_string()))
}

/// The registration that `user` names.
async fn find(context: &Context, user: &str) -> Result<(usize, Registration), Status> {
    let aors: Arc<[String]> = addresses(context, user).into();
    let answers = context
        .shards
        .ask(move |core, now, _| {
            let registrar = core.registrar();
            let one = |aor: &String| registrar.as_ref()?.registration(now, aor);
            aors.iter().filter_map(one).collect::<Vec<_>>()
        })
        .await;
    let all =
        answers.into_iter().flat_map(|(shard, found)| found.into_iter().map(move |r| (shard, r)));
    let mut all: Vec<(usize, Registration)> = all.collect();
    match (all.pop(), all.is_empty()) {
        (Some(found), true) => Ok(found),
        (Some((_, last)), false) => {
            let others = all.iter().map(|(_, r)| &*r.aor);
            let names: Vec<&str> = others.chain([&*last.aor]).collect();
            Err(Status::invalid_argument(format!("name one of {}", names.join(", "))))
        }
        (None, _) => Err(Status::not_found(not_registered(context, user))),
    }
}

/// Says that a user is not registered, and why its last attempt was refused.
fn not_registered(context: &Context, user: &str) -> String {
    let refusals = context.refusals.list(user);
    let last = refusals.iter().find(|refusal| &*refusal.request.method == "REGISTER");
    last.map_or_else(
        || format!("{user} is not registered"),
        |refusal| {
            let LatestRefusal { times, at_ms, why } = refusal.latest();
            let (at, source) = (Utc(at_ms), refusal.request.source);
            let again = if times > 1 { format!("; {times} times in all") } else { String::new() };
            format!("{user} is not registered; refused at {at} from {source}: {why}{again}")
        },
    )
}

/// Converts a user of an export; `None` if its domain, an interface or a transport is missing
/// here.
fn record(context: &Context, registration: &pb::Registration, now_ms: u64) -> Option<AorRecord> {
    let running = context.running.load_full();
    let policy = running.config.registrar.as_ref()?.policy.clone();
    let (user, domain) = registration.aor.rsplit_once('@')?;
    if user.is_empty() || !policy.serves(domain) {
        return None;
    }
    let mut bindings = Vec::new();
    for c in &registration.contacts {
        let interface = running.core.interfaces.iter().find(|i| *i.name == *c.interface)?;
        let transport = interface
            .listeners
            .iter()
            .find(|l| l.transport.to_string() == c.transport && !l.retired)?;
        let uri = sbc_contract::sip::UriRef::parse(&c.uri).ok().filter(|u| u.is_sip());
        uri?;
        bindings.push(BindingRecord {
            contact: c.uri.as_str().into(),
            // With this Call-ID, any REGISTER of the device supersedes the imported binding.
            call_id: "import".into(),
            cseq: 0,
            path: c.path.as_str().into(),
            instance: c.instance.as_str().into(),
            reg_id: c.reg_id,
            q: u16::try_from(c.q.min(1_000)).unwrap_or(1_000),
            methods: 0,
            natted: c.natted,
            interface: interface.id,
            transport: transport.transport,
            local: transport.local,
            remote: c.remote.parse().ok()?,
            conn: None,
            flow_only: false,
            good_until_ms: now_ms + u64::from(c.expires_s) * 1_000,
            // The core registrar, if there is one, gets the contact with the next REGISTER.
            upstream: None,
        });
    }
    let aor = format!("{user}@{}", domain.to_ascii_lowercase()).into();
    Some(AorRecord { aor, bindings, gone: Vec::new() })
}

async fn list(
    context: Arc<Context>,
    request: pb::ListRegistrationsRequest,
) -> Result<pb::ListRegistrationsReply, Status> {
    Ok(list_for(context, None, request).await)
}

async fn list_for(
    context: Arc<Context>,
    tenant: Option<Tenant>,
    request: pb::ListRegistrationsRequest,
) -> pb::ListRegistrationsReply {
    let pb::ListRegistrationsRequest { limit, filter } = request;
    let limit = match usize::try_from(limit) {
        Ok(0) | Err(_) => ROWS_MAX,
        Ok(limit) => limit.min(ROWS_MAX),
    };
    let filter = Arc::new(Filter::new(&filter));
    let answers = context
        .shards
        .ask(move |core, now, _| {
            let fits = |text: &str| filter.fits(text);
            let is_seen = |aor: &str| tenant.as_ref().is_none_or(|tenant| tenant.has(aor));
            core.registrar()
                .map(|r| r.registrations_among(now, is_seen, fits, limit))
                .unwrap_or_default()
        })
        .await;
    let mut reply = pb::ListRegistrationsReply::default();
    for (shard, (total, found)) in answers {
        reply.total += u64::try_from(total).unwrap_or(0);
        reply.registrations.extend(found.into_iter().map(|r| convert(&context, shard, r)));
    }
    reply.registrations.sort_by(|a, b| a.aor.cmp(&b.aor));
    reply.registrations.truncate(limit);
    reply
}

async fn show(
    context: Arc<Context>,
    request: pb::ShowRegistrationRequest,
) -> Result<pb::Registration, Status> {
    let (shard, found) = find(&context, &request.aor).await?;
    Ok(convert(&context, shard, found))
}

async fn remove(
    context: Arc<Context>,
    request: pb::RemoveRegistrationRequest,
) -> Result<pb::RemoveRegistrationReply, Status> {
    let pb::RemoveRegistrationRequest { aor, contact } = request;
    let registered = find(&context, &with_tenant(&context, &aor)?).await?.1.aor;
    let answers = context
        .shards
        .ask(move |core, now, _| {
            core.registrar().map_or(0, |r| r.remove(now, &registered, &contact))
        })
        .await;
    let removed: usize = answers.iter().map(|(_, count)| count).sum();
    if removed == 0 {
        return Err(Status::not_found(format!("{aor} has no such registration")));
    }
    tracing::info!(removed, "registrations removed by an operator");
    let removed = u32::try_from(removed).unwrap_or(u32::MAX);
    Ok(pb::RemoveRegistrationReply { removed })
}

async fn import(
    context: Arc<Context>,
    request: pb::ImportRegistrationsRequest,
) -> Result<pb::ImportRegistrationsReply, Status> {
    Ok(make_import(&context, request, false).await)
}

async fn plan_import(
    context: Arc<Context>,
    request: pb::ImportRegistrationsRequest,
) -> Result<pb::ImportRegistrationsReply, Status> {
    Ok(make_import(&context, request, true).await)
}

async fn make_import(
    context: &Context,
    request: pb::ImportRegistrationsRequest,
    dry_run: bool,
) -> pb::ImportRegistrationsReply {
    let mut reply = pb::ImportRegistrationsReply::default();
    let now_ms = unix_ms();
    let mut records = Vec::new();
    for registration in request.registrations {
        match record(context, &registration, now_ms) {
            Some(record) => records.push(record),
            None => reply.refused += 1,
        }
    }
    let records: Arc<[AorRecord]> = records.into();
    // Each shard imports the users that it owns.
    let answers = context
        .shards
        .ask(move |core, now, _| {
            let (mut added, mut refused) = (0, 0);
            for record in records.iter().filter(|r| core.owns_aor(&r.aor)).collect::<Vec<_>>() {
                let outcome = core.registrar().map(|registrar| match dry_run {
                    true => Ok(registrar.plan_import(now, record)),
                    false => registrar.import(now, record),
                });
                match outcome {
                    Some(Ok(count)) => added += count,
                    Some(Err(_)) | None => refused += 1,
                }
            }
            (added, refused)
        })
        .await;
    for (_, (added, refused)) in answers {
        reply.added += u32::try_from(added).unwrap_or(u32::MAX);
        reply.refused += refused;
    }
    reply
}

pub(crate) async fn set_waiting(
    context: Arc<Context>,
    request: pb::SetWaitingRequest,
) -> Result<pb::SetWaitingReply, Status> {
    let pb::SetWaitingRequest { aor, new, old } = request;
    if context.running.load().config.presence.is_none() {
        return Err(MissingSection::Presence.refusal("the configuration has no [presence]"));
    }
    let found: Arc<[String]> = match &*addresses(&context, &with_tenant(&context, &aor)?) {
        [one] => Arc::from([one.clone()]),
        several => {
            let message = format!("name one of {}", several.join(", "));
            return Err(Status::invalid_argument(message));
        }
    };
    context
        .shards
        .ask(move |core, now, anchor| {
            let owned = found.iter().filter(|aor| core.owns_aor(aor)).collect::<Vec<_>>();
            for aor in owned {
                core.set_waiting(now, anchor, aor, Mwi { new, old });
            }
        })
        .await;
    Ok(pb::SetWaitingReply {})
}

async fn export(
    context: Arc<Context>,
    _: pb::ExportRegistrationsRequest,
) -> Result<Replies<pb::Registration>, Status> {
    let (sender, receiver) = mpsc::channel(EXPORTED_MAX);
    tokio::spawn(send_all(context, sender));
    Ok(Box::pin(ReceiverStream::new(receiver)))
}

/// Sends every user of every shard, page by page, so that no shard is busy for long.
async fn send_all(context: Arc<Context>, sender: mpsc::Sender<Result<pb::Registration, Status>>) {
    let mut from = Some(0);
    while let Some(cursor) = from {
        let page = move |core: &mut sbc_contract::DynCore, now, _: &mut dyn Anchor| {
            core.registrar().map(|r| r.page(now, cursor, PAGE)).unwrap_or_default()
        };
        let answers = context.shards.ask(page).await;
        if answers.len() < context.shards.len() {
            let lost = Status::unavailable("a shard did not answer: the export is incomplete");
            let _ = sender.send(Err(lost)).await;
            return;
        }
        from = None;
        for (shard, (next, page)) in answers {
            from = from.max(next);
            for registration in page {
                let row = exported(&context, shard, registration);
                if sender.send(Ok(row)).await.is_err() {
                    return;
                }
            }
        }
    }
}

async fn own_list(
    tenant: Tenant,
    request: pb::ListRegistrationsRequest,
) -> Result<pb::ListRegistrationsReply, Status> {
    Ok(list_for(tenant.context(), Some(tenant), request).await)
}

/// The refusals in [`not_registered`] are found by a part of the name, and so may be another tenant's.
fn without_refusal(status: Status) -> Status {
    match status.code() {
        Code::NotFound => Status::not_found("there is no such registration"),
        _ => status,
    }
}

async fn own_show(
    tenant: Tenant,
    request: pb::ShowRegistrationRequest,
) -> Result<pb::Registration, Status> {
    let aor = tenant.address(&request.aor)?;
    show(tenant.context(), pb::ShowRegistrationRequest { aor }).await.map_err(without_refusal)
}

async fn own_remove(
    tenant: Tenant,
    mut request: pb::RemoveRegistrationRequest,
) -> Result<pb::RemoveRegistrationReply, Status> {
    request.aor = tenant.address(&request.aor)?;
    remove(tenant.context(), request).await.map_err(without_refusal)
}

async fn own_set_waiting(
    tenant: Tenant,
    request: pb::SetWaitingRequest,
) -> Result<pb::SetWaitingReply, Status> {
    // The table of mailboxes is shared, so only users that exist get a row.
    let aor = tenant.user(&request.aor)?;
    set_waiting(tenant.context(), pb::SetWaitingRequest { aor, ..request }).await
}
