//! `sbcctl users import`: adds the users of a table to a node or a file, or only counts them.

use std::path::{Path, PathBuf};

use sbc_lists::users::{self, Row};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::users_client::UsersClient;
use sbc_routing::registrar::UserSettings;
use tonic::transport::Channel;
use tonic::{Code, Response};

use super::{How, NOT_IN_PLACE, Realms, refused, request, sheet};
use crate::Failure;
use crate::change::{dry_run_mark, planned, show_change};
use crate::run::{Done, show};

#[derive(clap::Args)]
pub(crate) struct Import {
    /// The table; `-` for standard input.
    table: PathBuf,
    /// Overwrite all columns of existing users. Use this to import an edited export.
    #[arg(long)]
    replace: bool,
    /// Only check, and say what would change.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    pub(super) how: How,
}

impl Import {
    pub(super) fn to_file(&self, file: &Path, json: bool) -> Done {
        let rows = self.rows(&Realms::of_file(file, &self.how)?)?;
        let write = match (self.dry_run, self.replace) {
            (true, _) => users::plan_import,
            (false, true) => users::put,
            (false, false) => users::import,
        };
        let added = write(file, &rows).map_err(|e| refused(&e))?;
        let others = rows.len() - added;
        let count = match self.replace {
            true => Count { added, replaced: Some(others), ..Count::default() },
            false => Count { added, there: others, ..Count::default() },
        };
        show(json, &count, |count| count.print(self.dry_run))
    }

    pub(super) async fn to_node(&self, client: &mut UsersClient<Channel>, json: bool) -> Done {
        let realms = Realms::of(client).await?;
        let mut count = Response::new(Count::default());
        // All batches are one change, so that one rollback takes the whole import back.
        let mut change = String::new();
        for users in batches(self.rows(&realms)?) {
            let continues = change.clone();
            let request = pb::ImportUsersRequest { users, replace: self.replace, continues };
            let reply = match self.dry_run {
                true => planned(client.plan_import(request).await),
                false => import_batch(client, request).await,
            };
            let written = count.get_ref().added + count.get_ref().replaced.unwrap_or(0);
            if reply.is_err() && written > 0 && !self.dry_run {
                eprintln!("sbcctl: {written} users were written before the import failed");
            }
            let (metadata, reply, _) = reply?.into_parts();
            count.get_mut().add(&reply);
            *count.metadata_mut() = metadata;
            // A batch that changes nothing has no id.
            if change.is_empty() {
                change = reply.change;
            }
        }
        show_change(json, &count, |count| count.print(self.dry_run))
    }

    /// Reads the users of the table. Fails if any row is invalid.
    fn rows(&self, realms: &Realms) -> Result<Vec<Row>, Failure> {
        let ha1 = |name: &str, realm: &str, password: &str| {
            self.how.ha1(&realms.offered, name, realm, password)
        };
        Ok(crate::sheet::load(&self.table, |text| sheet::rows(text, realms, &ha1))?.rows)
    }
}

/// The result of an import.
#[derive(Default, serde::Serialize)]
struct Count {
    added: usize,
    there: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<usize>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl Count {
    fn add(&mut self, reply: &pb::ImportUsersReply) {
        self.added += reply.added as usize;
        self.there += reply.existing as usize;
        self.warnings.extend_from_slice(&reply.warnings);
        if let Some(replaced) = reply.replaced {
            *self.replaced.get_or_insert(0) += replaced as usize;
        }
    }

    fn print(&self, dry_run: bool) {
        let mark = dry_run_mark(dry_run);
        let Count { added, there, replaced, warnings } = self;
        crate::output::warnings(warnings);
        match replaced {
            Some(replaced) => {
                println!("{added} added, {replaced} replaced, {there} unchanged{mark}")
            }
            None => println!("{added} added, {there} were there already{mark}"),
        }
    }
}

async fn import_batch(
    client: &mut UsersClient<Channel>,
    request: pb::ImportUsersRequest,
) -> Result<Response<pb::ImportUsersReply>, Failure> {
    let reply = match client.import(request.clone()).await {
        Err(status) if status.code() == Code::Unimplemented => {
            Response::new(add_each(client, request.users).await?)
        }
        reply => reply?,
    };
    if request.replace && reply.get_ref().replaced.is_none() {
        return Err(refused(&format!("{} added: {NOT_IN_PLACE}", reply.get_ref().added)));
    }
    Ok(reply)
}

/// A node of an earlier release takes one user at a time.
async fn add_each(
    client: &mut UsersClient<Channel>,
    users: Vec<pb::PutUserRequest>,
) -> Result<pb::ImportUsersReply, Failure> {
    let mut count = pb::ImportUsersReply::default();
    for user in users {
        match client.put(user).await {
            Ok(_) => count.added += 1,
            Err(status) if status.code() == Code::AlreadyExists => count.existing += 1,
            Err(status) => return Err(status.into()),
        }
    }
    Ok(count)
}

/// Splits users into requests that a node accepts.
fn batches(rows: Vec<Row>) -> Vec<Vec<pb::PutUserRequest>> {
    /// Half of the largest message of gRPC.
    const BATCH_BYTES: usize = 2 * 1024 * 1024;
    /// The HA1 values and the caller ID of a user.
    const FIXED_BYTES: usize = 128;
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut bytes = 0;
    for row in rows {
        let texts = row.addresses.iter().chain(&row.aliases).chain([&row.name, &row.realm]);
        let UserSettings { always, busy, no_answer, offline, .. } = &row.settings;
        let targets = [always, busy, no_answer, offline].into_iter().flatten();
        bytes += FIXED_BYTES + texts.map(String::len).sum::<usize>();
        bytes += targets.map(|target| target.len()).sum::<usize>();
        batch.push(request(row, true));
        if bytes >= BATCH_BYTES {
            batches.push(std::mem::take(&mut batch));
            bytes = 0;
        }
    }
    if !batch.is_empty() {
        batches.push(batch);
    }
    batches
}
