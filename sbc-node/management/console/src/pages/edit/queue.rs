//! The forms of a queue and of a ring group.

use tonic::Status;

use super::choices::Choices;
use super::entry::{self, EntryChange};
use super::field::{Field, Kind, NAME, Values};
use super::keys::{MORE, keys_of};
use super::notation::Notation::{Count, Hours, List, Parties, Span, Tiers};
use super::{Original, Refusal, Subject};
use crate::ask::Ask;

const SOUND: Kind = Kind::Select(Choices::Sounds);

const NAME_FIELD: Field = Field::text(
    NAME,
    "Name",
    "The extension number. A route must match it. With several tenants: `600@b.example`",
);
const ALIASES_FIELD: Field =
    Field::text("aliases", "DIDs and aliases", "Other numbers that reach it: `+493055500`")
        .written_as(Parties);
const CALLER_ID_FIELD: Field =
    Field::text("caller-id", "Caller ID", "Presented in calls to external numbers.");

const QUEUE_FIELDS: &[Field] = &[
    NAME_FIELD.begins("General"),
    ALIASES_FIELD,
    CALLER_ID_FIELD,
    Field::text("label", "Label", "Agents see it before the name of the caller: `Sales`"),
    Field::text("agents", "Agents", "Users and external numbers: `10, 11, +4915112345`")
        .written_as(Parties)
        .begins("Agents"),
    Field::text("order", "Order", "Which free agent is called first. Default: `longest-idle`")
        .select(Choices::Words(&["longest-idle", "listed"])),
    Field::text("tiers", "Overflow agents", "A line for each tier, with its delay: `30s: 13, 14`")
        .of(Kind::Lines)
        .written_as(Tiers),
    Field::text("ring-time", "Ring time", "For each agent. Default: `20s`").written_as(Span),
    Field::text(
        "wrap-up",
        "Wrap-up time",
        "An agent receives no new call for this long after a call.",
    )
    .written_as(Span),
    Field::text(
        "max-misses",
        "Missed calls",
        "An agent is paused after this many missed calls in a row; 0 never pauses. Default: 1.",
    )
    .written_as(Count),
    Field::text(
        "accept-sound",
        "Prompt for external agents",
        "Asks for a DTMF digit, so that voicemail cannot answer.",
    )
    .of(SOUND),
    Field::text("accept-key", "DTMF digit to accept", "Default: `1`"),
    Field::text("music", "Music on hold", "Required. Upload an audio file under Queues first.")
        .of(SOUND)
        .begins("Announcements"),
    Field::text("greeting", "Greeting", "Played in full before the caller waits for an agent.").of(SOUND),
    Field::text(
        "positions",
        "Positions",
        "The prompts for queue position 1, 2 and so on. The last prompt is used for all later positions.",
    )
    .written_as(List),
    Field::text("position-every", "Announce every", "Default: `60s`").written_as(Span),
    Field::text("goodbye", "Exit announcement", "Played before a caller is disconnected.")
        .of(SOUND),
    Field::text(
        "open",
        "Opening hours",
        "One line each: `mon-fri 08:00-18:00`. Default: always open.",
    )
    .of(Kind::Lines)
    .written_as(Hours)
    .begins("Schedule"),
    Field::text(
        "holidays",
        "Holidays",
        "`2027-03-29`, each year `12-25`, or several days as `12-24..01-01`",
    )
    .of(Kind::Lines)
    .written_as(List),
    Field::text("time-zone", "Time zone", "`Europe/Lisbon`. Default: the time zone of the routes."),
    Field::text("size", "Maximum callers", "Default: 100.")
        .written_as(Count)
        .begins("Limits and overflow"),
    Field::text("max-wait", "Longest wait", "`10m`, or `off`. Default: `1h`").written_as(Span),
    Field::text("fallback", "Fallback", "Overflow destination for callers who cannot wait in the queue."),
    Field::text(
        "without-agents",
        "Without agents",
        "Callers `wait`, or go to the `fallback`. Default: `wait`",
    )
    .select(Choices::Words(&["wait", "fallback"])),
    Field::text("leave.key", "Digit to leave", "Such as `0`. Default: none.")
        .enabling_table()
        .begins("Leaving and callback"),
    Field::text("leave.to", "Destination after leaving", "Default: the fallback."),
    Field::text("callback.key", "Digit for a callback", "Such as `1`. Default: none.")
        .enabling_table(),
    Field::text(
        "callback.accepted",
        "Callback accepted",
        "Confirms the callback; required with the digit.",
    )
    .of(SOUND),
    Field::text(
        "callback.refused",
        "Callback refused",
        "Played if the caller's number is withheld or barred.",
    )
    .of(SOUND),
    Field::text(
        "service-level",
        "Service level",
        "Reports count calls answered within this time as meeting the target. Default: `20s`",
    )
    .written_as(Span)
    .begins("Advanced"),
    Field::text(MORE, "Other settings", "Settings of `[[queue]]` as JSON: `{\"priority\": 5}`")
        .of(Kind::Json),
];

const GROUP_FIELDS: &[Field] = &[
    NAME_FIELD,
    Field::text("members", "Members", "Users and external numbers: `10, 11, +4915112345`")
        .written_as(Parties),
    ALIASES_FIELD,
    CALLER_ID_FIELD,
    Field::text("order", "Order", "All at once, or one by one. Default: `all`")
        .select(Choices::Words(&["all", "listed", "longest-idle"])),
    Field::text("ring-time", "Ring time", "For each member. Default: `20s`").written_as(Span),
    Field::text("fallback", "Fallback", "Receives the call if no member answers."),
    Field::text(MORE, "Other settings", "Settings of `[[ring-group]]` as JSON.").of(Kind::Json),
];

pub(crate) struct Entry<const IS_QUEUE: bool>;
pub(crate) type Queue = Entry<true>;
pub(crate) type RingGroup = Entry<false>;

impl<const IS_QUEUE: bool> Entry<IS_QUEUE> {
    const SECTION: &'static str = if IS_QUEUE { "queue" } else { "ring-group" };
}

impl<const IS_QUEUE: bool> Subject for Entry<IS_QUEUE> {
    const NOUN: &'static str = if IS_QUEUE { "queue" } else { "ring group" };
    const PATH: &'static str = if IS_QUEUE { "/edit/queue" } else { "/edit/ring-group" };
    const LIST: &'static str = "/queues/setup";
    const FIELDS: &'static [Field] = if IS_QUEUE { QUEUE_FIELDS } else { GROUP_FIELDS };

    async fn read(ask: &Ask, name: &str) -> Result<Original, Status> {
        entry::read(ask, Self::SECTION, Self::FIELDS, name).await
    }

    async fn defaults(ask: &Ask) -> Result<Values, Status> {
        entry::list(ask, &[Self::SECTION]).await.map(|_| Values::default())
    }

    async fn save(
        ask: &Ask,
        typed: &Values,
        stored: Option<&Original>,
    ) -> Result<Vec<String>, Refusal> {
        let keys = keys_of(Self::FIELDS, typed, &Original::keys_of(stored))?;
        EntryChange::new(Self::SECTION, typed, stored, Some(keys)).save(ask).await
    }

    async fn remove(ask: &Ask, typed: &Values, stored: &Original) -> Result<Vec<String>, Refusal> {
        EntryChange::new(Self::SECTION, typed, Some(stored), None).save(ask).await
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::keys::values_of;
    use super::*;

    #[test]
    fn a_form_that_is_saved_as_it_was_opened_changes_no_key() {
        let keys = json!({
            "agents": ["10", "+49 151 1"], "music": "m", "size": 5, "max-wait": "off", "aliases": [],
            "open": [{ "days": ["mon", "fri"], "hours": "08:00-18:00" }], "holidays": ["12-25"],
            "tiers": [{ "agents": ["11"], "after": "30s" }], "priorities": [{ "priority": 3 }],
            "callback": { "key": "#", "accepted": "a", "attempts": 2 }, "fallback": "${MOBILE}",
        });
        let stored = keys.as_object().unwrap();
        let values = values_of(QUEUE_FIELDS, "600", stored);
        assert_eq!((values.get("callback.key"), values.get("tiers")), ("#", "30s: 11"));
        assert_eq!(keys_of(QUEUE_FIELDS, &values, stored).ok().as_ref(), Some(stored));
    }

    #[test]
    fn an_empty_key_turns_callbacks_off() {
        let keys =
            json!({ "music": "m", "callback": { "key": "1", "accepted": "a", "attempts": 2 } });
        let stored = keys.as_object().unwrap();
        let mut values = values_of(QUEUE_FIELDS, "600", stored);
        values.set("callback.key", "");
        let saved = keys_of(QUEUE_FIELDS, &values, stored).ok().map(Value::Object);
        assert_eq!(saved, Some(json!({ "music": "m" })));
    }
}
