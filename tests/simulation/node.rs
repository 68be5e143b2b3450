//! A machine: its configuration, its disk and its clock, and the starts and ends of its process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sbc_cluster::NodeId;
use sbc_cluster::simulated::Volume;
use sbc_config::{self as config, Config};

use crate::cdr_files::{Copying, FileId};
use crate::clock::{self, Dice};
use crate::kernel::Kernel;
use crate::network::{self, GROUPS, INSIDE, OUTSIDE, SIP_PORT};
use crate::plan::{Failover, Plan};
use crate::process::Process;
use crate::relay::Relay;
use crate::{sockets, story};

/// The place of a machine in the operator's plans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    Spare,
    /// It is a member, or is to become one.
    Member,
    /// It has left the cluster, and keeps its CDRs.
    Retired,
}

pub(crate) struct Node {
    index: usize,
    pub(crate) duty: Duty,
    pub(crate) is_witness: bool,
    /// Its id as a member; `None` while it has no data.
    pub(crate) id: Option<NodeId>,
    /// Its address on the cluster's network.
    pub(crate) address: String,
    pub(crate) kernel: Kernel,
    /// The error of its wall clock has two parts, because only the year is ever corrected.
    pub(crate) time_error_ms: i64,
    pub(crate) year_error_ms: i64,
    /// The copies of other nodes' CDR files.
    pub(crate) copies: BTreeMap<FileId, String>,
    pub(crate) copying: Copying,
    lost_disks: u32,
    file: Arc<File>,
    /// The disk belongs to the process while there is one.
    volume: Option<Volume>,
    process: Option<Process>,
}

/// The node's own configuration file.
pub(crate) struct File {
    pub(crate) text: String,
    pub(crate) home: PathBuf,
    pub(crate) config: Config,
}

/// The machines of a new cluster.
pub(crate) fn cluster(plan: &Plan, directory: &Path) -> Vec<Node> {
    let names: Vec<String> = (1..=plan.machines()).map(|number| format!("n{number}")).collect();
    let founders: Vec<_> = (0..plan.founders).map(|n| (&*names[n], plan.witnesses[n])).collect();
    let mut volumes = Volume::of_new_cluster(&founders, plan.certificate_age_days).into_iter();
    let node = |(index, name): (usize, &String)| {
        let home = directory.join(name);
        std::fs::create_dir_all(home.join("data")).expect("a directory");
        let is_witness = plan.witnesses[index];
        let write = if is_witness { witness_configuration } else { configuration };
        let text = write(plan, index, &home);
        let config = config::check(&text, &home).unwrap_or_else(|problems| panic!("{problems:?}"));
        let kernel = Kernel::default();
        for net in [INSIDE, OUTSIDE] {
            kernel.add_fixed(network::fixed(net, index));
        }
        let volume = volumes.next();
        Node {
            index,
            duty: if volume.is_some() { Duty::Member } else { Duty::Spare },
            is_witness,
            id: volume.as_ref().map(Volume::id),
            address: volume.as_ref().map(|it| it.address().to_owned()).unwrap_or_default(),
            kernel,
            time_error_ms: plan.wall_errors_ms[index],
            year_error_ms: 0,
            copies: BTreeMap::new(),
            copying: Copying::default(),
            lost_disks: 0,
            file: Arc::new(File { text, home, config }),
            volume,
            process: None,
        }
    };
    let nodes: Vec<Node> = names.iter().enumerate().map(node).collect();
    sockets::start(nodes.iter().map(|node| node.kernel.clone()).collect());
    nodes
}

fn witness_configuration(plan: &Plan, index: usize, home: &Path) -> String {
    let (number, home) = (index + 1, home.display());
    let handover = if plan.failover == Failover::Fence { "handover = \"300ms\"" } else { "" };
    format!(
        r#"node.name = "n{number}"
        [cluster]
        data = "{home}/data"
        listen = "10.3.0.1:7000"
        witness = true
        join = {{ token = "unused", seeds = ["10.3.0.2:7000"] }}
        {handover}
        "#
    )
}

fn configuration(plan: &Plan, index: usize, home: &Path) -> String {
    let Plan { shards, early_dialogs, is_prepaid, .. } = plan;
    let (number, home) = (index + 1, home.display());
    let listen = |net| {
        let addresses = match plan.floats() {
            true => GROUPS.map(|group| network::floating(net, group)).to_vec(),
            false => vec![network::fixed(net, index)],
        };
        let has_tcp = plan.has_connections && net == OUTSIDE;
        let transports = if has_tcp { &["udp", "tcp"][..] } else { &["udp"] };
        let at = |address| transports.iter().map(move |it| format!("{it}://{address}:{SIP_PORT}"));
        addresses.into_iter().flat_map(at).collect::<Vec<_>>()
    };
    let [outside, inside] = [OUTSIDE, INSIDE].map(listen);
    let [carrier, pbx] = [OUTSIDE, INSIDE].map(network::peer);
    let has_users = plan.agents > 0 || plan.has_shared_line;
    let more_routes = if has_users {
        concat!(
            r#", { ruri = "3", target = "pbx" }, { ruri = "+49", target = "carrier" }"#,
            r#", { ruri = ["6", "7", "user"], target = "phones" }"#
        )
    } else if plan.has_xmpp {
        crate::xmpp::ROUTE
    } else {
        ""
    };
    let mut text = format!(
        r#"node = {{ name = "n{number}", shards = {shards} }}
        cdr.file = "{home}/cdr.jsonl"
        guard.scanners = false
        interface = [
          {{ name = "outside", listen = {outside:?}, media = {{ ports = "10000-59999" }} }},
          {{ name = "inside", listen = {inside:?}, media = {{ ports = "10000-59999" }} }},
        ]
        route = [{{ ruri = "1", target = "pbx" }}, {{ ruri = "2", target = "pbx" }}{more_routes}]
        [[trunk]]
        name = "carrier"
        interface = "outside"
        peers = "{carrier}"
        prepaid = {is_prepaid}
        [[trunk]]
        name = "pbx"
        interface = "inside"
        peers = "{pbx}"
        prepaid = {is_prepaid}
        transfers = "carry-out"
        "#
    );
    if plan.is_prepaid {
        text += &crate::prepaid::configuration();
    }
    if plan.agents > 0 {
        text += &plan.cast.configuration(plan.bug);
    }
    if plan.has_shared_line {
        text += &crate::shared_line::configuration();
    }
    if plan.has_xmpp {
        text += crate::xmpp::TRUNK;
    }
    if plan.registrants > 0 || has_users {
        text += "[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n[registrar]\n\
                 trunk = \"phones\"\ndomains = \"example.com\"\nauth = false\nkeepalive = \"off\"\n";
    }
    if plan.agents > 0 {
        text += "feature-codes.agent-login = \"45\"\n";
    }
    text += &format!("[cluster]\ndata = \"{home}/data\"\nlisten = \"10.3.0.1:7000\"\n");
    match plan.failover {
        Failover::Reinvite => return text + "failover = \"reinvite\"\n",
        Failover::Fence => text += "handover = \"300ms\"\n",
        Failover::Address => {}
    }
    text += &format!("failover = \"address\"\nearly-dialogs = {early_dialogs}\n");
    for (group, net) in GROUPS.into_iter().flat_map(|group| [(group, OUTSIDE), (group, INSIDE)]) {
        let (address, device) = (network::floating(net, group), net.0);
        text += &format!(
            "[[cluster.address]]\naddress = \"{address}\"\ndevice = \"eth{device}\"\n\
             group = {group}\nprefer = \"n{group}\"\n"
        );
    }
    text
}

impl Node {
    pub(crate) fn name(&self) -> &str {
        &self.file.config.node.name
    }

    pub(crate) fn wall_error_ms(&self) -> i64 {
        self.time_error_ms + self.year_error_ms
    }

    pub(crate) fn process(&self) -> Option<&Process> {
        self.process.as_ref()
    }

    /// The code that runs next is this machine's: it gets its wall clock and its sockets.
    pub(crate) fn process_mut(&mut self) -> Option<&mut Process> {
        self.enter();
        self.process.as_mut()
    }

    fn enter(&self) {
        story::enter_node(self.index as u64 + 1);
        clock::set_wall_error(self.wall_error_ms());
        sockets::with(|sockets| sockets.machine = self.index);
    }

    /// `start` counts the starts of all nodes.
    pub(crate) fn start(&mut self, plan: &Plan, start: u16, dice: Dice) {
        self.enter();
        let fixed = (!plan.floats()).then_some(self.index);
        let relay = Relay { start, fixed, plays: plan.agents > 0, bug: plan.bug };
        let volume = self.volume.take().expect("it has data, and no process runs");
        self.copying = Copying::default();
        self.process = Some(Process::start(&self.file, volume, &self.kernel, relay, dice));
    }

    /// The process ends at once. `kept` chooses how many unsynced writes of the log survive.
    pub(crate) fn crash(&mut self, kept: impl FnOnce(u64) -> u64) {
        self.enter();
        if let Some(process) = self.process.take() {
            self.volume = Some(process.crash(kept));
        }
    }

    /// The process ends after SIGTERM, with all its writes done.
    pub(crate) fn exit(&mut self) {
        if let Some(process) = self.process_mut() {
            process.write_cdrs();
        }
        self.crash(|unsynced| unsynced);
    }

    /// A node that does not run gives up its log and its id. It keeps the CDRs that wait.
    pub(crate) fn set_log_aside(&mut self) {
        self.id = None;
        self.volume = None;
    }

    pub(crate) fn volume_mut(&mut self) -> &mut Volume {
        self.volume.as_mut().expect("it has data, and no process runs")
    }

    /// Whether a node that does not run has to join again, because it got no state in time.
    pub(crate) fn has_lapsed(&self) -> bool {
        self.enter();
        self.volume.as_ref().is_some_and(Volume::has_lapsed)
    }

    /// Empties the data directory of a node that does not run.
    pub(crate) fn lose_data(&mut self) {
        self.set_log_aside();
        let data = self.file.home.join("data");
        std::fs::remove_dir_all(&data)
            .and_then(|()| std::fs::create_dir(&data))
            .expect("a directory");
    }

    /// Empties the whole disk of a node that does not run.
    pub(crate) fn lose_disk(&mut self) {
        self.lost_disks += 1;
        self.copies.clear();
        std::fs::remove_dir_all(&self.file.home).expect("a directory");
        std::fs::create_dir_all(self.file.home.join("data")).expect("a directory");
        self.lose_data();
    }

    /// A member has admitted the node.
    pub(crate) fn admit(&mut self, volume: Volume) {
        self.id = Some(volume.id());
        self.address = volume.address().to_owned();
        self.volume = Some(volume);
    }

    /// Gives a member that does not run another address and other seeds.
    pub(crate) fn readdress(&mut self, address: String, seeds: Vec<String>) {
        self.address.clone_from(&address);
        self.volume.as_mut().expect("it has data, and no process runs").readdress(address, seeds);
    }

    pub(crate) fn file_id(&self) -> FileId {
        (self.index, self.lost_disks)
    }

    pub(crate) fn cdr_text(&self) -> String {
        std::fs::read_to_string(self.file.home.join("cdr.jsonl")).unwrap_or_default()
    }
}
