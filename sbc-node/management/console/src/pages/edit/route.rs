//! The forms of a route, and of a barring rule, which is a route that rejects its calls.

use tonic::Status;

use super::choices::{self, Choice, Choices};
use super::entry::{self, EntryChange};
use super::field::{Field, Kind, NAME, Values};
use super::keys::{Keys, MORE, keys_of};
use super::notation::Notation;
use super::route_order::RouteList;
use super::{Original, Refusal, Subject};
use crate::ask::Ask;
use crate::pages::versions;
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::words;

const SECTION: &str = "route";
/// Its value is the name of the route that comes next, or [`LAST`].
const POSITION: &str = "position";
/// No route can have this name.
const LAST: &str = "(last)";

const SOURCE_FIELD: Field = Field::text("source", "From trunks", "Default: calls from any trunk.")
    .several(Choices::Sources);
const CALLER_FIELD: Field =
    Field::text("from", "Caller prefixes", "Default: any caller.").written_as(Notation::Prefixes);
const HOURS_FIELD: Field = Field::text("hours", "Hours", "`08:00-18:00`. Default: all day.");
const DAYS_FIELD: Field = Field::text("days", "Days", "Default: every day.")
    .several(Choices::Words(&["mon", "tue", "wed", "thu", "fri", "sat", "sun"]));
const POSITION_FIELD: Field =
    Field::text(POSITION, "Position", "A call uses the first route that matches.")
        .select(Choices::Positions)
        .without_key();
const MORE_FIELD: Field = Field::text(
    MORE,
    "Other settings",
    "Settings of `[[route]]` as JSON: `{\"methods\": \"INVITE\"}`",
)
.of(Kind::Json)
.begins("Advanced");

const ROUTE_FIELDS: &[Field] = &[
    Field::text(NAME, "Name", "CDRs and logs show it.").begins("General"),
    POSITION_FIELD,
    SOURCE_FIELD.begins("Conditions"),
    Field::text(
        "ruri",
        "Called prefixes",
        "After number translation: `+4930, +4940`. Default: any.",
    )
    .written_as(Notation::Prefixes),
    Field::text(
        "ruri-regex",
        "Called pattern",
        "A regular expression instead of prefixes: `^1\\d\\d$`",
    ),
    Field::text(
        "for-users",
        "Local users only",
        "Matches users, queues, ring groups and their DIDs.",
    )
    .checkbox(),
    CALLER_FIELD,
    HOURS_FIELD,
    DAYS_FIELD,
    Field::text("target", "Target", "A trunk or a failover group.")
        .select(Choices::Targets)
        .begins("Destination"),
    Field::text(
        "numbers",
        "Look up in Numbers",
        "Instead of a target: the trunk that the DID is assigned to.",
    )
    .checkbox(),
    Field::text("strip", "Strip digits", "How many to remove from the front of the called number.")
        .written_as(Notation::Count),
    Field::text("prepend", "Prepend", "Put in front of the called number after stripping."),
    MORE_FIELD,
];

const BARRING_FIELDS: &[Field] = &[
    Field::text(NAME, "Name", "CDRs and logs show it: `bar-cuba`").begins("General"),
    Field::text(
        "ruri",
        "Barred prefixes",
        "`+53, +49900`. If the calling trunk does not normalise numbers, also list the other forms: `0053`",
    )
    .written_as(Notation::Prefixes),
    Field::text("reject", "Response", "")
        .select(Choices::Labelled(&[
            ("403", "403 Forbidden"),
            ("404", "404 Not Found"),
            ("486", "486 Busy Here"),
            ("603", "603 Decline"),
        ]))
        .written_as(Notation::Count),
    POSITION_FIELD,
    SOURCE_FIELD.begins("Conditions"),
    CALLER_FIELD,
    HOURS_FIELD,
    DAYS_FIELD,
    MORE_FIELD,
];

pub(crate) struct RouteForm<const IS_BARRING: bool>;
pub(crate) type Route = RouteForm<false>;
pub(crate) type Barring = RouteForm<true>;

impl<const IS_BARRING: bool> Subject for RouteForm<IS_BARRING> {
    const NOUN: &'static str = if IS_BARRING { "barring rule" } else { "route" };
    const PATH: &'static str = if IS_BARRING { "/edit/barring" } else { "/edit/route" };
    const LIST: &'static str = "/routes";
    const FIELDS: &'static [Field] = if IS_BARRING { BARRING_FIELDS } else { ROUTE_FIELDS };

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        entry::read(ask, SECTION, Self::FIELDS, name).await
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        versions::all(ask).await?;
        let mut values = Values::default();
        if IS_BARRING {
            values.set("reject", "403");
        }
        Ok(values)
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let keys = keys_of(Self::FIELDS, typed, &Original::keys_of(stored))?;
        if IS_BARRING && stored.is_none() && keys.keys().all(|key| key == "reject") {
            let why = "without prefixes or another condition, the rule would bar every call";
            return Err(Refusal::Field("ruri", why.to_owned()));
        }
        let name = typed.get(NAME);
        let (others, present) = other_routes(ask, name).await?;
        let index = match (typed.get(POSITION), present) {
            ("", Some(present)) => present,
            ("", None) => others.automatic_index(&keys),
            (LAST, _) => others.len(),
            (next, _) => others
                .index_of(next)
                .ok_or_else(|| Refusal::Field(POSITION, format!("there is no route {next}")))?,
        };
        let remarks = remarks(&others, index, &keys);
        let mut change = EntryChange::new(SECTION, typed, stored, Some(keys));
        change.request.before = Some(others.name_at(index).unwrap_or_default().to_owned());
        change.remarks = remarks;
        change.save(ask).await
    }

    async fn remove(ask: &Ask, typed: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        let (others, present) = other_routes(ask, typed.get(NAME)).await?;
        let (_, later) = others.overlapping(present.unwrap_or_default(), &stored.keys);
        let remark = match later.as_slice() {
            [] => "No later route matches its calls, so they will be rejected with 404.".to_owned(),
            later => format!("Its calls will go on to the later routes: {}.", listed(later)),
        };
        let mut change = EntryChange::new(SECTION, typed, Some(stored), None);
        change.remarks.push(Note::new(Tone::Warn, remark));
        change.save(ask).await
    }
}

/// All routes but one, and the index that this one has among them now.
async fn other_routes(ask: &Ask, name: &str) -> Result<(RouteList, Option<usize>), Status> {
    let mut routes = Vec::new();
    for route in entry::list(ask, &[SECTION]).await?.entries {
        routes.push((route.name, entry::parse(&route.json)?));
    }
    let present = routes.iter().position(|(own, _)| own == name);
    routes.retain(|(own, _)| own != name);
    let classes = choices::trunks(ask).await.into_iter().map(|trunk| (trunk.name, trunk.class));
    Ok((RouteList::new(routes, classes.collect()), present))
}

/// Says where a route goes and which routes it competes with. The replay knows only the last day's calls.
fn remarks(others: &RouteList, index: usize, keys: &Keys) -> Vec<Note> {
    let position = match others.name_at(index) {
        Some(next) => {
            format!("Position {} of {}, before route {next}.", index + 1, others.len() + 1)
        }
        None => format!("Position {}, after all other routes.", index + 1),
    };
    let (earlier, later) = others.overlapping(index, keys);
    let mut position = Note::new(Tone::Info, position);
    if !earlier.is_empty() {
        let advice = format!(
            "These earlier routes take precedence for the calls that they match: {}.",
            listed(&earlier)
        );
        position = position.advice(advice);
    }
    let mut remarks = vec![position];
    if !later.is_empty() {
        let taken =
            format!("Calls that match it will not reach the later routes: {}.", listed(&later));
        remarks.push(Note::new(Tone::Warn, taken));
    }
    let restrictions = ["source", "realm", "user", "tenant", "for-users", "reject"];
    if !restrictions.iter().any(|key| keys.contains_key(*key)) {
        let open = "No trunk is ticked, so callers from every trunk can use this route, carriers included.";
        remarks.push(Note::new(Tone::Warn, open));
    }
    remarks
}

fn listed(names: &[&str]) -> String {
    words::some_of(names.iter().map(|name| (*name).to_owned()), names.len())
}

/// The positions for the route `own`, which is empty for a new one.
pub(super) async fn positions(ask: &Ask, own: &str) -> Vec<Choice> {
    let routes = entry::names(ask, SECTION).await;
    let default = match routes.iter().position(|name| name == own) {
        Some(index) => format!("Unchanged: {} of {}", index + 1, routes.len()),
        None => "Automatic: where it takes effect".to_owned(),
    };
    let mut choices = vec![Choice::new("", default)];
    let others = routes.iter().filter(|name| *name != own);
    choices.extend(others.map(|name| Choice::new(name, format!("Before {name}"))));
    choices.push(Choice::new(LAST, "Last"));
    choices
}

/// The routes that have another target than `group`.
pub(super) async fn with_targets(ask: &Ask, group: &str) -> Vec<Choice> {
    let mut choices = Vec::new();
    for (name, keys) in entry::all(ask, SECTION).await {
        let target = entry::summary(&keys, "target");
        if !target.is_empty() && target != group {
            choices.push(Choice::new(&name, format!("{name} (now to {target})")));
        }
    }
    choices
}
