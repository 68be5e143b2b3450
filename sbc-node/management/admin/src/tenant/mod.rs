//! Tenants' logins: the gate that every request of both APIs passes, and the rules behind it.
//!
//! Each method declares [`ForTenants`] in its `service!`. A tenant's request never reaches the operator's
//! handler by itself, but only the one that the method names for tenants. Such a handler gets a [`Tenant`],
//! which has the rules: `users.rs` for names and numbers, `calls.rs` for the part of a call that a tenant
//! sees, `events.rs` for events, and `slots.rs` for its share of the node.
//!
//! The tenant is a part of the role's text, `view@b.example`, in accounts, sessions and requests between nodes. An earlier
//! release would skip a new field, but refuses an unknown role.

mod calls;
mod events;
mod slots;
mod users;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_base::secret::Secret;
use sbc_console::ROLE_KEY;
use sbc_contract::RegistrarConfig;
use sbc_contract::routing::Table;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::Context;
use sbc_store::journal::Origin;
use tonic::{Code, Request, Status};

pub(crate) use calls::{Party, Share};
pub(crate) use slots::Usage;
pub(crate) use users::NumberRule;

use crate::blocking::off_thread;

/// The cause is about the operator's files or machines, and may name other tenants.
const NODE_FAULT: &str = "the node has a fault that its operator must mend";

/// The work of a method.
pub(crate) type Work<R> = BoxFuture<'static, Result<R, Status>>;

/// The use of a method by a tenant's login.
pub(crate) enum ForTenants<Q, R> {
    Denied,
    Confined(Box<dyn FnOnce(Tenant, Q) -> Work<R> + Send>),
}

/// Tenants' logins get this handler in place of the operator's.
pub(crate) fn confined<Q, R, F>(
    handler: impl FnOnce(Tenant, Q) -> F + Send + 'static,
) -> ForTenants<Q, R>
where
    F: Future<Output = Result<R, Status>> + Send + 'static,
{
    ForTenants::Confined(Box::new(move |tenant, request| Box::pin(handler(tenant, request))))
}

/// The sender of a request, whose role or token is checked already.
#[derive(Clone)]
pub(crate) struct Login {
    context: Arc<Context>,
    /// The domain that it is bound to, in lower case.
    tenant: Option<String>,
}

impl Login {
    pub(crate) fn new(context: Arc<Context>, tenant: Option<String>) -> Login {
        Login { context, tenant }
    }

    pub(crate) fn is_bound(&self) -> bool {
        self.tenant.is_some()
    }

    /// The whole node, for a login that is bound to no tenant.
    pub(crate) fn operator(self) -> Result<Arc<Context>, Status> {
        match self.tenant {
            Some(_) => Err(denied()),
            None => Ok(self.context),
        }
    }

    /// The tenant of a bound login. Fails if the configuration no longer has it.
    pub(crate) fn tenant(&self) -> Result<Option<Tenant>, Status> {
        self.tenant.as_deref().map(|domain| Tenant::of(&self.context, domain)).transpose()
    }

    /// The gate: runs the handler that a method has for this login.
    pub(crate) fn pass<Q: Send + 'static, R: Send + 'static>(
        self,
        request: Q,
        for_operators: fn(Arc<Context>, Q) -> Work<R>,
        for_tenants: ForTenants<Q, R>,
    ) -> Work<R> {
        let refusal = match (self.tenant(), for_tenants) {
            (Ok(None), _) => return for_operators(self.context, request),
            (Ok(Some(tenant)), ForTenants::Confined(handler)) => {
                let work = ORIGIN.scope(Origin::Portal, handler(tenant.clone(), request));
                return Box::pin(async move { tenant.without_faults(work.await).await });
            }
            (Ok(Some(_)), ForTenants::Denied) => denied(),
            (Err(gone), _) => gone,
        };
        Box::pin(std::future::ready(Err(refusal)))
    }
}

tokio::task_local! {
    static ORIGIN: Origin;
}

/// The origin of the change that this task makes. Those of tenants displace no operator's in the journal.
pub(crate) fn origin() -> Origin {
    ORIGIN.try_with(|origin| *origin).unwrap_or(Origin::Operator)
}

fn denied() -> Status {
    Status::permission_denied("this is for the operator, and not for a tenant's login")
}

/// A tenant, with the configuration at the time of its request.
#[derive(Clone)]
pub(crate) struct Tenant {
    context: Arc<Context>,
    domain: Arc<str>,
    registrar: Arc<RegistrarConfig>,
    routing: Arc<Table>,
}

impl Tenant {
    pub(crate) fn of(context: &Arc<Context>, domain: &str) -> Result<Tenant, Status> {
        let running = context.running.load();
        let registrar = running.core.registrar.as_ref();
        let Some(registrar) = registrar.filter(|it| it.policy.tenants && it.policy.serves(domain))
        else {
            return Err(Status::permission_denied(format!("{domain} is not a tenant here")));
        };
        // All cells of a fleet have the domain, but only one has its users.
        if let Some(fleet) = &running.config.routing.fleet
            && fleet.cell_of_tenant(domain).is_some_and(|home| !fleet.is_in(home))
        {
            return Err(Status::permission_denied(format!("{domain} lives in another cell")));
        }
        Ok(Tenant {
            context: Arc::clone(context),
            domain: domain.into(),
            registrar: Arc::new(registrar.clone()),
            routing: Arc::clone(&running.core.routing),
        })
    }

    /// The same tenant in the configuration of this moment, for a stream.
    pub(crate) fn renewed(&self) -> Result<Tenant, Status> {
        Tenant::of(&self.context, &self.domain)
    }

    /// The login for the `gate` of another method.
    pub(crate) fn login(&self) -> Login {
        Login::new(self.context(), Some(self.domain.to_string()))
    }

    pub(crate) fn context(&self) -> Arc<Context> {
        Arc::clone(&self.context)
    }

    /// The tenant's token in the configuration of this moment.
    pub(crate) fn token(&self) -> Option<Secret> {
        let running = self.context.running.load();
        let tokens = &running.config.control.as_ref()?.tenant_tokens;
        tokens.iter().find(|(domain, _)| domain == self.domain()).map(|(_, token)| token.clone())
    }

    pub(crate) fn domain(&self) -> &str {
        &self.domain
    }

    /// Whether an address of record is of this tenant.
    pub(crate) fn has(&self, aor: &str) -> bool {
        aor.rsplit_once('@').is_some_and(|(_, domain)| domain.eq_ignore_ascii_case(&self.domain))
    }

    /// A query to another node on behalf of this tenant. A node of a release without tenants' logins
    /// refuses its role, and so cannot answer it for all tenants.
    pub(crate) fn forwarded<Q>(&self, query: Q) -> Result<Request<Q>, Status> {
        let role = format!("view@{}", self.domain).parse().map_err(|_| denied())?;
        let mut request = Request::new(query);
        request.metadata_mut().insert(ROLE_KEY, role);
        Ok(request)
    }

    /// Replaces an error that is about the node, and not about the request. The log gets the original.
    pub(crate) async fn without_faults<R>(&self, result: Result<R, Status>) -> Result<R, Status> {
        match result {
            Ok(reply) => Ok(reply),
            Err(status) => Err(self.error(status).await),
        }
    }

    async fn error(&self, status: Status) -> Status {
        let code = match status.code() {
            code @ (Code::Internal | Code::Unknown | Code::DataLoss) => code,
            // Each change of a user then quotes the faulty lines.
            Code::InvalidArgument if self.is_users_file_faulty().await => Code::Unavailable,
            _ => return status,
        };
        let (tenant, error) = (self.domain(), status.message());
        tracing::warn!(tenant, error, "a request of a tenant has met a fault");
        Status::new(code, NODE_FAULT)
    }

    async fn is_users_file_faulty(&self) -> bool {
        let source = self.context.running.load().config.users.clone();
        let Some(source) = source.filter(|source| source.file.is_some()) else { return false };
        off_thread(move || Ok(source.load().is_err())).await.unwrap_or(true)
    }
}

/// Says that an answer has gaps, without the files and faults behind them.
pub(crate) fn without_causes(coverage: Option<pb::Coverage>) -> Option<pb::Coverage> {
    let mut coverage = coverage?;
    for node in &mut coverage.missing {
        node.reason = "did not answer".to_owned();
    }
    coverage.problems = without_details(&coverage.problems);
    Some(coverage)
}

/// One sentence in place of all reasons for which calls may be missing.
pub(crate) fn without_details(gaps: &[String]) -> Vec<String> {
    Vec::from_iter(gaps.first().map(|_| "some calls could not be read".to_owned()))
}
