//! Writes numbers and blocked callers, and waits until every living node routes by them.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use rand::RngExt as _;
use sbc_cluster::{Handle, NodeId};
use sbc_config::Config;
use sbc_files::tables::Faults;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use sbc_runtime::names::check_numbers;
use sbc_runtime::numbers::{check_targets, named_by, no_target, targets, writes_of};
use sbc_runtime::replication::Replication;
use sbc_runtime::sources::Shared;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions};
use sbc_runtime::{Context, audit};
use sbc_store::journal::{Entry, Origin, Step};
use sbc_store::members::{self, why_unanswered};
use sbc_store::rows::ClusterRows;
use sbc_store::rows::bucket::{self, BUCKETS, RowTable};
use sbc_store::rows::plan::{Counts, Import, Plan, RowEdit, RowError};
use sbc_store::versions::VersionError;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::edits;
use super::replaced::replaced;
use crate::blocking::off_thread;
use crate::change::members::await_majority;
use crate::outcome::after_a_part;
use crate::route_check;

/// The time for which a write is repeated while other changes come first.
const RACE_FOR: Duration = Duration::from_secs(30);
/// The longest pause before that. Two nodes must not repeat in step.
const RACE_PAUSE_MS_MAX: u64 = 20;
/// An import writes batches of this size, one at a time and with this pause, so that answers and
/// leases do not wait for it.
const BATCH_BYTES: usize = 128 * 1024;
const BATCH_PAUSE: Duration = Duration::from_millis(50);
/// The time that a living node has to route by new rows.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(15);
/// The buckets in one batch of an undo. So many of the largest size fit into an entry of the log.
const UNDO_BUCKETS: usize = 12;
const LOOK_EVERY: Duration = Duration::from_millis(10);

pub(super) fn reply(
    version: u64,
    counts: Counts,
    replaced: Vec<String>,
    notes: Vec<String>,
) -> pb::ProvisionReply {
    let Counts { added, changed, removed, unchanged } = counts;
    pb::ProvisionReply {
        version,
        added,
        changed,
        removed,
        unchanged,
        notes,
        replaced,
        warnings: Vec::new(),
    }
}

/// Writes the rows of one request.
struct Writer<'a> {
    context: &'a Arc<Context>,
    cluster: &'a Replication,
    store: &'a Arc<ClusterRows>,
    /// The targets of the numbers that it sets.
    named: Arc<BTreeSet<String>>,
    parent: Option<u64>,
    /// The last version that has all those targets.
    checked: Option<u64>,
    /// An index of the log that is not before its last write.
    written: u64,
    origin: Origin,
    entry: Entry,
}

impl<'a> Writer<'a> {
    fn new(
        context: &'a Arc<Context>,
        named: BTreeSet<String>,
        options: &ChangeOptions,
    ) -> Result<Writer<'a>, Status> {
        let store = context.cluster_rows()?;
        let cluster = context.cluster.as_deref().ok_or_else(|| Status::internal("no cluster"))?;
        Ok(Writer {
            context,
            cluster,
            store,
            named: Arc::new(named),
            parent: options.parent,
            checked: None,
            written: 0,
            origin: options.authorship.origin,
            entry: cluster.journal.begin(&options.authorship),
        })
    }

    /// Refuses numbers that are taken, or beyond the bounds of a portal.
    fn admit(&self, steps: &[Step]) -> Result<(), Status> {
        let running = self.context.running.load();
        check_numbers(self.origin, steps, &running, &running.config)
    }

    /// The version in force, if the rows may be written while it is.
    async fn version(&mut self) -> Result<u64, Status> {
        await_majority(&self.cluster.handle).await?;
        self.cluster.versions.check_format().map_err(refusal)?;
        let versions = self.cluster.versions.read();
        let in_force = versions.number();
        if self.parent.is_some_and(|parent| parent != in_force) {
            return Err(ChangeError::Stale { in_force }.into());
        }
        if self.named.is_empty() || self.checked == Some(in_force) {
            return Ok(in_force);
        }
        if self.context.running.load().sources.version() < in_force {
            self.context.follower.catch_up().await;
        }
        // If this is a later version than `in_force`, the log rejects the write.
        let running = self.context.running.load_full();
        if running.sources.follows_cluster() && running.sources.version() < in_force {
            return Err(Status::unavailable(format!("this node does not run version {in_force}")));
        }
        let named = Arc::clone(&self.named);
        off_thread(move || {
            let provisioned = match &running.sources.shared {
                Shared::Version { bundle, .. } => &*bundle.provisioned,
                Shared::File | Shared::Missing => "",
            };
            check_targets(&named, &running.config, &versions, provisioned)
        })
        .await?;
        self.checked = Some(in_force);
        Ok(in_force)
    }

    /// Makes a plan, records it and writes it, again and again until no other change has come between.
    async fn write<T>(
        &mut self,
        plan: impl Fn(&ClusterRows) -> Result<(Plan, T), RowError>,
    ) -> Result<(Plan, T), Status> {
        let until = Instant::now() + RACE_FOR;
        while Instant::now() < until {
            let version = self.version().await?;
            let (plan, rest) = plan(self.store)?;
            if plan.writes.is_empty() {
                return Ok((plan, rest));
            }
            let depends = !self.named.is_empty() || self.parent.is_some();
            let (writes, steps) = (writes_of(&plan)?, plan.steps());
            self.admit(&steps)?;
            self.entry.record(&steps).await.map_err(|e| Status::unavailable(e.to_string()))?;
            match self.cluster.versions.write_rows(depends.then_some(version), writes).await {
                Ok(index) => {
                    self.written = index;
                    return Ok((plan, rest));
                }
                Err(VersionError::Stale) => self.entry.retract(),
                Err(error @ VersionError::Unanswered(_)) => return Err(refusal(error)),
                Err(error) => {
                    self.entry.retract();
                    return Err(refusal(error));
                }
            }
            let pause_ms = rand::rng().random_range(1..=RACE_PAUSE_MS_MAX);
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Err(Status::unavailable("other changes keep coming first"))
    }

    /// Writes one batch after the other. `batch` makes the one that begins at a place, and returns the
    /// next place with it.
    async fn write_batches(
        &mut self,
        end: usize,
        batch: impl Fn(&ClusterRows, usize) -> Result<(Plan, usize), RowError>,
    ) -> Result<Counts, Status> {
        let (mut counts, mut next) = (Counts::default(), 0);
        while next < end {
            let before = self.written;
            match self.write(|store| batch(store, next)).await {
                Ok((written, following)) => {
                    counts += written.counts;
                    next = following;
                }
                Err(status) if self.written == 0 => return Err(status),
                Err(status) => {
                    let done = counts.added + counts.changed + counts.removed;
                    let message =
                        format!("{}; {done} rows are written: repeat it", status.message());
                    return Err(after_a_part(Status::new(status.code(), message)));
                }
            }
            if self.written > before {
                sleep(BATCH_PAUSE).await;
            } else {
                tokio::task::yield_now().await;
            }
        }
        Ok(counts)
    }

    async fn finish(self, counts: Counts, replaced: Vec<String>) -> pb::ProvisionReply {
        let notes = in_force(self.context, self.written).await;
        reply(self.cluster.versions.read().number(), counts, replaced, notes)
    }
}

fn refusal(error: VersionError) -> Status {
    match error {
        VersionError::Lagging(nodes) => Status::failed_precondition(format!(
            "update or remove these nodes first, whose release has no numbers and blocked callers: {}",
            nodes.join(", ")
        )),
        error => ChangeError::from(error).into(),
    }
}

/// Makes all edits or none.
pub(super) async fn edit(
    context: &Arc<Context>,
    edits: Vec<RowEdit>,
    options: &ChangeOptions,
) -> Result<pb::ProvisionReply, Status> {
    let mut writer = Writer::new(context, named_by(&edits), options)?;
    let plan = |store: &ClusterRows| {
        Plan::of(&edits, |table, index| store.bucket(table, index)).map(|plan| (plan, ()))
    };
    if options.dry_run {
        let version = writer.version().await?;
        let (plan, ()) = plan(writer.store)?;
        writes_of(&plan)?;
        let steps = plan.steps();
        writer.admit(&steps)?;
        let reply = reply(version, plan.counts, replaced(&steps), Vec::new());
        return Ok(with_warnings(context, reply, steps).await);
    }
    // An edit that changes nothing is written too: only the log knows that this node is not behind.
    let (plan, ()) = writer.write(plan).await?;
    let steps = plan.steps();
    let reply = writer.finish(plan.counts, replaced(&steps)).await;
    Ok(with_warnings(context, reply, steps).await)
}

/// Adds the warnings of the routing check for the numbers that the steps set.
pub(super) async fn with_warnings(
    context: &Context,
    mut reply: pb::ProvisionReply,
    steps: Vec<Step>,
) -> pb::ProvisionReply {
    reply.warnings.extend(route_check::of_numbers(context, steps).await);
    reply
}

/// Takes back the steps of an import. A row that has changed meanwhile stays.
pub(super) async fn take_back(
    context: &Arc<Context>,
    steps: Vec<Step>,
    options: &ChangeOptions,
) -> Result<pb::ProvisionReply, Status> {
    let _turn = import_turn(context)?;
    let (buckets, named) = off_thread(move || {
        let edits: Vec<RowEdit> = steps.iter().filter_map(RowEdit::undoing).collect();
        let named = named_by(&edits);
        let mut buckets: BTreeMap<_, Vec<RowEdit>> = BTreeMap::new();
        for edit in edits {
            buckets.entry((edit.table, bucket::index_of(&edit.key))).or_default().push(edit);
        }
        Ok((Vec::from_iter(buckets), named))
    })
    .await?;
    let mut writer = Writer::new(context, named, options)?;
    let version = writer.version().await?;
    if options.dry_run {
        return Ok(reply(version, Counts::default(), Vec::new(), Vec::new()));
    }
    let batch = |store: &ClusterRows, first: usize| {
        let mut due = Vec::new();
        for ((table, index), edits) in buckets.iter().skip(first).take(UNDO_BUCKETS) {
            let present = store.bucket(*table, *index);
            let rows: BTreeMap<&str, &str> = bucket::rows(&present).collect();
            let holds =
                |it: &&RowEdit| it.precondition.failure(rows.get(&*it.key).copied()).is_none();
            due.extend(edits.iter().filter(holds).cloned());
        }
        Ok((Plan::of(&due, |table, index| store.bucket(table, index))?, first + UNDO_BUCKETS))
    };
    let counts = writer.write_batches(buckets.len(), batch).await?;
    Ok(writer.finish(counts, Vec::new()).await)
}

fn import_turn(context: &Context) -> Result<MutexGuard<'_, ()>, Status> {
    let turn = context.cluster_rows()?.importing.try_lock();
    turn.map_err(|_| Status::resource_exhausted("another import is under way"))
}

fn import_options(origin: Origin, rows: usize, table: RowTable, replace: bool) -> ChangeOptions {
    let verb = if replace { "replace all by" } else { "import" };
    let plural = if rows == 1 { "" } else { "s" };
    let message = format!("{verb} {rows} {}{plural}", table.noun());
    ChangeOptions { authorship: audit::authorship(origin, message), ..ChangeOptions::default() }
}

pub(crate) async fn import_numbers_of(
    context: Arc<Context>,
    request: pb::ImportNumbersRequest,
    origin: Origin,
) -> Result<pb::ProvisionReply, Status> {
    let pb::ImportNumbersRequest { numbers, replace, dry_run, lines } = request;
    let running = context.running.load_full();
    let in_force = context.cluster.as_ref().map(|cluster| cluster.versions.read().number());
    // A node that is behind may lack a target. The writer checks again when it has caught up.
    let is_current = in_force == Some(running.sources.version());
    let options = import_options(origin, numbers.len(), RowTable::Numbers, replace);
    import(&context, ChangeOptions { dry_run, ..options }, move || {
        if is_current {
            check_lines(&numbers, &lines, &running.config)?;
        }
        let (mut import, mut named) = (Import::new(RowTable::Numbers, replace), BTreeSet::new());
        for pb::ProvisionedNumber { number, to, fallback } in numbers {
            let key = edits::key(RowTable::Numbers, &number)?;
            let value = edits::assignment(&to, &fallback).map_err(|error| in_row(&key, &error))?;
            import.add(key, value)?;
            named.insert(to);
        }
        Ok((import, named))
    })
    .await
}

/// Names the lines whose targets do not exist, so that a file is mended in one pass.
fn check_lines(
    numbers: &[pb::ProvisionedNumber],
    lines: &[u32],
    config: &Config,
) -> Result<(), Status> {
    let targets = targets(config);
    let mut faults = Faults::default();
    for (row, line) in numbers.iter().zip(lines).filter(|(row, _)| !targets.contains(&*row.to)) {
        faults.add(*line as usize, no_target(&row.to));
    }
    faults.or(()).map_err(|faults| Status::invalid_argument(faults.to_string()))
}

pub(crate) async fn import_callers_of(
    context: Arc<Context>,
    request: pb::ImportBlockedCallersRequest,
    origin: Origin,
) -> Result<pb::ProvisionReply, Status> {
    let pb::ImportBlockedCallersRequest { callers, replace, dry_run } = request;
    let options = import_options(origin, callers.len(), RowTable::BlockedCallers, replace);
    import(&context, ChangeOptions { dry_run, ..options }, move || {
        let mut import = Import::new(RowTable::BlockedCallers, replace);
        for pb::BlockedCaller { number, note } in callers {
            let key = edits::key(RowTable::BlockedCallers, &number)?;
            let value = edits::note(&note).map_err(|error| in_row(&key, &error))?;
            import.add(key, value)?;
        }
        Ok((import, BTreeSet::new()))
    })
    .await
}

fn in_row(key: &str, error: &Status) -> Status {
    Status::invalid_argument(format!("{key}: {}", error.message()))
}

/// `read` gives the rows, and the targets that they name.
async fn import(
    context: &Arc<Context>,
    options: ChangeOptions,
    read: impl FnOnce() -> Result<(Import, BTreeSet<String>), Status> + Send + 'static,
) -> Result<pb::ProvisionReply, Status> {
    let store = Arc::clone(context.cluster_rows()?);
    let _turn = import_turn(context)?;
    let (running, origin) = (context.running.load_full(), options.authorship.origin);
    // All that can be refused is found before the first write.
    let (import, named, expected, replaced, steps) = off_thread(move || {
        let (import, named) = read()?;
        let (whole, _) = import.batch(0, usize::MAX, |table, index| store.bucket(table, index))?;
        let steps = whole.steps();
        check_numbers(origin, &steps, &running, &running.config)?;
        Ok((import, named, whole.counts, replaced(&steps), steps))
    })
    .await?;
    // A file that was cut off after its header looks like this.
    if expected.removed > 0 && expected.added + expected.changed + expected.unchanged == 0 {
        return Err(Status::invalid_argument("an import without rows does not replace a table"));
    }
    let mut writer = Writer::new(context, named, &options)?;
    let version = writer.version().await?;
    let warnings = route_check::of_numbers(context, steps).await;
    if options.dry_run {
        return Ok(pb::ProvisionReply {
            warnings,
            ..reply(version, expected, replaced, Vec::new())
        });
    }
    let batch = |store: &ClusterRows, first: usize| {
        import.batch(first, BATCH_BYTES, |table, index| store.bucket(table, index))
    };
    let counts = writer.write_batches(BUCKETS, batch).await?;
    let reply = writer.finish(counts, replaced).await;
    // A million rows take a while to free.
    tokio::task::spawn_blocking(move || drop(import));
    Ok(pb::ProvisionReply { warnings, ..reply })
}

/// Waits until all living nodes route by the rows up to `index`. Returns a note for each that does not.
pub(super) async fn in_force(context: &Context, index: u64) -> Vec<String> {
    let (Some(cluster), Some(store)) = (&context.cluster, &context.rows) else { return Vec::new() };
    let asked = members::others(&cluster.handle).into_iter().map(|member| async move {
        let cause = match timeout(IN_FORCE_WITHIN, ask(&cluster.handle, member.id, index)).await {
            Ok(Ok(())) => return None,
            Ok(Err(status)) => why_unanswered(&status),
            Err(_) => "it has not answered in time".to_owned(),
        };
        Some(format!("node {} may not route by the change yet: {cause}", member.name))
    });
    let ((), notes) = join(store.catch_up(), join_all(asked)).await;
    notes.into_iter().flatten().collect()
}

/// Asks a member until it answers, or until the cluster has gone on without it. It then loads the
/// rows when it returns.
async fn ask(handle: &Handle, id: NodeId, index: u64) -> Result<(), Status> {
    let answer = async {
        loop {
            if let Ok(channel) = handle.service_channel(id) {
                let mut client = ProvisioningClient::new(channel);
                match client.await_rows(pb::AwaitRowsRequest { index }).await {
                    // Only the errors of the connection have a source.
                    Err(status) if status.source().is_some() => {}
                    answer => return answer.map(drop),
                }
            }
            sleep(LOOK_EVERY).await;
        }
    };
    let down = async {
        while handle.read(|tables| tables.node(id).is_some_and(|node| node.state.is_live())) {
            sleep(LOOK_EVERY).await;
        }
    };
    tokio::select! {
        biased;
        () = down => Ok(()),
        answer = answer => answer,
    }
}

pub(super) async fn await_rows(
    context: Arc<Context>,
    request: pb::AwaitRowsRequest,
) -> Result<pb::AwaitRowsReply, Status> {
    let writer = Writer::new(&context, BTreeSet::new(), &ChangeOptions::default())?;
    let applied = async {
        while writer.cluster.handle.status().core.applied < request.index {
            sleep(LOOK_EVERY).await;
        }
    };
    let applied = timeout(IN_FORCE_WITHIN, applied).await;
    applied.map_err(|_| Status::unavailable("its log is behind"))?;
    writer.store.catch_up().await;
    Ok(pb::AwaitRowsReply {})
}
