//! `Cpl`: lists, shows, stores and removes the CPL scripts of users.

use std::sync::Arc;

use sbc_contract::user_id::UserId;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cpl_server::Cpl;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::users::{CheckedScript, CplScripts};
use sbc_runtime::{Context, UsersError};
use tonic::Status;

use crate::blocking::off_thread;
use crate::service::service;
use crate::tenant::Tenant;
use crate::users;

/// The scripts in one page of the list.
const PAGE_MAX: usize = 10_000;

service! {
    Cpl {
        fn list(pb::ListCplRequest) -> pb::ListCplReply = view() => confined(own_list);
        fn get(pb::CplUser) -> pb::CplScript = view() => confined(own_get);
        fn put(pb::PutCplRequest) -> pb::PutCplReply = administer(done, Full) => confined(own_put);
        fn remove(pb::CplUser) -> pb::CplUser = administer(done, Full) => confined(own_remove);
    }
}

fn scripts(context: &Context) -> Result<Arc<dyn CplScripts>, Status> {
    let is_enabled = context.running.load().config.calls.cpl_zone.is_some();
    match &context.cpl {
        Some(scripts) if is_enabled => Ok(Arc::clone(scripts)),
        Some(_) | None => Err(MissingSection::Cpl.refusal("the configuration has no [cpl]")),
    }
}

/// A user, and the script that it has.
struct ScriptOwner {
    /// The address under which its script is stored, or is to be.
    aor: String,
    text: Option<String>,
}

fn owner(context: &Context, scripts: &dyn CplScripts, name: &str) -> Result<ScriptOwner, Status> {
    let running = context.running.load_full();
    let registrar = running.config.registrar.as_ref();
    let registrar = registrar.ok_or_else(|| users::status(&UsersError::NoRegistrar))?;
    let main = match context.users.settings_of(name) {
        Ok((aor, _)) => aor.into_string(),
        // The user may be in a user directory or at a core registrar, and need no entry.
        Err(UsersError::Unknown(name)) => {
            let first = registrar.policy.domains.first().map_or("", |domain| domain);
            let (user, domain) = name.rsplit_once('@').unwrap_or((&name, first));
            let aor = format!("{user}@{}", domain.to_ascii_lowercase());
            let is_plain = !user.is_empty() && !user.contains(|c: char| c.is_control() || c == '@');
            if !is_plain
                || !registrar.policy.serves(domain)
                || registrar.needs_entry(&UserId::new(&*aor))
            {
                return Err(users::status(&UsersError::Unknown(name)));
            }
            aor
        }
        Err(error) => return Err(users::status(&error)),
    };
    if let Some(kind) = registrar.queues.kind(&main) {
        return Err(Status::failed_precondition(format!(
            "{main} is a {kind}: only users have scripts"
        )));
    }
    // The main address may have been another one when the script was stored.
    for aor in registrar.users.owner(&main).into_iter().flat_map(|user| &user.aors) {
        if let Some(text) = scripts.text(aor)? {
            return Ok(ScriptOwner { aor: aor.to_string(), text: Some(text) });
        }
    }
    Ok(ScriptOwner { text: scripts.text(&main)?, aor: main })
}

fn no_script(aor: &str) -> Status {
    Status::not_found(format!("{aor} has no script"))
}

async fn list(
    context: Arc<Context>,
    request: pb::ListCplRequest,
) -> Result<pb::ListCplReply, Status> {
    list_among(&context, &request.after, |_| true)
}

fn list_among(
    context: &Context,
    after: &str,
    is_seen: impl Fn(&str) -> bool,
) -> Result<pb::ListCplReply, Status> {
    let mut sizes = scripts(context)?.sizes()?;
    sizes.retain(|(aor, _)| aor.as_str() > after && is_seen(aor));
    let is_last = sizes.len() <= PAGE_MAX;
    sizes.truncate(PAGE_MAX);
    let next = match sizes.last() {
        Some((aor, _)) if !is_last => aor.clone(),
        Some(_) | None => String::new(),
    };
    let entry =
        |(user, bytes)| pb::CplEntry { user, bytes: u32::try_from(bytes).unwrap_or(u32::MAX) };
    Ok(pb::ListCplReply { scripts: sizes.into_iter().map(entry).collect(), next })
}

async fn get(context: Arc<Context>, request: pb::CplUser) -> Result<pb::CplScript, Status> {
    let ScriptOwner { aor, text } = owner(&context, &*scripts(&context)?, &request.user)?;
    Ok(pb::CplScript { script: text.ok_or_else(|| no_script(&aor))?, user: aor })
}

async fn put(context: Arc<Context>, request: pb::PutCplRequest) -> Result<pb::PutCplReply, Status> {
    put_for(&context, request, None).await
}

async fn put_for(
    context: &Context,
    pb::PutCplRequest { user, script }: pb::PutCplRequest,
    tenant: Option<&Tenant>,
) -> Result<pb::PutCplReply, Status> {
    let scripts = scripts(context)?;
    let ScriptOwner { aor, text: former } = owner(context, &*scripts, &user)?;
    let checker = Arc::clone(&scripts);
    let CheckedScript { text, targets, warnings } =
        off_thread(move || checker.check(&script)).await?;
    if let Some(tenant) = tenant {
        targets.iter().try_for_each(|target| tenant.check_target(target))?;
    }
    scripts.store(&aor, Some(text)).await?;
    tracing::info!(user = aor, "the CPL script of a user was stored through the API");
    Ok(pb::PutCplReply { user: aor, replaced: former.is_some(), warnings })
}

async fn remove(context: Arc<Context>, request: pb::CplUser) -> Result<pb::CplUser, Status> {
    let scripts = scripts(&context)?;
    // The script of a user that is missing can be removed by its address.
    let aor = match owner(&context, &*scripts, &request.user) {
        Ok(ScriptOwner { aor, text: Some(_) }) => aor,
        _ if scripts.text(&request.user)?.is_some() => request.user,
        Ok(ScriptOwner { aor, text: None }) => return Err(no_script(&aor)),
        Err(status) => return Err(status),
    };
    scripts.store(&aor, None).await?;
    tracing::info!(user = aor, "the CPL script of a user was removed through the API");
    Ok(pb::CplUser { user: aor })
}

async fn own_list(tenant: Tenant, request: pb::ListCplRequest) -> Result<pb::ListCplReply, Status> {
    list_among(&tenant.context(), &request.after, |aor| tenant.has(aor))
}

async fn own_get(tenant: Tenant, request: pb::CplUser) -> Result<pb::CplScript, Status> {
    get(tenant.context(), pb::CplUser { user: tenant.user(&request.user)? }).await
}

async fn own_put(tenant: Tenant, request: pb::PutCplRequest) -> Result<pb::PutCplReply, Status> {
    let user = tenant.user(&request.user)?;
    put_for(&tenant.context(), pb::PutCplRequest { user, ..request }, Some(&tenant)).await
}

async fn own_remove(tenant: Tenant, request: pb::CplUser) -> Result<pb::CplUser, Status> {
    remove(tenant.context(), pb::CplUser { user: tenant.address(&request.user)? }).await
}
