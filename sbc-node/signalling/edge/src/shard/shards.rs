//! All shards of a node, as the rest of the process reaches them.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_contract::media::Anchor;
use sbc_contract::{ComponentCommand, DynCore, Input};
use tokio::sync::oneshot;

use super::command::Command;
use super::queue::Handle;
use crate::telemetry::shard_stats::ShardStats;

/// The time that a shard may take to answer a query.
const ANSWER_TIME: Duration = Duration::from_secs(2);
/// The time for which a command to a shard with a full queue is retried.
const OFFER_TIME: Duration = Duration::from_secs(5);

/// The queues and counters of all shards.
pub struct Shards {
    pub handles: Vec<Handle<DynCore>>,
    pub stats: Vec<Arc<ShardStats>>,
}

impl Shards {
    /// The number of shards.
    #[expect(clippy::len_without_is_empty, reason = "a node has at least one shard")]
    pub fn len(&self) -> usize {
        self.handles.len()
    }

    /// Runs `f` on any shard, so that work spreads over all of them. `None` if the shard does not answer in
    /// time.
    pub async fn ask_any<T: Send + 'static>(
        &self,
        f: impl FnOnce(&mut DynCore, Instant, &mut dyn Anchor) -> T + Send + 'static,
    ) -> Option<T> {
        let at = rand::random::<u32>() as usize % self.handles.len().max(1);
        let handle = self.handles.get(at)?;
        let (command, receiver) = query(f);
        self.offer(handle, command).await;
        tokio::time::timeout(ANSWER_TIME, receiver).await.ok()?.ok()
    }

    /// Runs `f` on every shard. A shard that does not answer in time is logged
    /// and left out of the result.
    pub async fn ask<T: Send + 'static>(
        &self,
        f: impl Fn(&mut DynCore, Instant, &mut dyn Anchor) -> T + Clone + Send + 'static,
    ) -> Vec<(usize, T)> {
        let mut pending = Vec::new();
        for (index, handle) in self.handles.iter().enumerate() {
            let (command, receiver) = query(f.clone());
            self.offer(handle, command).await;
            pending.push((index, receiver));
        }
        let mut answers = Vec::new();
        for (index, receiver) in pending {
            match tokio::time::timeout(ANSWER_TIME, receiver).await {
                Ok(Ok(answer)) => answers.push((index, answer)),
                Ok(Err(_)) | Err(_) => tracing::warn!(shard = index, "no answer from a shard"),
            }
        }
        answers
    }

    /// Runs `f` on every shard whose queue has room, and returns the answers that come within `time`.
    pub async fn ask_within<T: Send + 'static>(
        &self,
        time: Duration,
        f: impl Fn(&mut DynCore, Instant, &mut dyn Anchor) -> T + Clone + Send + 'static,
    ) -> Vec<(usize, T)> {
        let until = tokio::time::Instant::now() + time;
        let mut pending = Vec::new();
        for (index, handle) in self.handles.iter().enumerate() {
            let (command, receiver) = query(f.clone());
            if handle.command(command).is_ok() {
                pending.push((index, receiver));
            }
        }
        let mut answers = Vec::new();
        for (index, receiver) in pending {
            if let Ok(Ok(answer)) = tokio::time::timeout_at(until, receiver).await {
                answers.push((index, answer));
            }
        }
        answers
    }

    /// The first shard whose loop has stopped turning. A shard that is only too busy to answer in
    /// time is not stuck: restarting the node would end its calls.
    pub async fn stuck(&self) -> Option<usize> {
        let before: Vec<u64> = self.stats.iter().map(|stats| stats.turns.get()).collect();
        let answered = self.ask(|_, _, _| ()).await;
        let answers = |shard: usize| answered.iter().any(|(index, ())| *index == shard);
        let turned = |shard: usize, then: &u64| {
            self.stats.get(shard).is_some_and(|stats| stats.turns.get() != *then)
        };
        let mut all = before.iter().enumerate();
        all.find(|(shard, then)| !answers(*shard) && !turned(*shard, then)).map(|(shard, _)| shard)
    }

    /// Gives a shard the command of a component, and waits while its queue is full.
    pub async fn send_command(&self, shard: usize, command: ComponentCommand) {
        if let Some(handle) = self.handles.get(shard) {
            handle.put(Command::Input(Input::Component(Box::new(command)))).await;
        }
    }

    /// Gives every shard an input.
    pub async fn broadcast(&self, input: impl Fn() -> Input) {
        for handle in &self.handles {
            self.offer(handle, Command::Input(input())).await;
        }
    }

    /// Gives one shard a command. A shard whose queue stays full is logged, and the command dropped.
    pub async fn offer(&self, handle: &Handle<DynCore>, mut command: Command<DynCore>) {
        let until = Instant::now() + OFFER_TIME;
        while let Err(back) = handle.command(command) {
            if Instant::now() > until {
                tracing::error!("a shard takes no commands: it hangs, or is overloaded");
                return;
            }
            command = back;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// The number of calls on all shards.
    pub async fn call_count(&self) -> u64 {
        let answers = self.ask(|core, _, _| core.stats().calls).await;
        answers.iter().map(|(_, calls)| calls).sum()
    }

    /// Waits until no call is left; false when `until` comes first.
    pub async fn calls_gone(&self, until: Instant) -> bool {
        self.gone(until, Duration::from_millis(50), |core| core.stats().calls).await
    }

    /// Waits until no registration with a trunk is being removed; false when `until` comes first.
    pub async fn registrations_gone(&self, until: Instant) -> bool {
        self.gone(until, Duration::from_millis(20), |core| core.registrations_leaving()).await
    }

    /// Counts every so often, until no shard has anything left; false when `until` comes first.
    async fn gone<N: Default + PartialEq + Send + 'static>(
        &self,
        until: Instant,
        every: Duration,
        count: fn(&DynCore) -> N,
    ) -> bool {
        loop {
            let answers = self.ask(move |core, _, _| count(core)).await;
            if none_left(self.handles.len(), &answers) {
                return true;
            }
            if Instant::now() >= until {
                return false;
            }
            tokio::time::sleep(every).await;
        }
    }
}

/// The command that runs `f` on a shard, and the receiver of its result.
fn query<T: Send + 'static>(
    f: impl FnOnce(&mut DynCore, Instant, &mut dyn Anchor) -> T + Send + 'static,
) -> (Command<DynCore>, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    let job = Box::new(move |core: &mut DynCore, now: Instant, anchor: &mut dyn Anchor| {
        // The caller may have gone away.
        let _ = sender.send(f(core, now, anchor));
    });
    (Command::Job(job), receiver)
}

/// Whether all shards have answered that they have nothing left. A shard that is too busy to answer
/// may have something.
fn none_left<N: Default + PartialEq>(shards: usize, answers: &[(usize, N)]) -> bool {
    answers.len() == shards && answers.iter().all(|(_, left)| *left == N::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_does_not_answer_may_have_calls() {
        assert!(none_left(2, &[(0, 0u64), (1, 0)]));
        assert!(!none_left(2, &[(0, 0u64), (1, 3)]));
        assert!(!none_left(2, &[(1, 0u64)]));
    }
}
