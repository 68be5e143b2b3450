//! The media services of a call in its record.

use sbc_contract::media::{Play, PlayMode};
use sbc_contract::{ReplicatedServices, ReplicatedSideServices};
use sbc_proto::record::v1 as wire;

/// `None` for a call without services.
pub(super) fn services_out(services: &ReplicatedServices) -> Option<wire::Services> {
    if *services == ReplicatedServices::default() {
        return None;
    }
    let [a, b] = services.sides.each_ref().map(|side| {
        Some(wire::SideServices {
            play: side.play.as_ref().map(|play| wire::Play {
                sound: play.sound.to_string(),
                began_ms: play.began_ms,
                repeat: play.repeat,
                mode: mode_out(play.mode).into(),
            }),
            listens: side.listens,
            gathers: side.gathers,
        })
    });
    Some(wire::Services { converts: services.converts, a, b })
}

pub(super) fn services_in(services: Option<wire::Services>) -> ReplicatedServices {
    let wire::Services { converts, a, b } = services.unwrap_or_default();
    let sides = [a, b].map(Option::unwrap_or_default).map(|side| ReplicatedSideServices {
        play: side.play.map(|play| Play {
            mode: mode_in(play.mode()),
            sound: play.sound.into(),
            began_ms: play.began_ms,
            repeat: play.repeat,
        }),
        listens: side.listens,
        gathers: side.gathers,
    });
    ReplicatedServices { converts, sides }
}

fn mode_out(mode: PlayMode) -> wire::PlayMode {
    match mode {
        PlayMode::Replace => wire::PlayMode::Replace,
        PlayMode::Fill => wire::PlayMode::Fill,
        PlayMode::Until => wire::PlayMode::Until,
    }
}

fn mode_in(mode: wire::PlayMode) -> PlayMode {
    match mode {
        wire::PlayMode::Replace => PlayMode::Replace,
        wire::PlayMode::Fill => PlayMode::Fill,
        wire::PlayMode::Until => PlayMode::Until,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
