//! A wholesale node, with a trunk, a group and routes for each customer.

use std::fmt::Write as _;

use super::*;

/// Comparing all pairs of their routes, and looking each name up in a list, would take many minutes.
const CUSTOMERS: usize = 4_000;

fn wholesale(max_calls: u32) -> Config {
    let mut text = String::from(
        "[[interface]]\nname = \"a\"\nlisten = [\"udp://192.0.2.1\"]\n\
         media = { ports = \"20000-29999\" }\n\
         [[trunk]]\nname = \"carrier\"\ninterface = \"a\"\npeers = [\"192.0.2.2\"]\n",
    );
    for n in 0..CUSTOMERS {
        let (high, low) = (n / 256, n % 256);
        write!(
            text,
            "[[trunk]]\nname = \"t{n}\"\ninterface = \"a\"\npeers = [\"10.0.{high}.{low}\"]\n\
             max-calls = {max_calls}\n\
             [[group]]\nname = \"g{n}\"\ntrunks = [\"t{n}\"]\n\
             [[route]]\nrealm = [\"a\"]\nruri = [\"+49{n:06}\"]\ntarget = \"g{n}\"\n\
             [[route]]\nsource = [\"t{n}\"]\ntarget = \"carrier\"\n"
        )
        .unwrap();
    }
    text.push_str("[[route]]\nsource = [\"carrier\"]\nruri = [\"+490000017\"]\nreject = 404\n");
    let around = Surroundings {
        base: Path::new("/"),
        env: &|_| None,
        hostname: "n",
        cores: 1,
        interfaces: &[],
    };
    check_in(&text, &around).unwrap()
}

#[test]
fn thousands_of_customers_are_checked_and_compared() {
    let (old, new) = (wholesale(1), wholesale(2));
    let [mistake] = &new.mistakes[..] else { panic!("{:?}", new.mistakes) };
    assert!(mistake.message.contains("is never reached: \"route-3\""), "{mistake}");
    assert!(new.new_mistakes(&old).is_empty());
    assert_eq!(diff::diff(&old, &new).len(), CUSTOMERS);
}

#[test]
fn a_change_of_a_class_is_one_difference_however_many_trunks_it_has() {
    let provisioned = (0..CUSTOMERS).fold(String::new(), |mut text, n| {
        let peer = format!("10.0.{}.{}", n / 256, n % 256);
        write!(text, "[[trunk]]\nname = \"t{n}\"\nclass = \"c\"\npeers = \"{peer}\"\n").unwrap();
        text
    });
    let [old, new] = [1, 2].map(|max_calls| {
        let document = format!(
            "[[class]]\nname = \"c\"\ninterface = \"inside\"\nmax-calls = {max_calls}\n\
             translate-in = {{ match = '^0(\\d+)$', replace = \"+49$1\" }}\n\
             [[route]]\nsource = \"c\"\nnumbers = true\n"
        );
        let files = &std::collections::BTreeMap::new();
        let version = documents::Version { document: &document, provisioned: &provisioned, files };
        documents::load(MINIMAL, Path::new("/"), &version, &[]).unwrap()
    });
    assert_eq!(new.routing.trunks[CUSTOMERS - 1].limits.max_calls, Some(2));
    assert_eq!(diff::diff(&old, &new).len(), 1);
}
