//! Batches and patches: they change the tables as their commands would, one by one.

use super::*;
use crate::state::batch::Packer;
use crate::state::patch::Base;

fn write(value: &[u8]) -> pb::PutDialog {
    let id = Bytes::from_static(&[7; 16]);
    pb::PutDialog { id, group: 2, lookups: vec![7, 8], value: Bytes::copy_from_slice(value) }
}

fn whole(value: &[u8]) -> Op {
    Op::PutDialog(write(value))
}

fn patch(from: &[u8], to: &[u8]) -> Op {
    Op::PatchDialog(Base::of_write(&write(from)).patch(&write(to)).unwrap())
}

fn delete() -> Op {
    Command::delete_dialog(key(7)).0.op.unwrap()
}

fn packed(ops: impl IntoIterator<Item = Op>) -> pb::Batch {
    let mut packer = Packer::default();
    ops.into_iter().for_each(|op| packer.add(&pb::Command { op: Some(op) }));
    packer.finish()
}

fn entry(seq: u64, batch: pb::Batch) -> Bytes {
    let (version, prev, batch) = (BATCHES, seq - 1, Some(batch));
    let proposal =
        pb::Proposal { version, node: 1, boot: 1, seq, prev, epoch: 1, command: None, batch };
    proposal.encode_to_vec().into()
}

impl Machine {
    fn batch(&mut self, seq: u64, batch: pb::Batch) -> Vec<Applied> {
        self.index += 1;
        self.tables.apply(self.index, entry(seq, batch)).unwrap()
    }

    fn outcomes(&mut self, seq: u64, batch: pb::Batch) -> Vec<Option<CommandResult>> {
        self.batch(seq, batch).into_iter().map(|applied| applied.outcome).collect()
    }

    fn value(&self) -> Option<&[u8]> {
        self.tables.dialog(&key(7)).map(Dialog::value)
    }
}

#[test]
fn each_command_of_a_batch_has_its_own_result_and_applies_once() {
    let mut m = Machine::of(BATCHES);
    let first = packed([whole(b"call"), delete(), delete()]);
    assert_eq!(m.outcomes(1, first), [Some(DONE), Some(DONE), Some(NOTHING)]);
    let overlapping = packed([delete(), delete(), whole(b"next")]);
    assert_eq!(m.outcomes(2, overlapping), [None, None, Some(DONE)]);
    assert_eq!(m.outcomes(6, packed([delete(), delete()])), [None, None], "number 5 was lost");
    assert_eq!((m.value(), m.tables.session_of(NodeId(1))), (Some(&b"next"[..]), (1, 4)));
}

#[test]
fn a_patch_for_another_row_stops_its_session_until_the_whole_value_comes() {
    let mut m = Machine::of(BATCHES);
    let applied = m.batch(1, packed([whole(b"ringing"), patch(b"up", b"latched"), delete()]));
    let results: Vec<_> = applied.into_iter().map(|it| (it.outcome, it.effects)).collect();
    assert_eq!(results, [(Some(DONE), vec![]), (None, vec![Effect::PatchMissed]), (None, vec![])]);
    assert_eq!(m.value(), Some(&b"ringing"[..]));
    assert_eq!(m.outcomes(2, packed([whole(b"latched"), delete()])), [Some(DONE); 2]);
    assert_eq!(m.outcomes(4, packed([patch(b"latched", b"ended")])), [None], "it has no row");
}

#[test]
fn a_patch_is_fenced_like_a_whole_write() {
    let mut m = Machine::of(BATCHES);
    m.write(2, Command::new(whole(b"theirs")));
    let fenced = CommandResult::Rejected(Rejection::Fenced);
    assert_eq!(m.outcomes(1, packed([patch(b"theirs", b"ours")])), [Some(fenced)]);
    assert_eq!(m.value(), Some(&b"theirs"[..]));
}

#[test]
fn a_write_that_changes_the_group_or_a_lookup_has_no_patch() {
    let row = write(b"call");
    for other in [
        pb::PutDialog { group: 3, ..row.clone() },
        pb::PutDialog { lookups: vec![7], ..row.clone() },
    ] {
        assert_eq!(Base::of_write(&row).patch(&other), None);
    }
}

#[test]
fn a_batch_changes_no_owner() {
    let mut m = Machine::of(BATCHES);
    let batch = packed([Op::NodeDown(pb::NodeDown { id: 2, epoch: 1 }), whole(b"call")]);
    assert!(!may_change_owners(entry(1, batch.clone())));
    let unknown = CommandResult::Rejected(Rejection::Unknown);
    assert_eq!(m.outcomes(1, batch), [Some(unknown), Some(DONE)]);
    assert_eq!(m.tables.node(NodeId(2)).unwrap().state, NodeState::Up);
}

#[test]
fn a_batch_that_cannot_be_read_is_rejected_and_its_session_goes_on() {
    let malformed = Some(CommandResult::Rejected(Rejection::Malformed));
    let good = packed([whole(b"call"), delete()]);
    let huge = packed([whole(&vec![0; 1 << 20]), delete()]);
    let cut = pb::Batch { commands: good.commands.slice(..9), ..good.clone() };
    for bad in [pb::Batch { size: 3, ..good.clone() }, huge, cut] {
        let mut m = Machine::of(BATCHES);
        assert_eq!(m.outcomes(1, bad), [malformed; 2]);
        assert_eq!(m.outcomes(3, good.clone()), [Some(DONE); 2]);
    }
    let endless = pb::Batch { count: u32::MAX, ..good };
    assert_eq!(Machine::of(BATCHES).outcomes(1, endless).len(), 64);
}

proptest! {
    #[test]
    fn a_patch_gives_the_row_that_the_whole_write_gives(
        from in prop::collection::vec(0..4u8, 0..3_000),
        (at, cut) in (0..3_000usize, 0..50usize),
        put_in in prop::collection::vec(any::<u8>(), 0..50),
    ) {
        let mut to = from.clone();
        to.splice(at.min(from.len())..(at + cut).min(from.len()), put_in);
        let [patched, written] = [patch(&from, &to), whole(&to)].map(|second| {
            let mut m = Machine::of(BATCHES);
            m.batch(1, packed([whole(&from), second]));
            m
        });
        prop_assert_eq!(patched.value(), Some(&to[..]));
        prop_assert_eq!(patched.tables.digest(), written.tables.digest());
    }
}
