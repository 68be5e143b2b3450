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
