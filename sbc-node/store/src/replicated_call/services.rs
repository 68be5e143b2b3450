//! The media services of a call in its record.

use sbc_contract::media::{Play, PlayMode};
use sbc_contract::{ReplicatedServices, ReplicatedSideServices};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields, take_or_default, variants};

fields! {
    ReplicatedServices <=> wire::Services { converts }
    write(services) { a: services.sides[0].to_wire(), b: services.sides[1].to_wire() }
    read(stored) { sides: [take_or_default(&mut stored.a)?, take_or_default(&mut stored.b)?] }
}

fields! { ReplicatedSideServices <=> wire::SideServices { play, listens, gathers } }

fields! { Play <=> wire::Play { sound, began_ms, repeat, mode } }

variants!(PlayMode <=> wire::PlayMode { Replace, Fill, Until } else Replace);

#[cfg(test)]
mod tests {
    use super::super::unless_default;
    use super::*;

    fn services_out(services: &ReplicatedServices) -> Option<wire::Services> {
        unless_default(services)
    }

    fn services_in(mut services: Option<wire::Services>) -> ReplicatedServices {
        take_or_default(&mut services).expect("readable")
    }

    #[test]
    fn services_are_read_as_they_were_written() {
        assert_eq!(services_out(&ReplicatedServices::default()), None);
        assert_eq!(services_in(None), ReplicatedServices::default());
        for mode in [PlayMode::Replace, PlayMode::Fill, PlayMode::Until] {
            let play = Some(Play { sound: "music".into(), began_ms: 7, repeat: true, mode });
            let a = ReplicatedSideServices { play, listens: true, gathers: false };
            let b = ReplicatedSideServices { play: None, listens: false, gathers: true };
            let services = ReplicatedServices { converts: true, sides: [a, b] };
            assert_eq!(services_in(services_out(&services)), services);
        }
    }
}
