//! The keys of an IMS core.

use sbc_contract::registrar::UpstreamMode;

use super::{good, problems_in};

const EXAMPLE: &str = include_str!("../../../../../deploy/examples/ims.toml");

#[test]
fn the_trunk_of_an_ims_core_has_its_domains_and_gets_every_register() {
    let config = good(EXAMPLE);
    let cores: Vec<_> = config.routing.trunks.iter().filter_map(|it| it.core.as_ref()).collect();
    let [core] = cores[..] else { panic!("{cores:?}") };
    assert!(core.has_domain("IMS.example") && core.ims.is_some());
    assert_eq!(config.registrar.as_ref().unwrap().policy.upstream[0].mode, UpstreamMode::Mirror);
}

#[test]
fn keys_that_contradict_an_ims_core_or_open_its_trust_domain_are_refused() {
    let (ims, phones) = ("ims = true\n", "name = \"phones\"\n");
    for (old, new, problem) in [
        (ims, "ims = true\nmode = \"aor\"\n", "its mode is"),
        (ims, "ims = true\nchallenges-all = true\n", "challenges-all does not apply"),
        (ims, "ims = true\nvisited-network = \"a\\r\\nb\"\n", "printable"),
        (ims, "visited-network = \"a\"\n", "needs ims"),
        ("trusted = true\n", "", "must be trusted"),
        (phones, "name = \"phones\"\ntrusted = true\n", "outside the trust domain"),
        (phones, "name = \"phones\"\ncharging-vector = true\n", "outside the trust domain"),
        (phones, "name = \"phones\"\nheaders.accept = [\"P-*\"]\n", "outside the trust domain"),
    ] {
        let problems = problems_in(&EXAMPLE.replace(old, new));
        assert!(matches!(&problems[..], [only] if only.contains(problem)), "{new}: {problems:?}");
    }
}
