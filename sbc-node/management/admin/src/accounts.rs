//! `Accounts`: the accounts of the console that the cluster keeps.

use std::sync::Arc;

use data_encoding::HEXLOWER;
use sbc_console::accounts::{self, Account};
use sbc_console::{Rights, UnknownRole};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::accounts_server::Accounts;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use sbc_store::items::{ClusterItems, ItemError};
use sbc_store::table::text_row;
use sha2::{Digest as _, Sha256};
use tonic::Status;

use crate::access;
use crate::blocking::off_thread;
use crate::service::service;

text_row! {
    /// An account, as its line in a file of accounts.
    Line, ACCOUNTS
}

service! {
    Accounts {
        fn list(pb::ListAccountsRequest) -> pb::ListAccountsReply =
            administer(done, Full) => Denied;
        fn put(pb::PutAccountRequest) -> pb::PutAccountReply = administer(done, Full) => Denied;
        fn remove(pb::RemoveAccountRequest) -> pb::RemoveAccountReply =
            administer(done, Full) => Denied;
    }
}

/// The cluster's accounts as this node has applied them.
pub fn of_cluster(context: &Context) -> Vec<Account> {
    let all = items(context).map(ClusterItems::rows).unwrap_or_default();
    all.iter().filter_map(|(_, Line(line))| Account::parse(line).ok()).collect()
}

fn items(context: &Context) -> Result<&ClusterItems, Status> {
    let alone = "this node has no [cluster] section, so it has accounts only in the file of `sbc-node account`";
    let cluster =
        context.cluster.as_deref().ok_or_else(|| MissingSection::Cluster.refusal(alone))?;
    Ok(&cluster.items)
}

/// A name may be longer than that of an item.
fn key_of(name: &str) -> String {
    HEXLOWER.encode(&Sha256::digest(name))
}

fn unwritten(error: ItemError) -> Status {
    match error {
        ItemError::NotYet | ItemError::Refused(_) => Status::failed_precondition(error.to_string()),
        ItemError::Full(max) => {
            Status::resource_exhausted(format!("the cluster has {max} accounts"))
        }
        ItemError::Unanswered(_) => Status::unavailable(error.to_string()),
    }
}

async fn list(
    context: Arc<Context>,
    _: pb::ListAccountsRequest,
) -> Result<pb::ListAccountsReply, Status> {
    items(&context)?;
    let shown = |it: Account| pb::ConsoleAccount { role: it.rights.to_string(), name: it.name };
    let mut accounts: Vec<_> = of_cluster(&context).into_iter().map(shown).collect();
    accounts.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(pb::ListAccountsReply { accounts })
}

async fn put(
    context: Arc<Context>,
    request: pb::PutAccountRequest,
) -> Result<pb::PutAccountReply, Status> {
    let pb::PutAccountRequest { name, role, password } = request;
    let items = items(&context)?;
    let rights: Rights =
        role.parse().map_err(|e: UnknownRole| Status::invalid_argument(e.to_string()))?;
    if let Some(tenant) = &rights.tenant
        && !access::is_tenant(&context, tenant)
        && !access::is_tenant_of_fleet(&context, tenant)
    {
        return Err(Status::invalid_argument(format!("\"{tenant}\" is not a tenant")));
    }
    let key = key_of(&name);
    let replaced = items.row::<Line>(&key).is_some();
    let line = off_thread(move || {
        accounts::line(&name, &rights, &password)
            .map_err(|e| Status::invalid_argument(e.to_string()))
    });
    items.without_retries().put_row(&key, &Line(line.await?), None).await.map_err(unwritten)?;
    Ok(pb::PutAccountReply { replaced })
}

async fn remove(
    context: Arc<Context>,
    request: pb::RemoveAccountRequest,
) -> Result<pb::RemoveAccountReply, Status> {
    let items = items(&context)?;
    let key = key_of(&request.name);
    if items.row::<Line>(&key).is_none() {
        return Err(Status::not_found(format!("the cluster has no account {:?}", request.name)));
    }
    items.without_retries().delete_row::<Line>(&key).await.map_err(unwritten)?;
    Ok(pb::RemoveAccountReply {})
}
