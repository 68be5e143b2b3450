//! Versions of the configuration: the chain, the confirmation, the limits, and the format.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::*;

const MINUTE_MS: u64 = 60_000;
const MIB: u32 = 1024 * 1024;

fn rejected(why: Rejection) -> CommandResult {
    CommandResult::Rejected(why)
}

fn sized(name: u8, packed_size: u32) -> Content {
    Content { hash: [name; 32], size: 1, packing: 7, packed_size }
}

fn content(name: u8) -> Content {
    sized(name, 10)
}

fn manifest_of(document: Content, provisioned: Content) -> Manifest {
    Manifest { operator: Arc::new(OperatorPart { document, files: BTreeMap::new() }), provisioned }
}

fn manifest(document: u8, provisioned: u8) -> Manifest {
    manifest_of(content(document), content(provisioned))
}

fn change(parent: u64, manifest: Manifest) -> Change {
    Change {
        parent,
        manifest,
        author: "alice".to_owned(),
        message: String::new(),
        confirm_within: None,
        rows: Vec::new(),
        rows_seen: None,
    }
}

fn row(name: &'static str, value: Option<&'static str>) -> RowWrite {
    RowWrite::new(name.into(), value.map(Bytes::from))
}

impl Machine {
    fn stage(&mut self, content: &Content) {
        let data = vec![content.hash[0]; content.packed_size as usize];
        for (part, data) in (0..).zip(data.chunks(PART_BYTES as usize)) {
            let put = Command::put_content(content, part, Bytes::copy_from_slice(data));
            assert!(self.write(1, put).is_applied());
        }
    }

    fn commit(&mut self, change: Change) -> CommandResult {
        self.write(1, Command::commit_configuration(change, 5))
    }

    /// Stages a manifest, and commits it on the version in force.
    fn change(&mut self, manifest: Manifest, confirm_within_ms: Option<u64>) -> CommandResult {
        manifest.contents().for_each(|content| self.stage(content));
        let confirm_within = confirm_within_ms.map(Duration::from_millis);
        self.commit(Change { confirm_within, ..change(self.tables.versions().number(), manifest) })
    }

    fn numbers(&self) -> Vec<u64> {
        self.tables.versions().iter().map(|version| version.number).collect()
    }

    fn in_force(&self) -> Manifest {
        self.tables.versions().in_force().unwrap().manifest.clone()
    }

    fn has(&self, content: &Content) -> bool {
        (0..content.parts()).all(|part| self.tables.versions().part(content, part).is_some())
    }
}

#[test]
fn a_commit_needs_its_parent_in_force_and_every_part_of_its_contents() {
    let mut m = Machine::of(VERSIONS);
    let long = sized(1, PART_BYTES + 1);
    let first = manifest_of(long, content(2));
    m.stage(&content(2));
    m.write(1, Command::put_content(&long, 1, Bytes::from_static(b"x")));
    assert_eq!(m.commit(change(0, first.clone())), rejected(Rejection::NotFound));
    let short = Command::put_content(&long, 0, Bytes::from_static(b"x"));
    assert_eq!(m.write(1, short), rejected(Rejection::Malformed));
    m.stage(&long);
    assert_eq!(m.commit(change(1, first.clone())), rejected(Rejection::Conflict));
    assert_eq!(m.commit(change(0, first.clone())), DONE);
    assert_eq!(m.commit(change(0, first.clone())), rejected(Rejection::Conflict));
    assert_eq!(m.commit(change(1, first)), NOTHING, "an unchanged manifest makes no version");
    assert_eq!(m.numbers(), [1]);
}

#[test]
fn only_contents_without_a_version_are_removed_after_an_hour() {
    let mut m = Machine::of(VERSIONS);
    m.change(manifest(1, 2), None);
    m.stage(&content(1));
    m.stage(&content(3));
    m.clock(59 * MINUTE_MS);
    assert!(m.has(&content(3)));
    m.clock(60 * MINUTE_MS);
    assert!(!m.has(&content(3)));
    assert!(m.has(&content(1)), "staging it again does not shorten its life");
    assert_eq!(m.commit(change(1, manifest(3, 2))), rejected(Rejection::NotFound));
}

#[test]
fn a_take_back_keeps_the_customers_however_many_versions_they_made() {
    let mut m = Machine::of(VERSIONS);
    assert_eq!(m.change(manifest(1, 10), Some(1)), rejected(Rejection::Malformed));
    m.change(manifest(1, 10), None);
    m.change(manifest(2, 10), Some(5 * MINUTE_MS));
    assert_eq!(m.change(manifest(3, 10), None), rejected(Rejection::Unconfirmed));
    for customers in 11..=130 {
        assert_eq!(m.change(manifest(2, customers), None), DONE);
    }
    m.clock(5 * MINUTE_MS - 1);
    assert_eq!(m.in_force(), manifest(2, 130));
    let applied = m.system(Op::Clock(pb::Clock { now_ms: 5 * MINUTE_MS, wall_clocks: None }));
    assert_eq!(applied.effects, [Effect::Versions]);
    assert_eq!(m.in_force(), manifest(1, 130));
    assert!(m.has(&content(1)));
    assert!(!m.has(&content(10)), "only dropped versions named it");
    assert_eq!(m.tables.versions().in_force().unwrap().takes_back, Some(2));
    assert_eq!(m.numbers(), Vec::from_iter(24..=123));
    assert_eq!(m.write(2, Command::confirm_configuration(2)), rejected(Rejection::NotFound));
}

#[test]
fn a_confirmation_or_a_rollback_ends_the_wait() {
    let mut m = Machine::of(VERSIONS);
    m.change(manifest(1, 10), None);
    m.change(manifest(2, 10), Some(MINUTE_MS));
    assert_eq!(m.write(2, Command::confirm_configuration(1)), rejected(Rejection::NotFound));
    assert_eq!(m.write(2, Command::confirm_configuration(2)), DONE);
    m.change(manifest(3, 10), Some(MINUTE_MS));
    assert_eq!(m.change(manifest(2, 10), None), DONE);
    m.clock(2 * MINUTE_MS);
    assert_eq!(m.numbers(), [1, 2, 3, 4]);
    assert_eq!(m.in_force(), manifest(2, 10));
}

#[test]
fn versions_and_staged_contents_have_limits_of_size() {
    let mut m = Machine::of(VERSIONS);
    let large = |name| manifest_of(sized(name, 15 * MIB), content(0));
    let too_large = manifest_of(sized(1, 16 * MIB), content(0));
    assert_eq!(m.commit(change(0, too_large)), rejected(Rejection::Full));
    for name in 1..=5 {
        m.clock(u64::from(name));
        m.stage(&large(name).operator.document);
    }
    assert!(!m.has(&large(1).operator.document), "the oldest made room");
    m.stage(&content(0));
    for name in 2..=5 {
        assert_eq!(m.commit(change(u64::from(name) - 2, large(name))), DONE);
    }
    assert_eq!(m.change(large(6), None), DONE);
    assert_eq!(m.numbers(), [2, 3, 4, 5]);
    assert!(!m.has(&large(2).operator.document));
}

#[test]
fn rows_and_versions_that_were_checked_against_each_other_cannot_cross() {
    let mut m = Machine::of(VERSIONS);
    m.change(manifest(1, 2), None);
    let number = || vec![row("number/1", Some("acme"))];
    assert_eq!(m.write(1, Command::write_rows(Some(0), number())), rejected(Rejection::Conflict));
    let seen = m.tables.versions().row_writes();
    assert_eq!(m.write(1, Command::write_rows(Some(1), number())), DONE);
    m.stage(&content(3));
    let rows = vec![row("number/1", None), row("number/2", Some("beta"))];
    let removal = Change { rows, rows_seen: Some(seen), ..change(1, manifest(1, 3)) };
    assert_eq!(m.commit(removal.clone()), rejected(Rejection::Conflict));
    assert!(m.tables.item(b"number/2").is_none());
    assert_eq!(m.commit(Change { rows_seen: Some(seen + 1), ..removal }), DONE);
    assert!(m.tables.item(b"number/1").is_none() && m.tables.item(b"number/2").is_some());
    let half_bad = vec![row("number/3", Some("acme")), row("", None)];
    assert_eq!(m.write(1, Command::write_rows(None, half_bad)), rejected(Rejection::Malformed));
    assert!(m.tables.item(b"number/3").is_none());
}

#[test]
fn rows_are_written_only_if_each_has_the_expected_value() {
    let mut m = Machine::of(VERSIONS);
    let mut write = |old: &[u8], new| {
        let rows = vec![row("b/2", new), row("b/1", new).in_place_of(old)];
        m.write(1, Command::write_rows(None, rows))
    };
    assert_eq!(write(b"", Some("one")), DONE);
    assert_eq!(write(b"", Some("two")), rejected(Rejection::Conflict));
    assert_eq!(write(b"one", Some("three")), DONE);
    assert_eq!(write(b"one", None), rejected(Rejection::Conflict));
    assert_eq!(m.tables.item(b"b/2").map(|item| &*item.value), Some(&b"three"[..]));
}

#[test]
fn a_restore_replaces_the_history_from_its_latest_version_backwards() {
    let mut m = Machine::of(VERSIONS);
    m.change(manifest(1, 2), None);
    let seed = m.tables.versions().in_force().unwrap().clone();
    let restore = |m: &mut Machine, parent, number, document| {
        m.stage(&content(document));
        let version = Version { number, manifest: manifest(document, 2), ..seed.clone() };
        m.write(1, Command::restore_configuration(parent, &version))
    };
    assert_eq!(restore(&mut m, 1, 42, 4), DONE);
    assert_eq!(restore(&mut m, 42, 40, 3), rejected(Rejection::Conflict), "a gap");
    assert_eq!(restore(&mut m, 42, 41, 3), DONE);
    assert_eq!(m.numbers(), [41, 42]);
    assert_eq!(m.in_force(), manifest(4, 2));
    assert!(!m.has(&content(1)));
}

#[test]
fn versions_exist_only_when_all_members_read_them_and_then_none_goes_back() {
    let mut m = Machine::of(VERSIONS);
    let go_back = || Op::SetFormat(pb::SetFormat { id: 2, format: ITEMS });
    let put = Command::put_content(&sized(1, 1), 0, Bytes::from_static(b"x"));
    let written_before = m.entry(1, 1, put);
    assert_eq!(m.system(go_back()).outcome, Some(DONE));
    assert_eq!(m.apply(written_before).outcome, Some(rejected(Rejection::Unknown)));
    assert_eq!(m.write(1, Command::write_rows(None, Vec::new())), rejected(Rejection::Unknown));
    assert!(Tables::restore(&mut snapshot(&m.tables).as_slice(), ITEMS).is_ok());

    let mut m = Machine::of(VERSIONS);
    m.change(manifest(1, 2), None);
    assert_eq!(m.system(go_back()).outcome, Some(rejected(Rejection::Format)));
    assert!(Tables::restore(&mut snapshot(&m.tables).as_slice(), ITEMS).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn kept_versions_are_whole_and_a_snapshot_changes_nothing(
        steps in prop::collection::vec((0u8..7, 0u8..4, 0u8..4), 1..40),
        restarted_at in 0usize..40,
    ) {
        let mut machines = [Machine::of(VERSIONS), Machine::of(VERSIONS)];
        for (n, (kind, a, b)) in steps.into_iter().enumerate() {
            if n == restarted_at {
                let bytes = snapshot(&machines[1].tables);
                machines[1].tables = Tables::restore(&mut bytes.as_slice(), VERSIONS).unwrap().0;
            }
            for m in &mut machines {
                let number = m.tables.versions().number();
                match kind {
                    0 => m.stage(&content(a)),
                    1 => _ = m.commit(change(number, manifest(a, b))),
                    2 => _ = m.change(manifest(a, b), None),
                    3 => _ = m.change(manifest(a, b), Some(30 * MINUTE_MS)),
                    4 => _ = m.write(1, Command::confirm_configuration(number)),
                    5 => _ = m.write(1, Command::write_rows(Some(number), vec![row("n", None)])),
                    _ => m.clock(m.tables.clock_ms() + u64::from(a) * 20 * MINUTE_MS),
                }
                prop_assert!(m.tables.versions().contents().all(|content| m.has(content)));
                prop_assert_eq!(m.numbers(), Vec::from_iter(1..=m.tables.versions().number()));
            }
            prop_assert_eq!(machines[0].tables.digest(), machines[1].tables.digest());
        }
    }
}
