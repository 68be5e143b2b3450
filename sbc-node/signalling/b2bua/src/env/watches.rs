//! The dialogs of a shard that components watch. The calls bound them.

use std::sync::Arc;

use hashbrown::{HashMap, HashSet};

use super::Env;
use crate::call::RecorderId;
use crate::contract::{Event, Output, WatchReport};

#[derive(Debug, Default)]
pub struct Watches {
    legs: HashSet<Arc<str>>,
    recorders: HashMap<RecorderId, Arc<str>>,
}

impl Watches {
    pub fn is_empty(&self) -> bool {
        self.legs.is_empty() && self.recorders.is_empty()
    }

    pub(crate) fn has_leg(&self, tag: &str) -> bool {
        self.legs.contains(tag)
    }
}

impl Env {
    pub fn report_watched(&mut self, report: WatchReport) {
        self.out.push_back(Output::Event(Event::Watched(Box::new(report))));
    }

    pub(crate) fn watch_dialog(&mut self, tag: Arc<str>) {
        let call = self.dialogs.call_of(&tag);
        if self.dialogs.find(&tag).is_some() {
            self.watches.legs.insert(tag.clone());
        } else if let (Some(_), Some(recorder)) = (call, RecorderId::of_tag(&tag)) {
            self.watches.recorders.insert(recorder, tag.clone());
        }
        self.report_watched(WatchReport::Dialog(tag, call));
    }

    /// A transfer has brought the leg with this tag into another call of this shard.
    pub(crate) fn report_moved_leg(&mut self, tag: &Arc<str>) {
        if self.watches.has_leg(tag) {
            self.watch_dialog(tag.clone());
        }
    }

    /// Reports the watched dialogs that this input has ended. One that has only changed its call stays.
    pub(super) fn report_ended_dialogs(&mut self) {
        let Watches { legs, recorders, .. } = &mut self.watches;
        if legs.is_empty() && recorders.is_empty() {
            return;
        }
        let mut ended: Vec<Arc<str>> =
            self.dialogs.gone_legs().filter_map(|tag| legs.take(tag)).collect();
        ended.extend(self.dialogs.gone_recorders().filter_map(|id| recorders.remove(&id)));
        for tag in ended {
            self.report_watched(WatchReport::Dialog(tag, None));
        }
    }
}
