//! One request of a person who is signed in, and the frame around the page that answers it.

use std::sync::Arc;

use askama::Template;
use axum::Extension;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use sbc_files::time::unix_ms;
use serde::{Deserialize, Serialize};

use self::Audience::{Everybody, Operators};
use crate::ask::{Ask, Gap};
use crate::role::Role;
use crate::secret::SessionKey;
use crate::show::inline::{Button, Inline, prose, text};
use crate::show::table::{Choice, Choices, Note};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

/// The people who may use an address: those with at least this role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Only those who are bound to no tenant.
    Operators(Role),
    /// Tenants' logins too. The nodes confine what they see and change.
    Everybody(Role),
}

impl Audience {
    pub(crate) fn role(self) -> Role {
        let (Operators(role) | Everybody(role)) = self;
        role
    }
}

/// An entry of the menu: address, name and audience.
type View = (&'static str, &'static str, Audience);

/// The groups of the menu, each with its heading.
const MENU: &[(&str, &[View])] = &[
    (
        "Monitoring",
        &[
            ("/", "Overview", Operators(Role::View)),
            ("/curves", "Charts", Operators(Role::View)),
            ("/quality", "Quality", Operators(Role::View)),
            ("/alarms", "Alarms", Operators(Role::View)),
        ],
    ),
    (
        "Calls",
        &[
            ("/search", "Search", Everybody(Role::View)),
            ("/calls", "Live calls", Everybody(Role::View)),
            ("/queues", "Queues", Everybody(Role::View)),
        ],
    ),
    (
        "Routing",
        &[
            ("/trunks", "Trunks", Operators(Role::View)),
            ("/routes", "Routes", Operators(Role::View)),
            ("/numbers", "Numbers", Everybody(Role::View)),
        ],
    ),
    (
        "Phones",
        &[
            ("/users", "Users", Everybody(Role::View)),
            ("/registrations", "Registrations", Everybody(Role::View)),
        ],
    ),
    (
        "Security",
        &[
            ("/bans", "Bans", Operators(Role::View)),
            ("/blocked-callers", "Blocked callers", Operators(Role::View)),
        ],
    ),
    (
        "System",
        &[
            ("/nodes", "Nodes", Operators(Role::View)),
            ("/configuration", "Configuration", Operators(Role::View)),
            ("/versions", "Versions", Operators(Role::View)),
            ("/accounts", "Accounts", Operators(Role::Administer)),
        ],
    ),
];

/// The entries of one group of the menu that a person may use.
pub(crate) struct MenuGroup {
    pub(crate) heading: &'static str,
    /// Addresses and names.
    pub(crate) views: Vec<(&'static str, &'static str)>,
}

/// The views that show all cells of a fleet together.
pub(crate) const MERGED_VIEWS: [&str; 4] = ["/", "/search", "/calls", "/alarms"];

/// The addresses at which the pages begin that change something which all cells should have alike.
const SHARED_PAGES: [&str; 15] = [
    "/routes",
    "/trunks",
    "/numbers",
    "/blocked-callers",
    "/versions",
    "/queues/setup",
    "/edit/trunk",
    "/edit/group",
    "/edit/route",
    "/edit/barring",
    "/edit/document",
    "/edit/number",
    "/edit/blocked-caller",
    "/edit/queue",
    "/edit/ring-group",
];
const ONE_CELL: &str = "A change here applies only to this site cluster (cell). Use `sbcctl --fleet` to change all cells.";

/// The fleet around a page. It is empty without a fleet, and for a tenant's login.
#[derive(Default)]
pub(crate) struct FleetView {
    /// All cells and fronts.
    pub(crate) names: Vec<String>,
    /// The one that the page is about.
    pub(crate) current: Option<String>,
    /// Those that answer, if the page merges them.
    pub(crate) merged: Option<Vec<Ask>>,
    pub(crate) gaps: Vec<Gap>,
}

/// The extractor by which a handler gets the context.
pub(crate) type SharedContext = Extension<Arc<RequestContext>>;

pub(crate) struct RequestContext {
    /// The cluster that the page is about; the console's own if it merges cells.
    pub(crate) ask: Ask,
    pub(crate) fleet: FleetView,
    /// The CSRF token, which every change has to carry.
    pub(crate) token: String,
    pub(crate) session_key: SessionKey,
    /// Path and query of the page.
    pub(crate) address: String,
    /// The outcome of the change that led to this page.
    pub(crate) outcome: Option<ChangeNotice>,
}

/// The result of a change. The next page shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ChangeNotice {
    pub(crate) is_done: bool,
    pub(crate) text: String,
}

/// Answers a change by leading back to a page, so that a reload does not repeat it.
pub(crate) fn back_to(page: &str, result: Result<String, String>) -> Response {
    let is_done = result.is_ok();
    let (Ok(text) | Err(text)) = result;
    (Extension(ChangeNotice { is_done, text }), Redirect::to(address::local(page))).into_response()
}

impl RequestContext {
    /// The clusters that a merged view shows: all that answer, or only one.
    pub(crate) fn asks(&self) -> &[Ask] {
        self.fleet.merged.as_deref().unwrap_or(std::slice::from_ref(&self.ask))
    }

    /// Whether the page lacks nothing of any cell.
    pub(crate) fn is_complete(&self) -> bool {
        self.fleet.gaps.is_empty() && self.asks().iter().all(|ask| ask.gaps().is_empty())
    }

    pub(crate) fn may(&self, role: Role) -> bool {
        self.ask.person.rights.role >= role
    }

    pub(crate) fn is_in(&self, audience: Audience) -> bool {
        match audience {
            Operators(role) => self.may(role) && self.ask.tenant().is_none(),
            Everybody(role) => self.may(role),
        }
    }

    /// A button for a change by an operator; nothing for a person who may only look.
    pub(crate) fn button(
        &self,
        path: &'static str,
        label: &'static str,
        fields: &[(&'static str, &str)],
        question: &str,
    ) -> Inline {
        if !self.may(Role::Operate) {
            return Inline::default();
        }
        // The button of a merged page sends its form into a cell.
        let back = match self.fleet.merged {
            Some(_) => address::to_cell("", &self.address),
            None => self.address.clone(),
        };
        let own = [("token", self.token.as_str()), ("back", back.as_str())];
        let fields = own.iter().chain(fields).map(|(name, value)| (*name, (*value).to_owned()));
        let (path, question) = (path.to_owned(), question.to_owned());
        Button { path, label, fields: fields.collect(), question }.into()
    }

    /// Builds the frame of a page. Call it after the last request, because it lists the gaps in the
    /// replies. `view` is the address of the entry in the menu.
    pub(crate) fn frame(&self, view: &'static str, title: impl Into<String>) -> Frame {
        let outcome = self.outcome.as_ref().map(|outcome| {
            let tone = if outcome.is_done { Tone::Good } else { Tone::Bad };
            Note::new(tone, outcome.text.as_str())
        });
        Frame {
            menu: self.menu(),
            view,
            title: title.into(),
            account: self.ask.person.account.clone(),
            role: self.ask.person.rights.role,
            tenant: self.ask.tenant().map(str::to_owned),
            node: self.ask.here().to_owned(),
            token: self.token.clone(),
            address: self.address.clone(),
            outcome,
            cells: self.cells(view),
            gaps: self.gaps(),
            now: Time::short(unix_ms()).into(),
            is_live: true,
        }
    }

    fn menu(&self) -> Vec<MenuGroup> {
        let groups = MENU.iter().map(|(heading, views)| {
            let permitted = views.iter().filter(|(.., audience)| self.is_in(*audience));
            let views = permitted.map(|(address, name, _)| (*address, *name)).collect();
            MenuGroup { heading, views }
        });
        groups.filter(|group| !group.views.is_empty()).collect()
    }

    /// The links to the same view of each cell.
    fn cells(&self, view: &str) -> Option<Choices> {
        let FleetView { names, current, merged, .. } = &self.fleet;
        let choice = |label: &str, name: &str, is_current| Choice {
            label: label.to_owned(),
            address: address::to_cell(name, view),
            is_current,
        };
        let has_all = view.is_empty() || MERGED_VIEWS.contains(&view);
        let all = has_all.then(|| choice("All cells", "", merged.is_some()));
        let each = names.iter().map(|name| choice(name, name, current.as_ref() == Some(name)));
        (!names.is_empty())
            .then(|| Choices { name: "Cell", choices: all.into_iter().chain(each).collect() })
    }

    fn gaps(&self) -> Vec<Inline> {
        let mut gaps: Vec<Inline> = self.fleet.gaps.iter().cloned().map(describe).collect();
        for ask in self.asks() {
            let cell = ask.cell().map(|cell| format!("{cell}: ")).unwrap_or_default();
            gaps.extend(ask.gaps().into_iter().map(|gap| text(&*cell) + describe(gap)));
        }
        let is_shared = SHARED_PAGES.iter().any(|page| self.address.starts_with(page));
        if is_shared && self.fleet.names.len() > 1 && self.may(Role::Administer) {
            gaps.push(prose(ONE_CELL));
        }
        gaps
    }

    /// A page that says only why there is nothing else to show.
    pub(crate) fn problem(&self, status: StatusCode, title: &str, note: Note) -> Response {
        respond(status, &ProblemPage { frame: self.frame("", title).still(), note })
    }
}

/// The data that `base.html` shows around every page.
pub(crate) struct Frame {
    pub(crate) menu: Vec<MenuGroup>,
    pub(crate) view: &'static str,
    pub(crate) title: String,
    pub(crate) account: String,
    pub(crate) role: Role,
    pub(crate) tenant: Option<String>,
    pub(crate) node: String,
    pub(crate) token: String,
    pub(crate) address: String,
    pub(crate) outcome: Option<Note>,
    pub(crate) cells: Option<Choices>,
    pub(crate) gaps: Vec<Inline>,
    pub(crate) now: Inline,
    /// Whether the script keeps the page up to date.
    pub(crate) is_live: bool,
}

impl Frame {
    pub(crate) fn still(self) -> Frame {
        Frame { is_live: false, ..self }
    }
}

#[derive(Template)]
#[template(path = "problem.html")]
struct ProblemPage {
    frame: Frame,
    note: Note,
}

/// Formats a reason to follow its subject: a predicate such as `is down` as a relative clause, a
/// whole sentence after a colon.
fn why(reason: &str) -> String {
    let verbs = ["is ", "has ", "does ", "did ", "cannot ", "keeps "];
    match verbs.iter().any(|verb| reason.starts_with(verb)) {
        true => format!(", which {reason}"),
        false => format!(": {reason}"),
    }
}

fn describe(gap: Gap) -> Inline {
    match gap {
        Gap::Cell { name, reason } => {
            text(format!("This page lacks data from cell {name}{}.", why(&reason)))
        }
        Gap::FleetFile { reason } => {
            text(format!("Cells may be missing, because the fleet's file has an error: {reason}"))
        }
        Gap::Node { name, reason } => {
            text(format!("This page lacks data from node {name}{}.", why(&reason)))
        }
        Gap::NoHistory { reason } => {
            text(format!("This page lacks data from the history{}.", why(&reason)))
        }
        Gap::History(problem) => text(words::sentence(&problem)),
        Gap::Behind { ms } => text(format!("The history is {} behind the calls.", words::span(ms))),
        Gap::CoveredFrom { ms } => {
            text("The query timed out. This page reaches back only to ") + Time::full(ms) + "."
        }
    }
}
