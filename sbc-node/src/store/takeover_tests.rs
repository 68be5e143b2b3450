//! Tests of the task that takes over and gives up addresses and calls.

use sbc_cluster::{Cluster, Config, Timing};
use sbc_core::shard::Core;

use super::*;
use sbc_edge::shard::command::Command as ShardCommand;
use sbc_edge::shard::queue::{Mailbox, mailbox};

/// The shard's last command about new calls: `true` refuses them.
fn drains(mailbox: &Mailbox<Core>) -> Vec<bool> {
    let commands = std::iter::from_fn(|| mailbox.next_command());
    let drain = |command| match command {
        ShardCommand::Input(Input::Command(CoreCommand::Drain(on))) => Some(on),
        _ => None,
    };
    commands.filter_map(drain).collect()
}

#[tokio::test]
async fn a_regained_quorum_reopens_no_node_that_drains_or_stops() {
    let dir = tempfile::tempdir().expect("a directory");
    let handle = Cluster::start(Config::new(dir.path(), "n1")).expect("starts");
    let (shard, mailbox) = mailbox().expect("mailbox");
    let config = ClusterConfig {
        data: dir.path().to_owned(),
        listen: None,
        advertise: None,
        join: None,
        register: None,
        timing: Timing::DEFAULT,
        on_quorum_loss: OnQuorumLoss::Reject,
        failover: FailoverMode::None,
        early_dialogs: false,
        reinvite_rate: 1,
        balance: false,
        addresses: Vec::new(),
    };
    let delivery = Arc::new(Delivery::new(vec![shard]));
    let mut takeover = Takeover::new(handle.clone(), delivery, &config).expect("no addresses");
    for (draining, closed) in [(false, false), (true, false), (false, true)] {
        takeover.draining = draining;
        takeover.stats.closed.store(closed, Ordering::Relaxed);
        takeover.event(Event::QuorumLost).await;
        assert_eq!(drains(&mailbox), [true]);
        takeover.event(Event::QuorumRegained).await;
        let reopened = drains(&mailbox) == [false];
        assert_eq!(reopened, !draining && !closed, "draining {draining}, closed {closed}");
    }
    handle.stop();
}
