//! The gateway to message centres. To the core it is the peer of a trunk, on the internal interface.
//!
//! ```text
//! any node:    MESSAGE ─▶ row ─▶ 202
//! the holder:  row ─▶ submit_sm          deliver_sm ─▶ row ─▶ deliver_sm_resp
//!                                                      row ─▶ MESSAGE, by the routes of the trunk
//! ```

mod centre;
mod holder;
pub(crate) mod letter;
mod link;
pub(crate) mod matching;
pub(crate) mod pdu;
pub(crate) mod receipt;
mod reports;
mod sip;
pub(crate) mod text;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures_util::future::join_all;
use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::Sample;
use sbc_base::samples;
use sbc_base::supervisor::supervised;
use sbc_config::interconnect::CentreConfig;
use sbc_core::net::Flow;
use sbc_core::sip::{Limits, Message, Method, parse};
use sbc_edge::shard::shards::Shards;
use tokio::runtime::Handle;
use tokio::task::JoinSet;

use crate::rows::Rows;
use centre::{Centre, Folder};
use letter::Outgoing;

/// The requests whose retransmissions are recognised. They come only while the response is due.
const RECENT_MAX: usize = 16_384;

pub(crate) struct Sms {
    rows: Arc<Rows>,
    shards: Arc<Shards>,
    runtime: Handle,
    /// Each centre with the task that ends with it.
    running: Mutex<Vec<(Arc<Centre>, JoinSet<()>)>>,
    recent: Arc<Mutex<Recent>>,
}

/// The last MESSAGEs by their branch, each with its status once it has one.
#[derive(Default)]
struct Recent {
    statuses: HashMap<String, Option<u16>>,
    order: VecDeque<String>,
}

/// The centres of a configuration that is not in force yet.
pub(crate) struct Centres(Vec<Arc<Centre>>);

impl Sms {
    pub(crate) fn new(rows: Arc<Rows>, shards: Arc<Shards>, runtime: Handle) -> Sms {
        Sms { rows, shards, runtime, running: Mutex::default(), recent: Arc::default() }
    }

    fn centres(&self) -> Vec<Arc<Centre>> {
        self.running.lock().iter().map(|(centre, _)| Arc::clone(centre)).collect()
    }

    /// A centre whose settings stay keeps its bind.
    pub(crate) fn prepare(&self, configs: &[CentreConfig]) -> anyhow::Result<Centres> {
        let known = self.centres();
        let centre = |config: &CentreConfig| match known.iter().find(|it| it.config == *config) {
            Some(known) => Ok(Arc::clone(known)),
            None => Centre::new(config, self.rows.clone(), self.shards.clone())
                .map(Arc::new)
                .with_context(|| format!("smpp of trunk \"{}\"", config.trunk)),
        };
        configs.iter().map(centre).collect::<anyhow::Result<_>>().map(Centres)
    }

    pub(crate) fn activate(&self, Centres(centres): Centres) {
        let mut running = self.running.lock();
        for (gone, _) in
            running.extract_if(.., |(it, _)| !centres.iter().any(|new| Arc::ptr_eq(it, new)))
        {
            if centres.iter().all(|new| new.config.peer != gone.config.peer) {
                self.runtime.spawn(async move { gone.release().await });
            }
        }
        for centre in centres {
            if running.iter().all(|(known, _)| !Arc::ptr_eq(known, &centre)) {
                let mut task = JoinSet::new();
                let own = Arc::clone(&centre);
                task.spawn_on(
                    supervised("message centre", async move { own.run().await }),
                    &self.runtime,
                );
                running.push((centre, task));
            }
        }
    }

    /// Takes a SIP message of a shard; `false` if it is for another peer.
    pub(crate) fn receive(&self, shard: usize, flow: &Flow, data: &Bytes) -> bool {
        let running = self.running.lock();
        let found = running.iter().find(|(centre, _)| centre.config.peer == flow.remote);
        let Some(centre) = found.map(|(centre, _)| Arc::clone(centre)) else { return false };
        drop(running);
        let Ok(message) = parse(data.clone(), &Limits::NONE) else { return true };
        let status = match message.method() {
            None => {
                centre.take_response(&message);
                None
            }
            Some(Method::Message) => self.take_message(&centre, (shard, *flow), &message),
            Some(Method::Ack) => None,
            Some(Method::Options | Method::Cancel) => Some((200, "")),
            Some(_) => Some((405, "")),
        };
        if let Some(status) = status {
            centre.send_to_core(shard, *flow, sip::response(&message, status));
        }
        true
    }

    /// Returns the response, unless that waits for the row.
    fn take_message(
        &self,
        centre: &Arc<Centre>,
        (shard, flow): (usize, Flow),
        request: &Message,
    ) -> Option<(u16, &'static str)> {
        let message = match Outgoing::of(request) {
            Ok(message) => message,
            Err(refusal) => return Some(refusal),
        };
        let branch = request.via().ok()?.branch().to_owned();
        let mut recent = self.recent.lock();
        if let Some(known) = recent.statuses.get(&branch) {
            return known.map(|status| (status, ""));
        }
        if recent.order.len() >= RECENT_MAX
            && let Some(oldest) = recent.order.pop_front()
        {
            recent.statuses.remove(&oldest);
        }
        recent.statuses.insert(branch.clone(), None);
        recent.order.push_back(branch.clone());
        drop(recent);

        let name = centre.next_name(Folder::Outgoing, &message.to);
        let (centre, recent, request) =
            (Arc::clone(centre), Arc::clone(&self.recent), request.clone());
        self.runtime.spawn(async move {
            // RFC 3428 §7: a gateway answers 202.
            let status =
                if centre.add(Folder::Outgoing, &name, &message).await { 202 } else { 503 };
            recent.lock().statuses.entry(branch).and_modify(|known| *known = Some(status));
            centre.send_to_core(shard, flow, sip::response(&request, (status, "")));
        });
        None
    }

    /// Ends the binds, so that other nodes need not wait until this one is declared down.
    pub(crate) async fn stop(&self) {
        let centres = self.centres();
        self.running.lock().clear();
        let released = join_all(centres.iter().map(|centre| centre.release()));
        let _ = tokio::time::timeout(Duration::from_secs(1), released).await;
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        let alarm = |centre: &Arc<Centre>| {
            let subject = format!("message centre {}", centre.config.trunk);
            Some(Alarm::new(AlarmKind::Service, subject, centre.fault.lock().as_ref()?))
        };
        self.centres().iter().filter_map(alarm).collect()
    }

    pub(crate) fn samples(&self, out: &mut Vec<Sample>) {
        for centre in self.centres() {
            let trunk = &centre.config.trunk;
            let fates = ["submitted", "delivered", "failed", "received", "dropped"];
            for (result, count) in fates.into_iter().zip(&centre.fates) {
                samples! { out;
                    /// Short messages: `submitted` to the centre, and there `delivered` or `failed`; from
                    /// it, with receipts, `received` by a user or `dropped`.
                    counter "sbc_sms_messages" {trunk, result} = count;
                }
            }
            let count = |folder| self.rows.count(&centre.path(folder));
            let for_users = count(Folder::Incoming) + count(Folder::Receipts);
            for (direction, waiting) in [("out", count(Folder::Outgoing)), ("in", for_users)] {
                samples! { out;
                    /// Short messages of the whole cluster that wait for the centre, or for their user.
                    gauge "sbc_sms_waiting" {trunk, direction} = waiting;
                }
            }
            samples! { out;
                /// 1 on the node that is bound to the message centre.
                gauge "sbc_sms_bound" {trunk} = usize::from(centre.holder().is_some_and(|it| it.is_bound));
            }
        }
    }
}
