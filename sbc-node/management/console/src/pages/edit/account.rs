//! The form of an account that the cluster keeps, with its binding to a tenant.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::accounts_client::AccountsClient;
use tonic::Status;

use super::choices::Choices;
use super::field::{Field, Kind, NAME, Values};
use super::{Original, Refusal, SAVE_WITHIN, Subject};
use crate::ask::{Ask, rpc};
use crate::role::{Rights, Role};

pub(crate) struct Account;

impl Subject for Account {
    const NOUN: &'static str = "account";
    const PATH: &'static str = "/edit/account";
    const LIST: &'static str = "/accounts";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Name", ""),
        Field::text(
            "password",
            "Password",
            "Required for every change. Saving signs the account out everywhere.",
        )
        .of(Kind::Password),
        Field::text(
            "role",
            "Role",
            "`operate` can change calls, and `administer` also the configuration.",
        )
        .select(Choices::Words(&["view", "operate", "administer"])),
        Field::text(
            "tenant",
            "Tenant",
            "Restricts the account to this domain. Leave empty for access to all tenants.",
        ),
        Field::text("recordings", "May hear recordings", "").of(Kind::Checkbox),
    ];

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let found = all(ask).await?.into_iter().find(|(own, _)| own == name);
        let missing = || Status::not_found(format!("the cluster has no account {name}"));
        let (name, rights) = found.ok_or_else(missing)?;
        let mut values = Values::default();
        values.set(NAME, name);
        values.set("role", rights.role.as_str());
        values.set("tenant", rights.tenant.unwrap_or_default());
        values.set("recordings", if rights.recordings { "yes" } else { "" });
        Ok(Original { values, ..Original::default() })
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        all(ask).await.map(|_| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let name = typed.get(NAME).to_owned();
        let role = typed.get("role").parse::<Role>();
        let rights = Rights {
            role: role.map_err(|unknown| Refusal::Field("role", unknown.to_string()))?,
            recordings: !typed.get("recordings").is_empty(),
            tenant: Some(typed.get("tenant").to_owned()).filter(|tenant| !tenant.is_empty()),
        };
        if stored.is_none() && all(ask).await?.iter().any(|(own, _)| *own == name) {
            return Err(Refusal::Field(NAME, "this account exists already".to_owned()));
        }
        let password = typed.exact("password").to_owned();
        let request = pb::PutAccountRequest { name, role: rights.to_string(), password };
        ask.patiently(rpc!(AccountsClient.put(request)), SAVE_WITHIN).await?;
        Ok(Vec::new())
    }

    async fn remove(ask: &Ask, _: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        let request = pb::RemoveAccountRequest { name: stored.values.get(NAME).to_owned() };
        ask.patiently(rpc!(AccountsClient.remove(request)), SAVE_WITHIN).await?;
        Ok(Vec::new())
    }
}

/// The names and rights of the cluster's accounts.
pub(crate) async fn all(ask: &Ask) -> Result<Vec<(String, Rights)>, Status> {
    let reply = ask.read(rpc!(AccountsClient.list(pb::ListAccountsRequest {}))).await?;
    let accounts = reply.accounts.into_iter();
    Ok(accounts.filter_map(|account| Some((account.name, account.role.parse().ok()?))).collect())
}
