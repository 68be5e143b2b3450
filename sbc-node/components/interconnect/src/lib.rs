//! The components for mobile carriers that run beside the core. None has a task until it is configured.
//!
//! | module | job | state that outlasts a node |
//! |---|---|---|
//! | `prepaid` | keeps the credit of calls by Diameter Ro | one item for each session |
//! | `sms` | a SIP peer inside the process that leads to message centres | items for the bind, messages and receipts |
//! | `msrp` | relays the MSRP streams of calls | none: the core gives its orders again |

pub mod fuzz;
mod msrp;
mod prepaid;
mod rows;
mod sms;

use std::sync::Arc;

use bytes::Bytes;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source};
use sbc_cluster::Handle;
use sbc_config::Config;
use sbc_core::contract::{Event, WatchReport};
use sbc_core::media::{MediaId, MsrpStream, MsrpTerms};
use sbc_core::net::{Flow, InternalPeer};
use sbc_edge::shard::shards::Shards;
use sbc_policy::services::PendingQuestion;
use sbc_runtime::ports::Port;
use sbc_runtime::{Activation, Component};

use msrp::Msrp;
use prepaid::Prepaid;
use rows::Rows;
use sms::Sms;

pub struct Interconnect {
    prepaid: Arc<Prepaid>,
    sms: Sms,
    msrp: Msrp,
}

impl Interconnect {
    /// Call it inside the runtime.
    ///
    /// # Errors
    /// A part cannot be used as configured.
    pub fn new(
        config: &Config,
        shards: &Arc<Shards>,
        cluster: Option<Handle>,
    ) -> anyhow::Result<Arc<Interconnect>> {
        let rows = Arc::new(Rows::new(cluster));
        let runtime = tokio::runtime::Handle::current();
        let all = Arc::new(Interconnect {
            prepaid: Arc::new(Prepaid::new(rows.clone(), shards.clone(), runtime.clone())),
            sms: Sms::new(rows, shards.clone(), runtime.clone()),
            msrp: Msrp::new(runtime),
        });
        Arc::clone(&all).prepare(config, config)?();
        Ok(all)
    }

    /// Reports the calls that have ended with the node, and leaves the message centres to other nodes.
    pub async fn stop(&self) {
        tokio::join!(self.prepaid.stop(), self.sms.stop());
    }
}

impl Port for Interconnect {
    fn plays(&self) -> Option<InternalPeer> {
        Some(InternalPeer::SmsCentre)
    }

    fn receive(&self, shard: usize, flow: &Flow, data: Bytes) -> bool {
        self.sms.receive(shard, flow, &data)
    }

    fn event(&self, _shard: usize, event: &Event) {
        if let Event::Watched(report) = event
            && let WatchReport::Charged(id, call) = &**report
        {
            self.prepaid.report(*id, call);
        }
    }

    fn ask(&self, question: PendingQuestion) -> Option<PendingQuestion> {
        self.prepaid.ask(question)
    }

    fn msrp_terms(&self) -> Option<MsrpTerms> {
        self.msrp.terms()
    }

    fn relay_msrp(&self, id: MediaId, streams: &[MsrpStream]) {
        self.msrp.relay(id, streams);
    }
}

impl Component for Interconnect {
    fn prepare(self: Arc<Self>, _old: &Config, new: &Config) -> anyhow::Result<Activation> {
        let charging = self.prepaid.prepare(new.interconnect.prepaid.as_ref(), &new.node.name)?;
        let centres = self.sms.prepare(&new.interconnect.centres)?;
        let msrp = self.msrp.prepare(new)?;
        Ok(Box::new(move || {
            self.prepaid.activate(charging);
            self.sms.activate(centres);
            self.msrp.activate(msrp);
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        [self.prepaid.alarms(), self.sms.alarms(), self.msrp.alarms()].concat()
    }
}

impl Source for Interconnect {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.prepaid.samples(out);
        self.sms.samples(out);
        self.msrp.samples(out);
    }
}
