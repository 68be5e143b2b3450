//! The loop that runs the state machine of a component: it paces the turns, reads the clocks, and passes the
//! machine's commands to the shards.

use std::collections::VecDeque;
use std::future::pending;
use std::mem::take;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_cluster::Handle;
use sbc_contract::consult::Reply;
use sbc_contract::{ComponentCommand, DynCore, Input, ResolveId, WallClock};
use sbc_edge::shard::command::Command;
use sbc_edge::shard::shards::Shards;
use sbc_files::time::{offset_ms, unix_ms};
use sbc_store::feed::Feed;
use tokio::sync::Notify;
use tokio::time::{sleep, sleep_until};

/// The shortest time between two turns, so that a busy node handles many changes in one.
pub const TURN: Duration = Duration::from_millis(4);
/// The inputs that may wait for room in the queue of one shard. Further ones are dropped.
const BACKLOG_MAX: usize = 1_000_000;

/// Reads the clocks. The offset is missing only on a member that has never had a lease. A machine whose rows
/// keep the offset with their times runs meanwhile, because such a node may take calls.
pub fn clock(cluster: Option<&Handle>) -> WallClock {
    let at = Instant::now();
    match cluster.map(|cluster| cluster.clock().now()) {
        Some(now) => WallClock { at, unix_ms: now.unix_ms, offset_ms: now.offset_ms },
        None => WallClock { at, unix_ms: unix_ms(), offset_ms: offset_ms() },
    }
}

/// The inputs that wait for a machine's next turn.
pub struct Inbox<I> {
    inputs: Mutex<Vec<I>>,
    inputs_max: usize,
    wake: Notify,
}

impl<I> Inbox<I> {
    pub fn new(inputs_max: usize) -> Inbox<I> {
        Inbox { inputs: Mutex::default(), inputs_max, wake: Notify::new() }
    }

    /// Ask this before pushing an input whose number nothing else bounds.
    pub fn has_room(&self) -> bool {
        self.inputs.lock().len() < self.inputs_max
    }

    pub fn is_empty(&self) -> bool {
        self.inputs.lock().is_empty()
    }

    pub fn push(&self, input: I) {
        self.inputs.lock().push(input);
        self.wake();
    }

    /// Causes a turn for updates that wait elsewhere.
    pub fn wake(&self) {
        self.wake.notify_one();
    }

    pub fn take(&self) -> Vec<I> {
        take(&mut *self.inputs.lock())
    }

    /// Waits for an input, and for at least a [`TURN`].
    pub async fn woken(&self) {
        sleep(TURN).await;
        self.wake.notified().await;
    }
}

/// When the next turn begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pace {
    /// After an input or the deadline. The machine is not in use, and ignores the log.
    Idle,
    /// Also after an entry of the log. Entries and the deadline wait for at least a [`TURN`].
    Batched,
    /// The same without that pause, because the machine waits for the end of a write.
    Urgent,
    /// At once, because an output has produced an input.
    Immediate,
    /// Never: [`Driver::run`] returns.
    Stopped,
}

/// Connects a state machine without I/O to its node. In each turn, [`Driver::run`] calls these methods from
/// the first to the last.
pub trait Machine: Send {
    type Output;

    /// Whether each event of the cluster, such as the end or the return of the lease, causes a turn.
    const FOLLOWS_LEASE: bool = false;

    /// Gives the machine the time, the updates of its rows, and all inputs that have arrived.
    fn handle(&mut self, driver: &mut Driver) -> impl Future<Output = ()> + Send;

    fn poll(&mut self) -> Option<Self::Output>;

    fn carry_out(&mut self, driver: &mut Driver, output: Self::Output);

    fn end_turn(&mut self) -> Pace;

    fn deadline(&self) -> Option<Instant>;

    /// Waits for an input. The log or the deadline may cancel the wait, which must lose no input.
    fn receive(&mut self) -> impl Future<Output = ()> + Send;
}

/// The host of a [`Machine`]: its rows, and its commands that wait for room in the queues of the shards.
pub struct Driver {
    pub feed: Feed,
    shards: Arc<Shards>,
    /// By shard.
    backlogs: Vec<VecDeque<Command<DynCore>>>,
}

impl Driver {
    pub fn new(feed: Feed, shards: Arc<Shards>) -> Driver {
        let backlogs = shards.handles.iter().map(|_| VecDeque::new()).collect();
        Driver { feed, shards, backlogs }
    }

    /// Runs a machine until it has stopped.
    pub async fn run<M: Machine>(&mut self, mut machine: M) {
        let mut events =
            if M::FOLLOWS_LEASE { self.feed.cluster().map(Handle::subscribe) } else { None };
        loop {
            machine.handle(self).await;
            while let Some(output) = machine.poll() {
                machine.carry_out(self, output);
            }
            let pace = match machine.end_turn() {
                Pace::Stopped => return,
                Pace::Immediate => continue,
                pace @ (Pace::Idle | Pace::Batched | Pace::Urgent) => pace,
            };
            let deadline = machine.deadline();
            let input = async {
                tokio::select! {
                    biased;
                    () = machine.receive() => {}
                    Some(_) = async { events.as_mut()?.next().await } => {}
                }
            };
            self.wait(pace, deadline, input).await;
        }
    }

    pub fn shards(&self) -> &Arc<Shards> {
        &self.shards
    }

    pub fn now(&self) -> WallClock {
        clock(self.feed.cluster())
    }

    /// Gives a shard an input, after all earlier ones. It never waits, so that the full queue of one shard does
    /// not hold up the calls of the others.
    pub fn give(&mut self, shard: usize, input: Input) {
        let Some(backlog) = self.backlogs.get_mut(shard).filter(|it| it.len() < BACKLOG_MAX) else {
            return;
        };
        backlog.push_back(Command::Input(input));
        if backlog.len() == BACKLOG_MAX {
            tracing::error!(shard, "a shard hangs, or is overloaded: further commands are dropped");
        }
    }

    pub fn send_command(&mut self, shard: usize, command: ComponentCommand) {
        self.give(shard, Input::Component(Box::new(command)));
    }

    pub fn command_all(&mut self, command: impl Fn() -> ComponentCommand) {
        (0..self.shards.len()).for_each(|shard| self.send_command(shard, command()));
    }

    /// Answers the query of a shard.
    pub fn reply(&mut self, shard: usize, id: ResolveId, reply: Reply) {
        self.give(shard, Input::Answered { id, reply });
    }

    /// Passes the inputs on to the shards. Returns whether some have found no room.
    fn flush(&mut self) -> bool {
        for (shard, backlog) in self.shards.handles.iter().zip(&mut self.backlogs) {
            while let Some(command) = backlog.pop_front() {
                if let Err(command) = shard.command(command) {
                    backlog.push_front(command);
                    break;
                }
            }
        }
        self.backlogs.iter().any(|backlog| !backlog.is_empty())
    }

    /// Ends a turn, and returns when the next is due: by `input`, by the log or by the machine's deadline.
    async fn wait(
        &mut self,
        pace: Pace,
        mut deadline: Option<Instant>,
        input: impl Future<Output = ()>,
    ) {
        // A shard does not signal that its queue has room again, so the next turn retries.
        if self.flush() {
            deadline = deadline.into_iter().chain([Instant::now() + TURN]).min();
        }
        let due = async {
            match deadline {
                Some(at) => sleep_until(at.into()).await,
                None => pending().await,
            }
        };
        let updates = async {
            if pace != Pace::Urgent {
                sleep(TURN).await;
            }
            tokio::select! {
                biased;
                () = self.feed.changed(), if pace != Pace::Idle => {}
                () = due => {}
            }
        };
        tokio::select! {
            biased;
            () = input => {}
            () = updates => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use sbc_contract::call_id::CallId;
    use sbc_edge::shard::queue::{Mailbox, mailbox_with};

    use super::*;

    fn next_call(mailbox: &Mailbox<DynCore>) -> Option<u64> {
        let Command::Input(Input::Component(command)) = mailbox.next_command()? else { panic!() };
        let ComponentCommand::NoCredit(CallId(call)) = *command else { panic!() };
        Some(call)
    }

    #[tokio::test]
    async fn a_full_shard_gets_its_commands_later_and_holds_up_no_other() {
        let (handles, mailboxes): (Vec<_>, Vec<_>) =
            (0..2).map(|_| mailbox_with(1, 1).unwrap()).unzip();
        let shards = Arc::new(Shards { handles, stats: Vec::new() });
        let mut driver = Driver::new(Feed::new(None, &[]), shards);
        for (shard, call) in [(0, 1), (0, 2), (0, 3), (1, 4)] {
            driver.send_command(shard, ComponentCommand::NoCredit(CallId(call)));
        }
        driver.wait(Pace::Idle, None, pending()).await;
        assert_eq!(next_call(&mailboxes[1]), Some(4));
        for call in 1..=3 {
            assert_eq!(next_call(&mailboxes[0]), Some(call));
            driver.wait(Pace::Idle, None, async {}).await;
        }
        assert_eq!(next_call(&mailboxes[0]), None);
    }
}
