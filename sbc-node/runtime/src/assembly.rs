//! A node while it is assembled. Each subsystem has one function that takes from it what earlier
//! subsystems have made, and adds its own parts. `sbc-node` has the list of these functions.

use std::any::{Any, TypeId, type_name};
use std::cell::RefCell;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use sbc_base::metrics::Source;
use sbc_base::supervisor::supervised;
use sbc_config::Config;
use sbc_contract::Event;
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::metrics::{CallMetrics, Metrics};
use sbc_store::beat::Beat;

use crate::component::{Component, Components};
use crate::ports::{Port, Ports};

/// Use it inside the runtime, on a thread that may block.
pub struct Assembly {
    /// The node's own file.
    pub path: PathBuf,
    /// Only the machine's part is final until the cluster's version has been chosen.
    pub config: Config,
    /// Their queues take input already, but the shards run only after [`Assembly::start`].
    pub shards: Arc<Shards>,
    pub metrics: Metrics,
    pub events: EventHub,
    /// `None` on a node alone. So it is on a witness, whose components would take the rows of the nodes'
    /// queues, sessions and users for obsolete, because its configuration is empty.
    pub member: Option<sbc_cluster::Handle>,
    pub(crate) beat: Beat,
    pub(crate) components: Components,
    ports: Vec<Arc<dyn Port>>,
    starts: Vec<Box<dyn FnOnce()>>,
    /// At most one of each type.
    parts: Vec<Box<dyn Any>>,
    /// The types of parts that a subsystem has done without.
    missed: RefCell<Vec<TypeId>>,
}

impl Assembly {
    pub fn new(path: PathBuf, config: Config, shards: Arc<Shards>) -> Assembly {
        let calls = Arc::new(CallMetrics::default());
        let metrics = Metrics::new(&calls);
        Assembly {
            path,
            config,
            shards,
            ports: Vec::new(),
            events: metrics.with(EventHub::default()),
            metrics,
            member: None,
            beat: Beat::starting_now(),
            components: Components::default(),
            starts: Vec::new(),
            parts: vec![Box::new(calls)],
            missed: RefCell::default(),
        }
    }

    /// The id of this node in its cluster; 0 on a node alone.
    pub fn member_id(&self) -> u64 {
        self.member.as_ref().map_or(0, |member| member.id().0)
    }

    /// Offers a part to later subsystems, which ask for it by its type.
    pub fn put<T: Any>(&mut self, part: T) {
        let name = type_name::<T>();
        assert!(!self.parts.iter().any(|other| other.is::<T>()), "{name} is made twice");
        assert!(!self.missed.borrow().contains(&TypeId::of::<T>()), "{name} is made too late");
        self.parts.push(Box::new(part));
    }

    /// A part that not every node has.
    pub fn find<T: Any + Clone>(&self) -> Option<T> {
        self.parts[self.position_of::<T>()?].downcast_ref().cloned()
    }

    /// # Errors
    /// No earlier subsystem has made this part.
    pub fn get<T: Any + Clone>(&self) -> anyhow::Result<T> {
        self.find().with_context(missing::<T>)
    }

    /// Removes a part that has only one user.
    ///
    /// # Errors
    /// No earlier subsystem has made this part.
    pub fn take<T: Any>(&mut self) -> anyhow::Result<T> {
        let part = self.position_of::<T>().and_then(|at| self.parts.remove(at).downcast().ok());
        part.map(|boxed| *boxed).with_context(missing::<T>)
    }

    fn position_of<T: Any>(&self) -> Option<usize> {
        let position = self.parts.iter().position(|part| part.is::<T>());
        if position.is_none() {
            self.missed.borrow_mut().push(TypeId::of::<T>());
        }
        position
    }

    /// Adds a component, and offers it as the part `Arc<C>`.
    pub fn add<C: Component + 'static>(&mut self, component: impl Into<Arc<C>>) -> Arc<C> {
        let component: Arc<C> = component.into();
        self.components.push(component.clone());
        self.put(Arc::clone(&component));
        let started = Arc::clone(&component);
        self.on_start(move || started.start());
        component
    }

    /// Adds a component and its metrics.
    pub fn add_with_metrics<C>(&mut self, component: impl Into<Arc<C>>) -> Arc<C>
    where
        C: Component + Source + 'static,
    {
        let component = self.add(component);
        self.metrics.with(component)
    }

    pub fn add_port(&mut self, port: Arc<dyn Port>) {
        let are_connected = self.parts.iter().any(|part| part.is::<Arc<Ports>>());
        assert!(!are_connected, "a port is added too late");
        self.ports.push(port);
    }

    /// Adds a port that only listens. It runs on the threads of the shards, so it must not wait.
    pub fn on_event(&mut self, listener: impl Fn(&Event) + Send + Sync + 'static) {
        self.add_port(Arc::new(Listener(listener)));
    }

    /// Makes the path from the shards to the ports of all earlier subsystems.
    pub fn connect_ports(&mut self) -> anyhow::Result<()> {
        let all = std::mem::take(&mut self.ports);
        self.put(Arc::new(Ports { all }));
        Ok(())
    }

    /// Keeps work for [`Assembly::start`], so that a node which cannot start never does it.
    pub fn on_start(&mut self, work: impl FnOnce() + 'static) {
        self.starts.push(Box::new(work));
    }

    /// Runs a task that must not end, from the start on.
    pub fn spawn(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.on_start(move || drop(tokio::spawn(supervised(name, task))));
    }

    /// Starts the components, from the first to the last. The listeners are open by now.
    pub fn start(&mut self) {
        self.starts.drain(..).for_each(|start| start());
    }
}

struct Listener<F>(F);

impl<F: Fn(&Event) + Send + Sync> Port for Listener<F> {
    fn event(&self, _shard: usize, event: &Event) {
        (self.0)(event);
    }
}

fn missing<T>() -> String {
    format!("no subsystem has made {}", type_name::<T>())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use parking_lot::Mutex;
    use tokio::runtime::{Builder, Runtime};

    use super::*;
    use crate::component::Activation;

    fn empty_node() -> Assembly {
        let text = "[[interface]]\nname = \"a\"\nlisten = \"udp://127.0.0.1:5060\"\n";
        let config = sbc_config::check(text, Path::new(".")).unwrap();
        let shards = Shards { handles: Vec::new(), stats: Vec::new() };
        Assembly::new(PathBuf::new(), config, Arc::new(shards))
    }

    struct Logging<const NUMBER: u8>(Arc<Mutex<Vec<String>>>);

    impl<const NUMBER: u8> Logging<NUMBER> {
        fn log(&self, step: &str) {
            self.0.lock().push(format!("{step} {NUMBER}"));
        }
    }

    impl<const NUMBER: u8> Component for Logging<NUMBER> {
        fn start(self: Arc<Self>) {
            self.log("start");
        }

        fn prepare(self: Arc<Self>, _: &Config, _: &Config) -> anyhow::Result<Activation> {
            self.log("prepare");
            Ok(Box::new(move || self.log("activate")))
        }

        fn stop(&self, _: &Runtime) {
            self.log("stop");
        }
    }

    #[test]
    fn components_start_and_change_in_the_order_of_the_list_and_prepare_and_stop_against_it() {
        let log = Arc::new(Mutex::default());
        let mut node = empty_node();
        node.add(Logging::<1>(Arc::clone(&log)));
        node.add(Logging::<2>(Arc::clone(&log)));
        assert!(log.lock().is_empty());
        node.start();
        node.components.prepare(&node.config, &node.config).unwrap()();
        node.components.stop(&Builder::new_current_thread().build().unwrap());
        assert_eq!(
            log.lock().join(", "),
            "start 1, start 2, prepare 2, prepare 1, activate 1, activate 2, stop 2, stop 1"
        );
    }

    #[test]
    fn a_part_is_found_by_its_type_until_it_is_taken() {
        let mut node = empty_node();
        node.put(7_u8);
        assert_eq!((node.find::<u8>(), node.find::<u16>()), (Some(7), None));
        assert_eq!(node.take::<u8>().unwrap(), 7);
        assert_eq!(node.get::<u8>().unwrap_err().to_string(), "no subsystem has made u8");
    }

    #[test]
    #[should_panic(expected = "u8 is made too late")]
    fn a_list_cannot_make_a_part_that_an_earlier_subsystem_has_done_without() {
        let mut node = empty_node();
        assert_eq!(node.find::<u8>(), None);
        node.put(7_u8);
    }
}
