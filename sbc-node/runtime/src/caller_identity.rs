//! The lists of screening rules, and the metrics and alarms of these rules and of signing services.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_contract::routing::{Table, Trunk};
use sbc_policy::screening_lists::LISTS;

use crate::component::Component;
use crate::in_force::InForce;

/// The calls in a row that a service has not signed, from which on it has an alarm.
const ALARM_AFTER: u64 = 3;

pub(crate) struct CallerIdentity {
    in_force: Arc<InForce>,
}

impl CallerIdentity {
    pub(crate) fn new(in_force: Arc<InForce>) -> CallerIdentity {
        CallerIdentity { in_force }
    }
}

fn signing_services(table: &Table) -> impl Iterator<Item = &Arc<Trunk>> {
    let names: BTreeSet<&str> =
        table.trunks().filter_map(|it| it.config.signed_by.as_deref()).collect();
    names.into_iter().filter_map(|name| table.trunk_by_name(name))
}

impl Component for CallerIdentity {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("screening lists", LISTS.watch()));
    }

    fn alarms(&self) -> Vec<Alarm> {
        let running = self.in_force.load();
        let active: Vec<_> = running.core.routing.screening().conditions().collect();
        let mut alarms = LISTS.alarms(Instant::now(), SystemTime::now(), &active);
        for service in signing_services(&running.core.routing) {
            if let Some((count @ ALARM_AFTER.., cause)) = service.signing_counts().failures() {
                let subject = format!("signing service {}", service.name());
                let problem = format!("it has not signed the last {count} calls: {cause}");
                alarms.push(Alarm::new(AlarmKind::Service, subject, problem));
            }
        }
        alarms
    }
}

impl Source for CallerIdentity {
    fn samples(&self, out: &mut Vec<Sample>) {
        let running = self.in_force.load();
        let table = &running.core.routing;
        let active: Vec<_> = table.screening().conditions().collect();
        LISTS.samples(&active, out);
        for (rule, count) in table.screening().counts() {
            samples! { out;
                /// Calls that a `[[screen]]` has fitted.
                counter "sbc_screened_calls" {rule: rule.name, action: rule.action.as_str()} = count;
            }
        }
        for service in signing_services(table) {
            let counts = service.signing_counts();
            let all = [
                ("signed", &counts.signed),
                ("declined", &counts.declined),
                ("failed", &counts.failed),
            ];
            for (result, count) in all {
                samples! { out;
                    /// Calls submitted to the signing service of `signed-by`. `declined`: it answered 603.
                    counter "sbc_signing_requests" {trunk: service.name(), result} = count;
                }
            }
        }
    }
}
