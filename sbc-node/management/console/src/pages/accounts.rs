//! The accounts that the cluster keeps, with their roles and tenants.

use askama::Template;
use axum::http::StatusCode;
use axum::response::Response;

use super::edit::Subject as _;
use super::edit::account::{self, Account};
use super::refusal::explanation;
use crate::context::{Frame, SharedContext};
use crate::show::inline::{Inline, text};
use crate::show::table::{Note, Table};
use crate::show::{respond, words};

#[derive(Template)]
#[template(path = "accounts.html")]
struct Page {
    frame: Frame,
    /// The reason why there is no list.
    note: Option<Note>,
    summary: String,
    add: Inline,
    rows: Table,
}

pub(crate) async fn show(context: SharedContext) -> Response {
    let listed = account::all(&context.ask).await;
    let note = listed.as_ref().err().map(explanation);
    let accounts = listed.unwrap_or_default();
    let titles = ["Account", "Role", "Tenant", "Recordings"];
    let mut rows = Table::new(&titles, "The cluster has no account.").wide(2);
    for (name, rights) in &accounts {
        let cells = [
            text(name),
            text(rights.role.as_str()),
            text(rights.tenant.as_deref().unwrap_or("all")),
            text(if rights.recordings { "yes" } else { "no" }),
        ];
        rows.linked_row(context.form_of::<Account>(name), cells);
    }
    let page = Page {
        frame: context.frame(Account::LIST, "Accounts").still(),
        note,
        summary: words::several(accounts.len() as u64, Account::NOUN),
        add: context.link_to_add::<Account>(),
        rows,
    };
    respond(StatusCode::OK, &page)
}
