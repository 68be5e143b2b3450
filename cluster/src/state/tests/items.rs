//! Items: found by name and by prefix, expire, and are absent before their format version.

use super::*;

fn names<'a>(items: impl Iterator<Item = (&'a [u8], &'a Item)>) -> Vec<&'a str> {
    items.map(|(name, _)| std::str::from_utf8(name).unwrap()).collect()
}

fn put(m: &mut Machine, name: &str, ttl: Option<Duration>) -> CommandResult {
    m.write(1, Command::put_item(name.as_bytes(), ttl, Bytes::from_static(b"x")))
}

fn clock(m: &mut Machine, now_ms: u64) {
    m.system(Op::Clock(pb::Clock { now_ms, wall_clocks: None }));
}

#[test]
fn items_are_found_by_name_and_by_prefix_in_order() {
    let mut m = Machine::of(ITEMS);
    for name in ["msg/alice/2", "msg/bob/1", "msg/alice/1", "user/alice", "msg/alice2/1"] {
        assert_eq!(put(&mut m, name, None), DONE);
    }
    assert_eq!(&*m.tables.item(b"user/alice").unwrap().value, b"x");
    assert_eq!(m.tables.item(b"user/bob"), None);
    assert_eq!(names(m.tables.items(b"msg/alice/")), ["msg/alice/1", "msg/alice/2"]);
    let mut all = names(m.tables.items(b"msg/"));
    all.sort_unstable();
    assert_eq!(all, ["msg/alice/1", "msg/alice/2", "msg/alice2/1", "msg/bob/1"]);
    assert_eq!(m.write(2, Command::delete_item(b"msg/bob/1")), DONE);
    assert_eq!(m.write(2, Command::delete_item(b"msg/bob/1")), NOTHING);
    assert_eq!(names(m.tables.items(b"msg/bob/")), [""; 0]);
}

#[test]
fn items_expire_and_a_reader_sees_each_change() {
    let mut m = Machine::of(ITEMS);
    let mut cursor = ChangeCursor::default();
    assert_eq!(m.tables.items_since(&mut cursor, 9), None, "the first look reads all");
    put(&mut m, "sub/a", Some(Duration::from_secs(5)));
    put(&mut m, "sub/b", None);
    let changed = |m: &Machine, cursor: &mut ChangeCursor| -> Vec<String> {
        let keys = m.tables.items_since(cursor, 9).unwrap();
        keys.iter().map(|key| String::from_utf8_lossy(&key.0).into_owned()).collect()
    };
    assert_eq!(changed(&m, &mut cursor), ["sub/a", "sub/b"]);
    clock(&mut m, 5_000);
    assert_eq!(m.tables.item(b"sub/a"), None, "expired, perhaps not yet swept");
    for second in 6..40 {
        clock(&mut m, second * 1_000);
    }
    assert_eq!(m.tables.len(Table::Items), 1, "swept");
    assert!(m.tables.item(b"sub/b").is_some(), "stays until it is deleted");
    assert_eq!(changed(&m, &mut cursor), ["sub/a"]);
}

#[test]
fn names_and_values_have_limits() {
    let mut m = Machine::of(ITEMS);
    let malformed = CommandResult::Rejected(Rejection::Malformed);
    assert_eq!(put(&mut m, "", None), malformed);
    assert_eq!(put(&mut m, &"n".repeat(129), None), malformed);
    let long = Bytes::from(vec![0; 64 * 1024 + 1]);
    assert_eq!(m.write(1, Command::put_item(b"n", None, long)), malformed);
}

/// A cluster with a member of the former release has no items, and a snapshot without them opens there.
#[test]
fn items_exist_only_while_all_members_read_them() {
    let mut m = Machine::of(ITEMS - 1);
    assert_eq!(put(&mut m, "sub/a", None), CommandResult::Rejected(Rejection::Unknown));
    let mut m = Machine::of(ITEMS);
    let before = m.tables.len(Table::Items);
    put(&mut m, "sub/a", None);
    m.system(Op::SetFormat(pb::SetFormat { id: 2, format: ITEMS - 1 }));
    assert_eq!(m.tables.len(Table::Items), before);
    let bytes = snapshot(&m.tables);
    let (tables, _) = Tables::restore(&mut bytes.as_slice(), ITEMS - 1).unwrap();
    assert_eq!(tables.digest(), m.tables.digest());
}
