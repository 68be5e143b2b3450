//! `Users`: lists the users who may register; adds, changes, exports and removes those of the
//! cluster and of the users file.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use sbc_contract::digest::Algorithm;
use sbc_contract::fleet;
use sbc_contract::registrar::{self, User, UserSettings};
use sbc_files::names::Filter;
use sbc_files::time::unix_ms;
use sbc_lists::users::{Edit, EditError, RING_S, Row};
use sbc_policy::users::Source;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::users_server::Users;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::{Context, UserChange, UsersError, audit, names};
use sbc_store::journal::{Authorship, Step, Subject};
use sbc_store::users::settings_out;
use tokio_stream::StreamExt as _;
use tonic::Status;

use crate::blocking::off_thread;
use crate::outcome::incomplete;
use crate::paging::page;
use crate::reach::{self, Sharing};
use crate::route_check;
use crate::service::{Replies, service};
use crate::tenant::{self, NumberRule, Tenant};

/// Maximum number of users of a list.
const ROWS_MAX: usize = 10_000;
const ONLY_IN_CELL: &str = "This holds in this cell only. Repeat it at the front, or calls to these numbers may go to another cell.";

service! {
    Users {
        type ExportStream = Replies<pb::PutUserRequest>;
        fn list(pb::ListUsersRequest) -> pb::ListUsersReply = view() => confined(own_list);
        fn put(pb::PutUserRequest) -> pb::PutUserReply =
            administer(done, ByRequest(put_note)) => confined(own_put);
        fn import(pb::ImportUsersRequest) -> pb::ImportUsersReply =
            administer(import_outcome, ByRequest(import_note)) => confined(own_import);
        fn plan_import(pb::ImportUsersRequest) -> pb::ImportUsersReply =
            administer(done, Full) => confined(own_plan_import);
        fn export(pb::ExportUsersRequest) -> Replies<pb::PutUserRequest> =
            administer(done, Full) => confined(own_export);
        fn change(pb::ChangeUserRequest) -> pb::PutUserReply =
            administer(done, ByRequest(change_note)) => confined(own_change);
        fn remove(pb::RemoveUserRequest) -> pb::RemoveUserReply =
            administer(done, ByRequest(remove_note)) => confined(own_remove);
        fn set(pb::SetUserRequest) -> pb::UserSettings =
            administer(done, ByRequest(set_note)).only_asks_if(names_no_setting)
            => confined(own_set);
        fn issue_credentials(pb::IssueCredentialsRequest) -> pb::IssueCredentialsReply =
            administer(done, Full) => confined(own_issue_credentials);
    }
}

fn import_outcome(reply: &pb::ImportUsersReply) -> ChangeOutcome {
    if reply.existing == 0 || reply.replaced.is_some() {
        return ChangeOutcome::Done;
    }
    incomplete(reply.added.into(), format!("{} exist already", reply.existing))
}

/// The front of a fleet finds the cell of a number by its own list of users.
fn numbers_note(context: &Context, has_numbers: bool) -> Option<String> {
    let running = context.running.load();
    let is_cell =
        running.config.routing.fleet.as_ref().is_some_and(|it| it.role != fleet::Role::Front);
    let of_cluster = reach::limited(context, &[Sharing::NoItems]);
    if !has_numbers || !is_cell {
        return of_cluster;
    }
    Some(
        of_cluster.map_or_else(|| ONLY_IN_CELL.to_owned(), |note| format!("{note} {ONLY_IN_CELL}")),
    )
}

fn put_note(context: &Context, user: &pb::PutUserRequest) -> Option<String> {
    numbers_note(context, user.create)
}

fn remove_note(context: &Context, _: &pb::RemoveUserRequest) -> Option<String> {
    numbers_note(context, true)
}

fn import_note(context: &Context, _: &pb::ImportUsersRequest) -> Option<String> {
    numbers_note(context, true)
}

fn change_note(context: &Context, change: &pb::ChangeUserRequest) -> Option<String> {
    numbers_note(context, change.aliases.is_some() || change.addresses.is_some())
}

fn set_note(context: &Context, request: &pb::SetUserRequest) -> Option<String> {
    // Without a cluster, only the users file keeps settings.
    if context.cluster.is_none() && context.users.has_line_in_users_file(&request.user) {
        return None;
    }
    reach::limited(context, &[Sharing::Standalone, Sharing::NoItems])
}

fn names_no_setting(request: &pb::SetUserRequest) -> bool {
    *request == pb::SetUserRequest { user: request.user.clone(), ..Default::default() }
}

pub(crate) fn status(error: &UsersError) -> Status {
    match error {
        UsersError::Edit(EditError::Taken(_)) => Status::already_exists(error.to_string()),
        UsersError::Edit(EditError::Unknown(_)) => Status::not_found(error.to_string()),
        UsersError::Edit(EditError::Io(..)) | UsersError::Failed(_) => {
            Status::internal(error.to_string())
        }
        UsersError::Edit(EditError::Bad(_)) | UsersError::Ambiguous(_) => {
            Status::invalid_argument(error.to_string())
        }
        UsersError::NoRegistrar => MissingSection::Registrar.refusal(error.to_string()),
        UsersError::NoFile => MissingSection::Cluster.refusal(error.to_string()),
        UsersError::Fixed(_) => Status::failed_precondition(error.to_string()),
        UsersError::Unknown(_) => Status::not_found(error.to_string()),
        UsersError::Full(_) => Status::resource_exhausted(error.to_string()),
        UsersError::Shared(_) => Status::unavailable(error.to_string()),
    }
}

async fn list(
    context: Arc<Context>,
    request: pb::ListUsersRequest,
) -> Result<pb::ListUsersReply, Status> {
    list_among(&context, request, |_| true)
}

fn list_among(
    context: &Context,
    request: pb::ListUsersRequest,
    is_seen: impl Fn(&str) -> bool,
) -> Result<pb::ListUsersReply, Status> {
    let pb::ListUsersRequest { limit, filter, offset } = request;
    let limit = match usize::try_from(limit) {
        Ok(0) | Err(_) => ROWS_MAX,
        Ok(limit) => limit.min(ROWS_MAX),
    };
    let running = context.running.load_full();
    let (Some(registrar), Some(source)) = (&running.config.registrar, &running.config.users) else {
        return Err(status(&UsersError::NoRegistrar));
    };
    let users = &registrar.users;
    let mut found = matching(users, &Filter::new(&filter));
    found.retain(|(name, _)| is_seen(name));
    let total = u64::try_from(found.len()).unwrap_or(u64::MAX);
    let found = page(found, offset, limit, |(name, _)| *name);
    let aors = found.iter().flat_map(|(_, user)| user.aors.iter());
    let mut aliases: HashMap<&str, Vec<String>> = aors.map(|aor| (&**aor, Vec::new())).collect();
    for (alias, aor) in users.aliases() {
        if let Some(own) = aliases.get_mut(aor) {
            own.push(alias.to_owned());
        }
    }
    let shown = found.into_iter().map(|(name, user)| {
        let mut aliases: Vec<String> = user
            .aors
            .iter()
            .flat_map(|aor| aliases.get(&**aor).into_iter().flatten().cloned())
            .collect();
        aliases.sort_unstable();
        let has = [("MD5", user.md5.is_some()), ("SHA-256", user.sha256.is_some())];
        let kind = user.aors.first().and_then(|aor| registrar.queues.kind(aor));
        pb::UserEntry {
            name: name.to_owned(),
            kind: kind.unwrap_or_default().to_owned(),
            addresses: user.aors.iter().map(|a| a.to_string()).collect(),
            aliases,
            algorithms: has.iter().filter(|(_, has)| *has).map(|(a, _)| (*a).into()).collect(),
            fixed: source.fixed.get(name).is_some(),
            caller_id: user.caller_id.as_deref().unwrap_or_default().to_owned(),
            appearances: user.appearances.into(),
            settings: user
                .aors
                .first()
                .and_then(|aor| registrar.settings_of(aor))
                .map(|s| shown_settings(&s)),
        }
    });
    let auth = registrar.policy.auth.as_ref().filter(|_| !users.is_empty());
    let offered = auth.iter().flat_map(|auth| &auth.algorithms);
    Ok(pb::ListUsersReply {
        algorithms: offered.map(|algorithm| algorithm.as_str().to_owned()).collect(),
        realm: source.realm.clone().unwrap_or_default(),
        total,
        users: shown.collect(),
        offset: Some(offset),
        tenants: match source.tenants {
            true => source.domains.iter().map(|domain| domain.to_string()).collect(),
            false => Vec::new(),
        },
    })
}

/// The users whose name, address, alias or caller ID fits.
fn matching<'a>(users: &'a registrar::Users, filter: &Filter) -> Vec<(&'a str, &'a User)> {
    let aliases = users.aliases().filter(|(alias, _)| filter.fits(alias));
    let by_alias: HashSet<&str> = aliases.map(|(_, aor)| aor).collect();
    let fitting = users.iter().filter(|(name, user)| {
        filter.fits(name)
            || user.aors.iter().any(|aor| filter.fits(aor) || by_alias.contains(&**aor))
            || user.caller_id.as_deref().is_some_and(|id| filter.fits(id))
    });
    fitting.collect()
}

fn shown_settings(settings: &UserSettings) -> pb::UserSettings {
    let text = |text: &Option<Box<str>>| text.as_deref().unwrap_or_default().to_owned();
    let UserSettings { always, busy, no_answer, offline, do_not_disturb, ring } = settings;
    pb::UserSettings {
        forward: text(always),
        forward_busy: text(busy),
        forward_no_answer: text(no_answer),
        forward_offline: text(offline),
        do_not_disturb: *do_not_disturb,
        ring_s: ring.map_or(0, |ring| u32::try_from(ring.as_secs()).unwrap_or(u32::MAX)),
    }
}

/// The settings after a request.
fn changed(
    mut settings: UserSettings,
    request: &pb::SetUserRequest,
) -> Result<UserSettings, Status> {
    let wrong = |text: String| Status::invalid_argument(text);
    for (wanted, target) in [
        (&request.forward, &mut settings.always),
        (&request.forward_busy, &mut settings.busy),
        (&request.forward_no_answer, &mut settings.no_answer),
        (&request.forward_offline, &mut settings.offline),
    ] {
        let Some(wanted) = wanted.as_deref().map(str::trim) else { continue };
        if !wanted.is_empty() && !UserSettings::is_target(wanted) {
            return Err(wrong(format!("\"{wanted}\" is neither a number nor a user")));
        }
        *target = Some(wanted).filter(|wanted| !wanted.is_empty()).map(Into::into);
    }
    settings.do_not_disturb = request.do_not_disturb.unwrap_or(settings.do_not_disturb);
    if let Some(seconds) = request.ring_s {
        if seconds != 0 && !RING_S.contains(&seconds.into()) {
            return Err(wrong("phones ring for 5 to 600 seconds".to_owned()));
        }
        let ring = Duration::from_secs(seconds.into());
        settings.ring = Some(ring).filter(|ring| !ring.is_zero());
    }
    Ok(settings)
}

/// Changes the settings of a user, or only returns them if none is given.
pub(crate) async fn set(
    context: Arc<Context>,
    request: pb::SetUserRequest,
) -> Result<pb::UserSettings, Status> {
    let (aor, before) = context.users.settings_of(&request.user).map_err(|e| status(&e))?;
    let mut after = changed(before.clone(), &request)?;
    if request.ring_s.is_none() {
        after.end_ring_with_forwarding(&before, &context.users.configured_settings(&aor));
    }
    if after != before {
        let message = format!("change the call settings of {aor}");
        let authorship = audit::authorship(tenant::origin(), message);
        change_settings(&context, &authorship, &aor, after.clone()).await?;
        tracing::info!(user = %aor, "settings of a user were changed through the API");
    }
    Ok(shown_settings(&after))
}

/// Records and makes a change of the settings of an address.
pub(crate) async fn change_settings(
    context: &Context,
    authorship: &Authorship,
    aor: &str,
    settings: UserSettings,
) -> Result<(), Status> {
    let (_, before) = context.users.settings_of(aor).map_err(|e| status(&e))?;
    let [old, new] = [&before, &settings].map(|it| Some(settings_out(it)));
    let step = Step::of(Subject::Settings, aor, old, new);
    let mut change = context.users.begin_change(authorship);
    change.record(step.as_slice()).await.map_err(|e| status(&e.into()))?;
    context.users.change_settings(aor, settings).await.map_err(|e| status(&e))
}

fn begin(context: &Context, message: String) -> UserChange {
    context.users.begin_change(&audit::authorship(tenant::origin(), message))
}

async fn put(context: Arc<Context>, user: pb::PutUserRequest) -> Result<pb::PutUserReply, Status> {
    let running = context.running.load_full();
    let source = running.config.users.as_ref().ok_or_else(|| status(&UsersError::NoRegistrar))?;
    let create = user.create;
    let row = row_of(source, user);
    let name = row.name.clone();
    let edit = if create { Edit::Add(row) } else { Edit::Passwd(row) };
    let verb = if create { "add" } else { "change the password of" };
    let mut change = begin(&context, format!("{verb} user {name}"));
    context.users.edit_users(edit, &mut change).await.map_err(|e| status(&e))?;
    tracing::info!(user = name, create, "a user was changed by an operator");
    Ok(pb::PutUserReply { warnings: route_check::of_users(&change) })
}

async fn import(
    context: Arc<Context>,
    request: pb::ImportUsersRequest,
) -> Result<pb::ImportUsersReply, Status> {
    let message = match &request.users[..] {
        [one] => format!("import user {}", one.name),
        _ => "import users".to_owned(),
    };
    let earlier = context.users.resume_change(&request.continues, &audit::author());
    let mut change = earlier.unwrap_or_else(|| begin(&context, message));
    let reply = make_import(&context, request, &mut change).await?;
    tracing::info!(
        added = reply.added,
        replaced = reply.replaced,
        "users were imported by an operator"
    );
    Ok(reply)
}

async fn plan_import(
    context: Arc<Context>,
    request: pb::ImportUsersRequest,
) -> Result<pb::ImportUsersReply, Status> {
    make_import(&context, request, &mut UserChange::dry_run()).await
}

async fn make_import(
    context: &Context,
    request: pb::ImportUsersRequest,
    change: &mut UserChange,
) -> Result<pb::ImportUsersReply, Status> {
    let running = context.running.load_full();
    let source = running.config.users.as_ref();
    let source = source.ok_or_else(|| status(&UsersError::NoRegistrar))?;
    let mut rows = Vec::with_capacity(request.users.len());
    for mut user in request.users {
        let settings = changed(UserSettings::default(), &user.settings.take().unwrap_or_default())?;
        rows.push(Row { settings, ..row_of(source, user) });
    }
    let total = rows.len();
    let (added, replaced) = if request.replace {
        let done = context.users.replace_users(rows, change).await.map_err(|e| status(&e))?;
        (done.added, Some(done.replaced))
    } else {
        (context.users.import_users(rows, change).await.map_err(|e| status(&e))?, None)
    };
    let count = |users: usize| u32::try_from(users).unwrap_or(u32::MAX);
    let existing = count(total - added - replaced.unwrap_or(0));
    let warnings = route_check::of_users(change);
    let change = change.id().unwrap_or_default().to_owned();
    Ok(pb::ImportUsersReply {
        added: count(added),
        existing,
        replaced: replaced.map(count),
        change,
        warnings,
    })
}

async fn export(
    context: Arc<Context>,
    _: pb::ExportUsersRequest,
) -> Result<Replies<pb::PutUserRequest>, Status> {
    let rows = context.users.user_rows().await.map_err(|e| status(&e))?;
    Ok(Box::pin(tokio_stream::iter(rows.into_iter().map(exported).map(Ok))))
}

fn exported(row: Row) -> pb::PutUserRequest {
    let shown = shown_settings(&row.settings);
    let settings = pb::SetUserRequest {
        user: String::new(),
        forward: Some(shown.forward),
        forward_busy: Some(shown.forward_busy),
        forward_no_answer: Some(shown.forward_no_answer),
        forward_offline: Some(shown.forward_offline),
        do_not_disturb: Some(shown.do_not_disturb),
        ring_s: Some(shown.ring_s),
    };
    pb::PutUserRequest {
        name: row.name,
        ha1_md5: row.md5.unwrap_or_default(),
        ha1_sha256: row.sha256.unwrap_or_default(),
        addresses: row.addresses,
        aliases: row.aliases,
        create: true,
        realm: row.realm,
        caller_id: row.caller_id.unwrap_or_default(),
        appearances: row.appearances,
        settings: Some(settings),
    }
}

async fn change(
    context: Arc<Context>,
    request: pb::ChangeUserRequest,
) -> Result<pb::PutUserReply, Status> {
    let name = qualified(&context, &request.name)?;
    let mut row = context.users.user_row(&name).await.map_err(|e| status(&e))?;
    let given = |text: String| Some(text).filter(|text| !text.is_empty());
    if let Some(addresses) = request.addresses {
        row.addresses = addresses.items;
    }
    if let Some(aliases) = request.aliases {
        row.aliases = aliases.items;
    }
    if let Some(caller_id) = request.caller_id {
        row.caller_id = given(caller_id);
    }
    row.appearances = request.appearances.unwrap_or(row.appearances);
    if !request.ha1_md5.is_empty() || !request.ha1_sha256.is_empty() {
        row.md5 = given(request.ha1_md5);
        row.sha256 = given(request.ha1_sha256);
    }
    row.settings = changed(row.settings, &request.settings.unwrap_or_default())?;
    let mut change = begin(&context, format!("change user {name}"));
    context.users.replace_users(vec![row], &mut change).await.map_err(|e| status(&e))?;
    tracing::info!(user = name, "a user was changed by an operator");
    Ok(pb::PutUserReply { warnings: route_check::of_users(&change) })
}

fn row_of(source: &Source, user: pb::PutUserRequest) -> Row {
    let given = |text: String| Some(text).filter(|t| !t.is_empty());
    let realm = source.realm.clone().filter(|_| !source.tenants);
    Row {
        name: user.name,
        realm: realm.or(given(user.realm)).unwrap_or_default(),
        md5: given(user.ha1_md5),
        sha256: given(user.ha1_sha256),
        addresses: user.addresses,
        aliases: user.aliases,
        caller_id: given(user.caller_id),
        appearances: user.appearances,
        ..Row::default()
    }
}

/// The name of a user as the registrar has it: with tenants `name@domain`.
fn qualified(context: &Context, name: &str) -> Result<String, Status> {
    let running = context.running.load();
    let Some(registrar) = &running.config.registrar else { return Ok(name.to_owned()) };
    registrar.policy.qualify(&registrar.users, name).map_err(|e| status(&e.into()))
}

/// The time for which issued credentials are valid, in seconds.
const VALID_DEFAULT_S: u32 = 3_600;
const VALID_MAX_S: u32 = 7 * 24 * 3_600;

pub(crate) async fn issue_credentials(
    context: Arc<Context>,
    request: pb::IssueCredentialsRequest,
) -> Result<pb::IssueCredentialsReply, Status> {
    let pb::IssueCredentialsRequest { name, seconds } = request;
    let name = qualified(&context, &name)?;
    let running = context.running.load_full();
    let policy = running.config.registrar.as_ref().map(|registrar| &registrar.policy);
    // The user of a tenant is challenged with its domain as realm.
    let (user, tenant) = match name.rsplit_once('@') {
        Some((user, domain)) if policy.is_some_and(|p| p.tenants && p.serves(domain)) => {
            (user, Some(domain.to_ascii_lowercase()))
        }
        Some(_) | None => (&*name, None),
    };
    if user.is_empty() || user.contains(['@', ':', '"', '\\']) || user.contains(char::is_control) {
        return Err(Status::invalid_argument(format!("{name:?} is not a user name")));
    }
    let seconds = if seconds == 0 { VALID_DEFAULT_S } else { seconds };
    if seconds > VALID_MAX_S {
        return Err(Status::invalid_argument(format!("at most {VALID_MAX_S} seconds")));
    }
    let (own, asked, domain) = (Arc::clone(&running), user.to_owned(), tenant.clone());
    off_thread(move || {
        let checked = names::check_credentials(&own, &asked, domain.as_deref());
        checked.map_err(|taken| Status::failed_precondition(taken.to_string()))
    })
    .await?;
    let auth = policy.and_then(|policy| policy.auth.as_ref());
    let name = tenant.as_ref().map_or_else(|| user.to_owned(), |domain| format!("{user}@{domain}"));
    let issuer = auth.and_then(|auth| auth.ephemeral.as_ref());
    if let (Some(issuer), Some(registrar)) = (issuer, &running.config.registrar)
        && !issuer.admits(&registrar.users, &name, tenant.is_some())
    {
        let why = "it is locked, has no password, or is a ring group, a queue or a park slot";
        return Err(Status::failed_precondition(format!("{name:?} cannot log in: {why}")));
    }
    let until_s = unix_ms() / 1_000 + u64::from(seconds);
    let ice_servers = Vec::from_iter(
        running.config.turn.iter().filter_map(|turn| ice_server(turn, &name, until_s)),
    );
    let issued = auth.and_then(|auth| {
        let (name, password) = issuer?.issue(&name, until_s)?;
        let realm = tenant.unwrap_or_else(|| auth.realm.clone());
        Some(pb::IssueCredentialsReply { name, password, realm, until_s, ice_servers })
    });
    issued.ok_or_else(|| Status::failed_precondition("the registrar has no ephemeral-secrets"))
}

/// TURN servers take time-limited credentials of the same form as the registrar.
fn ice_server(turn: &sbc_config::TurnConfig, user: &str, until_s: u64) -> Option<pb::IceServer> {
    let secrets = vec![turn.secret.expose().into()];
    let issuer = sbc_contract::registrar::Ephemeral { secrets, domains: Vec::new() };
    let (username, credential) = issuer.issue(user, until_s)?;
    Some(pb::IceServer { urls: turn.urls.clone(), username, credential })
}

async fn remove(
    context: Arc<Context>,
    request: pb::RemoveUserRequest,
) -> Result<pb::RemoveUserReply, Status> {
    let name = qualified(&context, &request.name)?;
    let notes = memberships(&context, &name);
    let mut change = begin(&context, format!("remove user {name}"));
    context
        .users
        .edit_users(Edit::Remove(name.clone()), &mut change)
        .await
        .map_err(|e| status(&e))?;
    tracing::info!(user = name, "a user was removed by an operator");
    Ok(pb::RemoveUserReply { notes })
}

/// Sentences about the queues and groups that would go on calling a user.
fn memberships(context: &Context, name: &str) -> Vec<String> {
    let running = context.running.load();
    let Some(registrar) = &running.config.registrar else { return Vec::new() };
    let user = registrar.users.get(name).or_else(|| registrar.users.owner(name));
    let mut notes = Vec::new();
    for aor in user.into_iter().flat_map(|user| user.aors.iter()) {
        for caller in registrar.queues.callers_of(aor) {
            let kind = registrar.queues.kind(caller).unwrap_or_default();
            notes.push(format!("{kind} {caller} still calls {aor}: remove it there too"));
        }
    }
    notes
}

async fn own_list(
    tenant: Tenant,
    request: pb::ListUsersRequest,
) -> Result<pb::ListUsersReply, Status> {
    let mut reply = list_among(&tenant.context(), request, |name| tenant.has(name))?;
    if !reply.realm.is_empty() {
        tenant.domain().clone_into(&mut reply.realm);
    }
    reply.tenants = vec![tenant.domain().to_owned()];
    Ok(reply)
}

fn check_forwardings(tenant: &Tenant, settings: Option<&pb::SetUserRequest>) -> Result<(), Status> {
    let Some(it) = settings else { return Ok(()) };
    let targets = [&it.forward, &it.forward_busy, &it.forward_no_answer, &it.forward_offline];
    targets.into_iter().flatten().try_for_each(|target| tenant.check_target(target))
}

/// Drops the HA1 values that a tenant may not add, unless that leaves none.
fn keep_offered(tenant: &Tenant, md5: &mut String, sha256: &mut String) -> Result<(), Status> {
    let was_given = !md5.is_empty() || !sha256.is_empty();
    for (algorithm, ha1) in [(Algorithm::Md5, &mut *md5), (Algorithm::Sha256, &mut *sha256)] {
        if !tenant.may_use(algorithm) {
            ha1.clear();
        }
    }
    match was_given && md5.is_empty() && sha256.is_empty() {
        true => {
            Err(Status::invalid_argument("the registrar does not offer the algorithm of this HA1"))
        }
        false => Ok(()),
    }
}

/// Puts a user into the tenant, if its numbers and forwardings are the tenant's.
fn admit(
    tenant: &Tenant,
    rule: &NumberRule<'_>,
    user: &mut pb::PutUserRequest,
) -> Result<(), Status> {
    if !user.realm.is_empty() {
        tenant.address(&format!("{}@{}", user.name, user.realm))?;
    }
    tenant.domain().clone_into(&mut user.realm);
    // A new password alone reads no other field.
    rule.check_user(
        &user.name,
        user.create.then_some(&user.addresses[..]),
        &user.aliases,
        Some(&user.caller_id),
    )?;
    check_forwardings(tenant, user.settings.as_ref())?;
    keep_offered(tenant, &mut user.ha1_md5, &mut user.ha1_sha256)
}

async fn own_put(tenant: Tenant, mut user: pb::PutUserRequest) -> Result<pb::PutUserReply, Status> {
    admit(&tenant, &tenant.number_rule(), &mut user)?;
    check_room(&tenant, std::slice::from_ref(&user))?;
    put(tenant.context(), user).await
}

fn check_room(tenant: &Tenant, users: &[pb::PutUserRequest]) -> Result<(), Status> {
    tenant.check_room(users.iter().map(|user| user.name.as_str()))
}

fn admit_import(
    tenant: &Tenant,
    mut request: pb::ImportUsersRequest,
) -> Result<pb::ImportUsersRequest, Status> {
    let rule = tenant.number_rule();
    for user in &mut request.users {
        user.create = true;
        admit(tenant, &rule, user)?;
    }
    check_room(tenant, &request.users)?;
    // The ids of changes belong to the operator's journal.
    request.continues.clear();
    Ok(request)
}

async fn own_import(
    tenant: Tenant,
    request: pb::ImportUsersRequest,
) -> Result<pb::ImportUsersReply, Status> {
    let reply = import(tenant.context(), admit_import(&tenant, request)?).await?;
    Ok(pb::ImportUsersReply { change: String::new(), ..reply })
}

async fn own_plan_import(
    tenant: Tenant,
    request: pb::ImportUsersRequest,
) -> Result<pb::ImportUsersReply, Status> {
    plan_import(tenant.context(), admit_import(&tenant, request)?).await
}

async fn own_export(
    tenant: Tenant,
    request: pb::ExportUsersRequest,
) -> Result<Replies<pb::PutUserRequest>, Status> {
    let users = export(tenant.context(), request).await?;
    Ok(Box::pin(
        users.filter(move |user| user.as_ref().is_ok_and(|it| it.realm == tenant.domain())),
    ))
}

async fn own_change(
    tenant: Tenant,
    mut request: pb::ChangeUserRequest,
) -> Result<pb::PutUserReply, Status> {
    request.name = tenant.address(&request.name)?;
    let context = tenant.context();
    let (_, stored) = context.users.settings_of(&request.name).unwrap_or_default();
    let addresses = request.addresses.as_ref().map(|it| &it.items[..]);
    let aliases = request.aliases.as_ref().map_or(&[][..], |it| &it.items);
    tenant.number_rule().check_user(
        &request.name,
        addresses,
        aliases,
        request.caller_id.as_deref(),
    )?;
    // A form sends a forwarding back that the operator has set.
    if let Some(it) = &mut request.settings {
        for (wanted, stored) in [
            (&mut it.forward, &stored.always),
            (&mut it.forward_busy, &stored.busy),
            (&mut it.forward_no_answer, &stored.no_answer),
            (&mut it.forward_offline, &stored.offline),
        ] {
            wanted.take_if(|wanted| stored.as_deref() == Some(wanted.as_str()));
        }
    }
    check_forwardings(&tenant, request.settings.as_ref())?;
    keep_offered(&tenant, &mut request.ha1_md5, &mut request.ha1_sha256)?;
    change(context, request).await
}

async fn own_remove(
    tenant: Tenant,
    request: pb::RemoveUserRequest,
) -> Result<pb::RemoveUserReply, Status> {
    let name = tenant.address(&request.name)?;
    remove(tenant.context(), pb::RemoveUserRequest { name }).await
}

async fn own_set(tenant: Tenant, request: pb::SetUserRequest) -> Result<pb::UserSettings, Status> {
    let user = tenant.address(&request.user)?;
    check_forwardings(&tenant, Some(&request))?;
    set(tenant.context(), pb::SetUserRequest { user, ..request }).await
}

async fn own_issue_credentials(
    tenant: Tenant,
    request: pb::IssueCredentialsRequest,
) -> Result<pb::IssueCredentialsReply, Status> {
    // The holder of credentials shows their name as its number.
    let name = tenant.user(&request.name)?;
    tenant.number_rule().check_user(&name, None, &[], None)?;
    issue_credentials(tenant.context(), pb::IssueCredentialsRequest { name, ..request }).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_is_done_only_if_all_users_are_added() {
        let outcome = |added, existing| {
            import_outcome(&pb::ImportUsersReply { added, existing, ..Default::default() })
        };
        assert_eq!(outcome(3, 0), ChangeOutcome::Done);
        assert_eq!(outcome(2, 1), ChangeOutcome::Partly("2 done; 1 exist already".to_owned()));
        assert_eq!(outcome(0, 3), ChangeOutcome::Refused("3 exist already".to_owned()));
    }
}
