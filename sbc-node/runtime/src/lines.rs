//! Runs the switchboard of shared lines (`sbc-lines`): brings it the reports and queries of the shards and the
//! rows of the cluster, and carries out its outputs.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use sbc_base::metrics::{Sample, Source};
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_cluster::Handle;
use sbc_contract::call_id::CallId;
use sbc_contract::consult::{Reply, ServiceQuery};
use sbc_contract::{ComponentCommand, Event, ResolveId, WatchReport};
use sbc_edge::shard::shards::Shards;
use sbc_line_types::{LineCall, LineReply, LineReport};
use sbc_lines::{Cluster, Input, Output, Switchboard, Ticket};
use sbc_policy::services::PendingQuery;
use sbc_store::feed::Feed;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::driver::{Driver, Inbox, Machine, Pace};
use crate::ports::{Port, WatchedCalls};

/// The queries and the reports of seizures that may wait for a turn. Further seizures are refused.
const INBOX_MAX: usize = 200_000;

pub struct Lines {
    switchboard: Mutex<Switchboard>,
    calls: WatchedCalls<LineCall>,
    inbox: Inbox<Input>,
    /// A node that has never had a shared line does not follow the log.
    is_in_use: AtomicBool,
    /// The replies that were granted, busy and undecided.
    replies: [AtomicU64; 3],
    shards: Arc<Shards>,
    cluster: Option<Handle>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let config: Arc<sbc_contract::Config> = node.get()?;
    let lines: Arc<Lines> = node.add_with_metrics(Lines {
        switchboard: Mutex::new(Switchboard::new(node.member_id())),
        calls: WatchedCalls::default(),
        inbox: Inbox::new(INBOX_MAX),
        // The shards report a later first line, because users also change without a reload.
        is_in_use: AtomicBool::new(config.has_shared_lines()),
        replies: Default::default(),
        shards: Arc::clone(&node.shards),
        cluster: node.member.clone(),
    });
    node.add_port(lines);
    Ok(())
}

impl Lines {
    /// Reads the appearances of the cluster. The switchboard waits meanwhile.
    pub fn read<R>(&self, look: impl FnOnce(&Switchboard) -> R) -> R {
        look(&self.switchboard.lock())
    }

    async fn run(self: Arc<Self>) {
        while !self.is_in_use.load(Ordering::Relaxed) {
            self.inbox.woken().await;
        }
        let feed = Feed::new(self.cluster.clone(), sbc_lines::KINDS);
        Driver::new(feed, Arc::clone(&self.shards)).run(&*self).await;
    }
}

impl Machine for &Lines {
    type Output = Output;

    async fn handle(&mut self, driver: &mut Driver) {
        // The calls are taken last, so that a phone's INVITE is never later than the end of its seizure.
        let others = self.inbox.take();
        let calls = self.calls.take().into_iter();
        let calls = calls.map(|(id, call)| Input::Report(LineReport::Call(id.0, call)));
        let inputs = [Input::Rows(driver.feed.updates())].into_iter().chain(calls).chain(others);
        self.switchboard.lock().handle(driver.now().at, &Members(&driver.feed), inputs);
    }

    fn poll(&mut self) -> Option<Output> {
        self.switchboard.lock().poll()
    }

    fn carry_out(&mut self, driver: &mut Driver, output: Output) {
        match output {
            Output::Write(write) => driver.feed.write(write),
            Output::Show(line, appearances) => {
                driver.command_all(|| ComponentCommand::Line(line.clone(), appearances.clone()));
            }
            Output::Reply(Ticket { shard, id }, reply) => {
                let [granted, busy, undecided] = &self.replies;
                let count = match reply {
                    LineReply::Granted => granted,
                    LineReply::Busy => busy,
                    LineReply::Undecided => undecided,
                };
                count.fetch_add(1, Ordering::Relaxed);
                driver.reply(shard, ResolveId(id), Reply::Line(reply));
            }
        }
    }

    fn end_turn(&mut self) -> Pace {
        Pace::Batched
    }

    fn deadline(&self) -> Option<Instant> {
        self.switchboard.lock().deadline()
    }

    async fn receive(&mut self) {
        self.inbox.woken().await;
    }
}

struct Members<'f>(&'f Feed);

impl Cluster for Members<'_> {
    fn has_lease(&self) -> bool {
        self.0.has_lease()
    }

    fn live_nodes(&self) -> Vec<u64> {
        self.0.live_nodes()
    }

    fn has_call(&self, call: u64) -> bool {
        self.0.has_call(CallId(call))
    }
}

impl Port for Lines {
    fn event(&self, shard: usize, event: &Event) {
        let Event::Watched(report) = event else { return };
        let WatchReport::Line(report) = &**report else { return };
        self.is_in_use.store(true, Ordering::Relaxed);
        if let LineReport::Call(id, call) = report {
            let is_last = matches!(call, LineCall::Over { .. });
            self.calls.report(shard, CallId(*id), call.clone(), is_last);
            self.inbox.wake();
        } else if self.inbox.has_room() {
            self.inbox.push(Input::Report(report.clone()));
        }
    }

    fn ask(&self, pending: PendingQuery) -> Option<PendingQuery> {
        let ServiceQuery::Line(query) = &*pending.query else { return Some(pending) };
        if !self.inbox.has_room() {
            return Some(pending);
        }
        let ticket = Ticket { shard: pending.shard, id: pending.id.0 };
        self.is_in_use.store(true, Ordering::Relaxed);
        self.inbox.push(Input::Query(ticket, query.clone()));
        None
    }
}

impl Component for Lines {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("shared lines", self.run()));
    }
}

impl Source for Lines {
    fn samples(&self, out: &mut Vec<Sample>) {
        if !self.is_in_use.load(Ordering::Relaxed) {
            return;
        }
        for (result, count) in ["granted", "busy", "undecided"].into_iter().zip(&self.replies) {
            samples! { out;
                /// Seizures and inbound calls that requested a [shared line](office.md#shared-lines)
                /// appearance.
                counter "sbc_appearance_claims" {result} = count;
            }
        }
        samples! { out;
            /// Shared line appearances in use, cluster-wide.
            gauge "sbc_appearances" = self.switchboard.lock().appearances().count();
        }
    }
}
