//! The form of a failover group of trunks.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use tonic::Status;

use super::choices::Choices;
use super::entry::{self, EntryChange};
use super::field::{Field, Kind, NAME, Values};
use super::keys::{Keys, MORE, keys_of};
use super::notation::Notation;
use super::{Original, Refusal, Subject};
use crate::ask::{Ask, rpc};
use crate::pages::versions;
use crate::show::table::Note;
use crate::show::tone::Tone;

const SECTION: &str = "group";
const ROUTES: &str = "routes";

pub(crate) struct Group;

impl Subject for Group {
    const NOUN: &'static str = "failover group";
    const PATH: &'static str = "/edit/group";
    const LIST: &'static str = "/routes";
    const FIELDS: &'static [Field] = &[
        Field::text(NAME, "Name", "Routes and numbers use it as their target.").begins("General"),
        Field::text(
            "trunks",
            "Trunks",
            "A call goes to the next trunk if one is down, full or fails.",
        )
        .of(Kind::Sequence(Choices::Trunks))
        .written_as(Notation::Words),
        Field::text(ROUTES, "Use in routes", "These routes get the group as their new target.")
            .several(Choices::Routes)
            .without_key(),
        Field::text("order", "Order", "Default: as listed, or by weight if there are weights.")
            .select(Choices::Words(&["round-robin", "least-calls", "caller", "quality", "price"]))
            .begins("Load balancing"),
        Field::text("weights", "Weights", "One for each trunk: `3, 1`")
            .written_as(Notation::Counts),
        Field::text("max-calls", "Concurrent calls", "Of the whole group. Default: no limit.")
            .written_as(Notation::Count),
        Field::text(
            MORE,
            "Other settings",
            "Settings of `[[group]]` as JSON: `{\"max-trunks\": 2}`",
        )
        .of(Kind::Json)
        .begins("Advanced"),
    ];

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        entry::read_provisionable(ask, SECTION, Self::FIELDS, name).await
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        versions::all(ask).await.map(|_| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let routes = typed.list(ROUTES);
        if stored.is_some_and(|stored| stored.is_provisioned) && !routes.is_empty() {
            let why =
                "this group is provisioned: choose it as the target in the form of each route";
            return Err(Refusal::Field(ROUTES, why.to_owned()));
        }
        let keys = keys_of(Self::FIELDS, typed, &Original::keys_of(stored))?;
        let mut change = EntryChange::new(SECTION, typed, stored, Some(keys));
        change.request.routes = routes;
        change.save(ask).await
    }

    async fn remove(ask: &Ask, typed: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        let mut change = EntryChange::new(SECTION, typed, Some(stored), None);
        let remark = "Routes that use the group get its first trunk as their target.";
        change.remarks.push(Note::new(Tone::Info, remark));
        change.save(ask).await
    }
}

/// The groups of the operator's document, then the provisioned ones; none if the node does not answer.
pub(crate) async fn all(ask: &Ask) -> Vec<(String, Keys)> {
    let mut groups = entry::all(ask, SECTION).await;
    let request = pb::ListProvisionedRequest { kind: SECTION.to_owned(), name: String::new() };
    let reply = ask.read(rpc!(ProvisioningClient.list_provisioned(request))).await;
    let provisioned = reply.unwrap_or_default().entries.into_iter();
    groups.extend(provisioned.filter_map(|own| Some((own.name, entry::parse(&own.json).ok()?))));
    groups
}
