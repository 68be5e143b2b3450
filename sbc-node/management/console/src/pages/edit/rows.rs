//! The forms of a number and of a blocked caller.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use sbc_proto::words::Provisionable;
use tonic::Status;

use super::choices::Choices;
use super::field::{Field, NAME, Values};
use super::{Original, Refusal, Subject, provision};
use crate::ask::{Ask, rpc};

pub(crate) struct Number;
pub(crate) struct BlockedCaller;

fn one_row(number: &str) -> pb::ListRowsRequest {
    pb::ListRowsRequest { number: number.to_owned(), limit: 1, ..Default::default() }
}

fn edit(kind: Provisionable, values: &Values) -> pb::ProvisionEdit {
    pb::ProvisionEdit { kind: kind.into(), name: values.get(NAME).to_owned(), ..Default::default() }
}

async fn remove(ask: &Ask, kind: Provisionable, stored: &Original) -> Result<Vec<String>, Refusal> {
    let edit = pb::ProvisionEdit { remove: true, ..edit(kind, &stored.values) };
    provision(ask, edit, &stored.values, Some(stored)).await
}

/// Rows need a cluster. The list of blocked callers is the shorter one.
async fn check_setup(ask: &Ask) -> Result<(), Status> {
    // A tenant's numbers are not rows, but aliases of its users.
    if ask.tenant().is_some() {
        return Ok(());
    }
    ask.read(rpc!(ProvisioningClient.list_blocked_callers(one_row("")))).await.map(drop)
}

impl Subject for Number {
    const NOUN: &'static str = "number";
    const PATH: &'static str = "/edit/number";
    const LIST: &'static str = "/numbers";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Number", "`+49305551234`, or a DID range: `+4930555*`"),
        Field::text(
            "target",
            "Trunk or group",
            "Receives the calls to this DID from routes with `numbers = true`.",
        )
        .select(Choices::Targets),
        Field::text(
            "fallback",
            "Fallback",
            "A number that is called if the trunk fails; optional.",
        ),
    ];
    const TENANT_FIELDS: Option<&'static [Field]> = Some(&[
        Field::text(NAME, "Number", "One of your DIDs, or a number from one of your DID ranges."),
        Field::text("target", "User", "Receives the calls to this DID: `100`"),
    ]);

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let reply = ask.read(rpc!(ProvisioningClient.list_numbers(one_row(name)))).await?;
        let row = reply.numbers.first().ok_or_else(|| Status::not_found("no such number"))?;
        let mut values = Values::default();
        values.set(NAME, &row.number);
        values.set("target", &row.to);
        values.set("fallback", &row.fallback);
        Ok(Original { values, tag: Some(reply.tag), ..Original::default() })
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        check_setup(ask).await.map(|()| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let (to, fallback) = (typed.get("target").to_owned(), typed.get("fallback").to_owned());
        if to.is_empty() {
            let target = if ask.tenant().is_some() { "user" } else { "trunk or group" };
            return Err(Refusal::Field("target", format!("a number needs a {target}")));
        }
        let edit = pb::ProvisionEdit { to, fallback, ..edit(Provisionable::Number, typed) };
        provision(ask, edit, typed, stored).await
    }

    async fn remove(ask: &Ask, _: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        remove(ask, Provisionable::Number, stored).await
    }
}

impl Subject for BlockedCaller {
    const NOUN: &'static str = "blocked caller";
    const PATH: &'static str = "/edit/blocked-caller";
    const LIST: &'static str = "/blocked-callers";
    const FIELDS: &'static [Field] = &[
        Field::text(
            NAME,
            "Number",
            "One complete number, in any format. Calls from it are rejected with 403.",
        ),
        Field::text("note", "Note", "Such as the reason; optional."),
    ];

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        let reply = ask.read(rpc!(ProvisioningClient.list_blocked_callers(one_row(name)))).await?;
        let row = reply.callers.first().ok_or_else(|| Status::not_found("no such caller"))?;
        let mut values = Values::default();
        values.set(NAME, &row.number);
        values.set("note", &row.note);
        Ok(Original { values, tag: Some(reply.tag), ..Original::default() })
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        check_setup(ask).await.map(|()| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let note = typed.get("note").to_owned();
        let edit = pb::ProvisionEdit { note, ..edit(Provisionable::BlockedCaller, typed) };
        provision(ask, edit, typed, stored).await
    }

    async fn remove(ask: &Ask, _: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        remove(ask, Provisionable::BlockedCaller, stored).await
    }
}
