//! The queues and agents of a run, and their configuration.

use std::time::Duration;

use crate::clock::{Dice, ms};
use crate::plan::{Bug, Plan};

pub(super) const QUEUES: [&str; 2] = ["600", "601"];
pub(super) const SLOT: &str = "701";
pub(super) const RING_TIME: Duration = ms(2_000);
/// The time after its key for which a callback is kept.
pub(super) const CALLBACK_WAIT: Duration = ms(15_000);
pub(super) const CALLBACK_KEY: char = '1';
/// The callers with this prefix go before all others.
pub(super) const URGENT: &str = "+49309";
pub(super) const URGENT_PRIORITY: u8 = 9;
/// The music of a queue or slot has its name.
pub(super) const GREETING: &str = "greeting";
pub(super) const PROMISE: &str = "promise";

/// The way in which an agent's phone takes a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    Answers,
    /// It sends this status to the unwanted callers, and answers the others.
    Blocks(u16),
    /// It is busy at its first call.
    BusyOnce,
    Declines(u16),
    RingsOut,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setting {
    None,
    DoNotDisturb,
    Forward,
    /// It does not take the agent out.
    ForwardToItsQueue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Device {
    /// A number behind the PBX.
    Outside,
    /// The phone of the registrant with this number, which comes and goes.
    Phone(usize),
    /// A user that never registers.
    None,
}

#[derive(Clone, Debug)]
pub(super) struct Agent {
    pub(super) name: String,
    pub(super) device: Device,
    pub(super) habit: Habit,
    pub(super) setting: Setting,
}

#[derive(Clone, Debug)]
pub(super) struct Queue {
    pub(super) priority: u8,
    has_greeting: bool,
    order: &'static str,
    wrap_up_ms: u64,
    pub(super) first_tier: Vec<usize>,
    pub(super) second_tier: Vec<usize>,
    pub(super) second_after: Duration,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Cast {
    pub(super) agents: Vec<Agent>,
    pub(super) queues: Vec<Queue>,
    misses_max: u32,
}

impl Agent {
    fn willing(number: usize, plan: &Plan, dice: &mut Dice) -> Agent {
        let has_phone = number < plan.registrants && dice.percent(50);
        let habit = match dice.index(100) {
            0..35 => Habit::Blocks(dice.pick(&[433, 433, 488, 603, 486])),
            35..45 => Habit::BusyOnce,
            _ => Habit::Answers,
        };
        let forwards = has_phone && dice.percent(20);
        Agent {
            name: if has_phone { format!("user{number}") } else { format!("30{number}") },
            device: if has_phone { Device::Phone(number) } else { Device::Outside },
            habit,
            setting: if forwards { Setting::ForwardToItsQueue } else { Setting::None },
        }
    }

    /// An agent that serves nobody.
    fn useless(number: usize, plan: &Plan, dice: &mut Dice) -> Agent {
        let device = if number < plan.registrants { Device::Phone(number) } else { Device::None };
        let name = format!("user{number}");
        let user = Agent { name, device, habit: Habit::Answers, setting: Setting::None };
        let declines = Habit::Declines(dice.pick(&[480, 486, 503, 603]));
        match dice.index(6) {
            0 => Agent { setting: Setting::DoNotDisturb, ..user },
            1 => Agent { setting: Setting::Forward, ..user },
            2 => Agent { name: "user8".to_owned(), device: Device::None, ..user },
            3 => Agent { habit: Habit::RingsOut, ..Agent::willing(number, plan, dice) },
            _ => Agent { habit: declines, ..Agent::willing(number, plan, dice) },
        }
    }

    pub(super) fn is_away(&self) -> bool {
        self.device == Device::None
            || matches!(self.setting, Setting::DoNotDisturb | Setting::Forward)
    }
}

impl Queue {
    fn draw(mut agents: Vec<usize>, priority: u8, dice: &mut Dice) -> Queue {
        let turns = dice.index(agents.len());
        agents.rotate_left(turns);
        let first = if dice.percent(50) { 1 + dice.index(agents.len()) } else { agents.len() };
        Queue {
            priority,
            has_greeting: dice.percent(20),
            order: dice.pick(&["longest-idle", "listed"]),
            wrap_up_ms: dice.pick(&[0, 100]),
            second_tier: agents.split_off(first),
            first_tier: agents,
            second_after: dice.pick(&[ms(0), ms(0), ms(1_500)]),
        }
    }

    /// The time that a caller waits at most until it may get this agent; `None` if that is not one of the queue.
    pub(super) fn wait_for(&self, agent: usize) -> Option<Duration> {
        if self.first_tier.contains(&agent) {
            return Some(Duration::ZERO);
        }
        self.second_tier.contains(&agent).then_some(self.second_after)
    }
}

impl Cast {
    /// All agents are in the first queue, and some in the second.
    pub(crate) fn draw(plan: &Plan, mut dice: Dice) -> Cast {
        if plan.agents == 0 {
            return Cast::default();
        }
        let dice = &mut dice;
        let mut agents: Vec<Agent> =
            (0..plan.agents).map(|n| Agent::willing(n, plan, dice)).collect();
        if dice.percent(60) {
            agents.push(Agent::useless(plan.agents, plan, dice));
        }
        let some = (0..agents.len()).filter(|agent| *agent == 0 || dice.percent(50)).collect();
        let priority = dice.pick(&[0, 5]);
        let first = Queue::draw((0..agents.len()).collect(), 0, dice);
        let queues = vec![first, Queue::draw(some, priority, dice)];
        Cast { agents, queues, misses_max: dice.pick(&[0, 1]) }
    }

    /// The entries for the queues, the slot, their sounds and their users.
    pub(crate) fn configuration(&self, bug: Option<Bug>) -> String {
        let mut text = String::new();
        for sound in QUEUES.into_iter().chain([SLOT, GREETING, PROMISE]) {
            text += &format!("[[sound]]\nname = \"{sound}\"\ntones = \"440/20\"\n");
        }
        for (name, queue) in QUEUES.into_iter().zip(&self.queues) {
            text += &self.queue_entry(name, queue, bug);
        }
        text += &format!(
            "[[park]]\nslots = \"{SLOT}\"\nmusic = \"{SLOT}\"\nring-back-after = \"1s\"\n\
             ring-time = \"{RING_TIME:?}\"\n"
        );
        for agent in self.agents.iter().filter(|agent| agent.device != Device::Outside) {
            let setting = match agent.setting {
                Setting::None => String::new(),
                Setting::DoNotDisturb => "do-not-disturb = true".to_owned(),
                Setting::Forward => "forward = \"399\"".to_owned(),
                Setting::ForwardToItsQueue => format!("forward = \"{}\"", QUEUES[0]),
            };
            text += &format!("[[user]]\nname = \"{}\"\n{setting}\n", agent.name);
        }
        text
    }

    fn queue_entry(&self, name: &str, queue: &Queue, bug: Option<Bug>) -> String {
        let names = |tier: &[usize]| Vec::from_iter(tier.iter().map(|it| &self.agents[*it].name));
        let Queue { priority, order, wrap_up_ms, .. } = queue;
        let (agents, misses_max) = (names(&queue.first_tier), self.misses_max);
        let mut text = format!(
            r#"[[queue]]
            name = "{name}"
            caller-id = "+4940{name}"
            agents = {agents:?}
            order = "{order}"
            music = "{name}"
            ring-time = "{RING_TIME:?}"
            wrap-up = "{wrap_up_ms}ms"
            max-misses = {misses_max}
            priority = {priority}
            priorities = [{{ callers = ["{URGENT}"], priority = {URGENT_PRIORITY} }}]
            callback = {{ key = "{CALLBACK_KEY}", accepted = "{PROMISE}", retry-after = "1s", max-wait = "{CALLBACK_WAIT:?}" }}
            "#
        );
        if queue.has_greeting {
            text += &format!("greeting = \"{GREETING}\"\n");
        }
        if !queue.second_tier.is_empty() {
            let after = if bug == Some(Bug::IdleTier) { ms(3_600_000) } else { queue.second_after };
            let (agents, after_ms) = (names(&queue.second_tier), after.as_millis());
            text += &format!("tiers = [{{ agents = {agents:?}, after = \"{after_ms}ms\" }}]\n");
        }
        text
    }
}
