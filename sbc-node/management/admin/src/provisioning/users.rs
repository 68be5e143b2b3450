//! The users that a portal keeps: reads and changes one at a time, on a condition.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use sbc_base::secret::Secret;
use sbc_cluster::Rejection;
use sbc_config::portal::{NewNames, UserRefusal};
use sbc_contract::digest::{Algorithm, NonceKey};
use sbc_files::names::Filter;
use sbc_lists::users::{Edit, Row};
use sbc_policy::users::Source;
use sbc_runtime::{Context, UserChange, UsersError, audit};
use sbc_store::items::ItemError;
use sbc_store::journal::Origin;
use sbc_store::rows::plan::Precondition;
use tokio::sync::Mutex;
use tonic::Status;

use crate::tenant::{Login, Tenant};
use crate::users::status;

/// The attempts at a change while other nodes write the same user.
const ATTEMPTS: usize = 5;

/// A condition must hold until its change is made. Between nodes, the log sees to that.
pub(super) static ONE_AT_A_TIME: Mutex<()> = Mutex::const_new(());

/// A user as a portal sets it. Without any credentials, the stored ones stay.
#[derive(Default)]
pub(crate) struct WantedUser {
    pub(crate) password: Option<Secret>,
    pub(crate) md5: Option<String>,
    pub(crate) sha256: Option<String>,
    pub(crate) addresses: Vec<String>,
    pub(crate) aliases: Vec<String>,
    pub(crate) caller_id: Option<String>,
    pub(crate) appearances: u32,
}

/// The users of the node, for the holder of the `provision-token`; or those of one tenant, for its token.
pub(crate) struct PortalUsers {
    tenant: Option<Tenant>,
    context: Arc<Context>,
    source: Source,
    algorithms: Vec<Algorithm>,
    tag_key: NonceKey,
}

impl PortalUsers {
    pub(crate) fn of(login: Login) -> Result<PortalUsers, Status> {
        let tenant = login.tenant()?;
        let context = match &tenant {
            Some(tenant) => tenant.context(),
            None => login.operator()?,
        };
        let running = context.running.load_full();
        let is_allowed = running.config.control.as_ref().is_some_and(|it| it.provision_users);
        if !is_allowed && tenant.is_none() {
            return Err(Status::permission_denied("this needs provision-users in [control]"));
        }
        let auth = running.core.registrar.as_ref().and_then(|it| it.policy.auth.as_ref());
        let (Some(auth), Some(source)) = (auth, running.config.users.clone()) else {
            return Err(Status::failed_precondition("no [registrar] asks for passwords"));
        };
        let (algorithms, tag_key) = (auth.algorithms.clone(), auth.key.clone());
        Ok(PortalUsers { tenant, context, source, algorithms, tag_key })
    }

    /// The result as this token may see it.
    async fn shown<T>(&self, result: Result<T, UsersError>) -> Result<T, Status> {
        let result = result.map_err(|error| status(&error));
        match &self.tenant {
            Some(tenant) => tenant.without_faults(result).await,
            None => result,
        }
    }

    /// The name in paths and bodies: with tenants `name@domain`.
    pub(crate) fn name_of(&self, row: &Row) -> String {
        self.source.key(&row.name, &row.realm)
    }

    /// A text that changes with all that a portal sets. It has a key, so that it reveals no password.
    pub(crate) fn tag(&self, row: &Row) -> String {
        let line = Row { settings: Default::default(), ..row.clone() }.line();
        let NonceKey(digest) = NonceKey::derive(&[&self.tag_key.0, line.as_bytes()].concat());
        format!("u{}", HEXLOWER.encode(&digest[..8]))
    }

    /// The users whose name or alias fits, by name.
    pub(crate) async fn list(&self, filter: &str) -> Result<Vec<Row>, Status> {
        let filter = Filter::new(filter);
        let mut rows = self.shown(self.context.users.user_rows().await).await?;
        rows.retain(|row| self.tenant.as_ref().is_none_or(|tenant| row.realm == tenant.domain()));
        rows.retain(|row| row.aliases.iter().chain([&self.name_of(row)]).any(|it| filter.fits(it)));
        rows.sort_by_cached_key(|row| self.name_of(row));
        Ok(rows)
    }

    pub(crate) async fn get(&self, name: &str) -> Result<Option<Row>, Status> {
        let (name, realm) = self.name_and_realm(name)?;
        match self.context.users.user_row(&self.source.key(&name, &realm)).await {
            Ok(row) => Ok(Some(row)),
            Err(UsersError::Unknown(_)) => Ok(None),
            Err(error) => self.shown(Err(error)).await,
        }
    }

    fn name_and_realm(&self, name: &str) -> Result<(String, String), Status> {
        if !self.source.tenants {
            return Ok((name.to_owned(), self.source.realm.clone().unwrap_or_default()));
        }
        let own = self.tenant.as_ref().map(|tenant| tenant.address(name)).transpose()?;
        let name = own.as_deref().unwrap_or(name);
        let of_tenant = name.rsplit_once('@').and_then(|(name, domain)| {
            let known = self.source.domains.iter().find(|own| own.eq_ignore_ascii_case(domain))?;
            Some((name.to_owned(), known.to_string()))
        });
        of_tenant
            .ok_or_else(|| Status::not_found("write the user as NAME@DOMAIN, with a served domain"))
    }

    /// Sets a user, or removes it without `wanted`. Returns its rows before and after, and the warnings of the
    /// routing check.
    pub(crate) async fn change(
        &self,
        path_name: &str,
        wanted: Option<WantedUser>,
        precondition: &Precondition,
        dry_run: bool,
    ) -> Result<(Option<Row>, Option<Row>, Vec<String>), Status> {
        let _turn = ONE_AT_A_TIME.lock().await;
        let (users, (name, realm)) = (&self.context.users, self.name_and_realm(path_name)?);
        let verb = if wanted.is_some() { "set" } else { "remove" };
        let authorship = audit::authorship(Origin::Portal, format!("{verb} user {path_name}"));
        for _ in 0..ATTEMPTS {
            let mut change =
                if dry_run { UserChange::dry_run() } else { users.begin_change(&authorship) };
            users.pin(&mut change, &name, &realm);
            let old = self.get(path_name).await?;
            if let Some(reason) = precondition.failure_by_tag(old.as_ref().map(|row| self.tag(row)))
            {
                return Err(Status::aborted(format!("the user {path_name:?} {reason}")));
            }
            let named = Row { name: name.clone(), realm: realm.clone(), ..Row::default() };
            let new = wanted.as_ref().map(|it| self.row_of(it, old.clone().unwrap_or(named)));
            new.iter().try_for_each(|new| self.admit(old.as_ref(), new))?;
            let made = match (&old, &new) {
                (_, Some(row)) => {
                    users.replace_users(vec![row.clone()], &mut change).await.map(drop)
                }
                (None, None) => Err(UsersError::Unknown(path_name.to_owned())),
                (Some(_), None) if dry_run => Ok(()),
                (Some(_), None) => {
                    users.edit_users(Edit::Remove(format!("{name}@{realm}")), &mut change).await
                }
            };
            match made {
                Ok(()) if self.tenant.is_some() => {
                    return Ok((old, new, change.findings().messages_for_tenant()));
                }
                Ok(()) => return Ok((old, new, change.findings().messages())),
                Err(UsersError::Shared(ItemError::Refused(Rejection::Conflict))) => {}
                Err(error) => return self.shown(Err(error)).await,
            }
        }
        Err(Status::unavailable("other changes keep coming first"))
    }

    /// Refuses the numbers that the portal may not give a user.
    fn admit(&self, old: Option<&Row>, new: &Row) -> Result<(), Status> {
        if let Some(tenant) = &self.tenant {
            return admit_for(&tenant.renewed()?, old, new);
        }
        let running = self.context.running.load();
        let Some(registrar) = &running.core.registrar else { return Ok(()) };
        let known = old.map(names_of).unwrap_or_default();
        let mut addresses = names_of(new);
        addresses.retain(|name| !known.contains(name));
        let is_kept = old.is_some_and(|old| old.caller_id == new.caller_id);
        let names = NewNames {
            tenant: self.source.tenants.then_some(new.realm.as_str()),
            addresses,
            caller_id: new.caller_id.as_deref().filter(|_| !is_kept),
        };
        let checked =
            running.config.portal.check_user(&names, &registrar.users, &running.core.routing);
        checked.map_err(|refusal| match refusal {
            UserRefusal::BeyondBounds(_) | UserRefusal::OfOperator(_) => {
                Status::permission_denied(refusal.to_string())
            }
            UserRefusal::OfTenant(_) => Status::invalid_argument(refusal.to_string()),
        })
    }

    /// A password gets the algorithms that the other users have. A further one would change the
    /// challenges of all.
    fn row_of(&self, wanted: &WantedUser, mut row: Row) -> Row {
        if let Some(password) = &wanted.password {
            let ha1 = |algorithm: Algorithm| {
                let is_offered = self.algorithms.is_empty() || self.algorithms.contains(&algorithm);
                is_offered.then(|| algorithm.ha1(&row.name, &row.realm, password.expose()))
            };
            (row.md5, row.sha256) = (ha1(Algorithm::Md5), ha1(Algorithm::Sha256));
        } else if wanted.md5.is_some() || wanted.sha256.is_some() {
            let lower = |hex: &Option<String>| hex.as_deref().map(str::to_ascii_lowercase);
            (row.md5, row.sha256) = (lower(&wanted.md5), lower(&wanted.sha256));
        }
        let (addresses, aliases) = (wanted.addresses.clone(), wanted.aliases.clone());
        let caller_id = wanted.caller_id.clone();
        Row { addresses, aliases, caller_id, appearances: wanted.appearances, ..row }
    }
}

/// The names at which a user is reached. With addresses, its own name serves only for its password.
fn names_of(row: &Row) -> Vec<&str> {
    let name = row.addresses.is_empty().then_some(&row.name);
    name.into_iter().chain(&row.addresses).chain(&row.aliases).map(String::as_str).collect()
}

fn admit_for(tenant: &Tenant, old: Option<&Row>, new: &Row) -> Result<(), Status> {
    let had = old.map_or([false; 2], |old| [old.md5.is_some(), old.sha256.is_some()]);
    let has = [(Algorithm::Md5, &new.md5), (Algorithm::Sha256, &new.sha256)];
    for ((algorithm, ha1), had) in has.into_iter().zip(had) {
        if ha1.is_some() && !had && !tenant.may_use(algorithm) {
            return Err(Status::invalid_argument(
                "the registrar does not offer the algorithm of an HA1",
            ));
        }
    }
    tenant.check_room([new.name.as_str()].into_iter())?;
    tenant.number_rule().check_user(
        &new.name,
        Some(&new.addresses),
        &new.aliases,
        new.caller_id.as_deref(),
    )
}
