//! The components for mobile carriers that run beside the core. None has a task until it is configured.
//!
//! | module | job | state that outlasts a node |
//! |---|---|---|
//! | `sms` | a SIP peer inside the process that leads to message centres | items for the bind, messages and receipts |
//! | `msrp` | relays the MSRP streams of calls | none: the core gives its orders again |

pub mod fuzz;
mod msrp;
mod rows;
mod sms;

use std::sync::Arc;

use bytes::Bytes;
use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source};
use sbc_config::Config;
use sbc_core::media::{MediaId, MsrpStream, MsrpTerms};
use sbc_core::net::{Flow, InternalPeer};
use sbc_runtime::ports::Port;
use sbc_runtime::{Activation, Assembly, Component};
use tokio::runtime::Runtime;

use msrp::Msrp;
use rows::Rows;
use sms::Sms;

struct Interconnect {
    sms: Sms,
    msrp: Msrp,
}

/// # Errors
/// A part cannot be used as configured.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let (rows, shards) = (Arc::new(Rows::new(node.member.clone())), Arc::clone(&node.shards));
    let runtime = tokio::runtime::Handle::current();
    let all: Arc<Interconnect> = node.add_with_metrics(Interconnect {
        sms: Sms::new(rows, shards, runtime.clone()),
        msrp: Msrp::new(runtime),
    });
    Arc::clone(&all).prepare(&node.config, &node.config)?();
    node.add_port(all);
    Ok(())
}

impl Port for Interconnect {
    fn plays(&self) -> Option<InternalPeer> {
        Some(InternalPeer::SmsCentre)
    }

    fn receive(&self, shard: usize, flow: &Flow, data: Bytes) -> bool {
        self.sms.receive(shard, flow, &data)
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
        let centres = self.sms.prepare(&new.interconnect.centres)?;
        let msrp = self.msrp.prepare(new)?;
        Ok(Box::new(move || {
            self.sms.activate(centres);
            self.msrp.activate(msrp);
        }))
    }

    fn alarms(&self) -> Vec<Alarm> {
        [self.sms.alarms(), self.msrp.alarms()].concat()
    }

    /// Leaves the message centres to other nodes.
    fn stop(&self, runtime: &Runtime) {
        runtime.block_on(self.sms.stop());
    }
}

impl Source for Interconnect {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.sms.samples(out);
        self.msrp.samples(out);
    }
}
