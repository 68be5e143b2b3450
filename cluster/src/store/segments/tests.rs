//! The log against a model, on a disk that loses power at any write and that rots.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use proptest::prelude::*;
use raft::eraftpb::{Entry, EntryType, HardState};

use super::sector::{BLANK, BLOCK_BYTES};
use super::*;
use crate::state::Position;

const SEGMENT_BYTES: usize = 3 * BLOCK_BYTES;
const CLUSTER: &[u8] = b"test";

type Files = BTreeMap<u64, Vec<u8>>;

#[derive(Default)]
struct Platter {
    /// The segments as reads return them.
    files: Files,
    /// The segments as they are after a power cut, where that differs.
    unsynced: Files,
    /// The number of changes that still succeed.
    power: Option<usize>,
    /// A failed write stays readable, as in the page cache.
    caches: bool,
    dice: u64,
    writes: usize,
}

impl Platter {
    fn toss(&mut self) -> bool {
        self.dice = self.dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
        self.dice >> 62 != 0
    }

    fn draw(&mut self) -> Result<(), StoreError> {
        if self.power == Some(0) {
            return Err(StoreError::DiskFull);
        }
        self.power = self.power.map(|left| left - 1);
        Ok(())
    }
}

#[derive(Clone, Default)]
struct Memory(Rc<RefCell<Platter>>);

impl Memory {
    fn with(files: Files) -> Self {
        Memory(Rc::new(RefCell::new(Platter { files, ..Platter::default() })))
    }

    fn files(&self) -> Files {
        self.0.borrow().files.clone()
    }

    fn after_power_cut(&self) -> Memory {
        let mut files = self.files();
        files.extend(self.0.borrow().unsynced.clone());
        Memory::with(files)
    }
}

impl Disk for Memory {
    fn segment_bytes(&self) -> usize {
        SEGMENT_BYTES
    }

    fn list(&self) -> Result<Vec<u64>, StoreError> {
        Ok(self.0.borrow().files.keys().rev().copied().collect())
    }

    fn read(&self, segment: u64) -> Result<Vec<u8>, StoreError> {
        Ok(self.0.borrow().files[&segment].clone())
    }

    fn replace(&mut self, segment: u64, start: &[u8]) -> Result<(), StoreError> {
        let mut platter = self.0.borrow_mut();
        let result = platter.draw();
        if result.is_ok() || platter.toss() {
            platter.files.insert(segment, [start, &[BLANK; SEGMENT_BYTES][start.len()..]].concat());
            platter.unsynced.remove(&segment);
        }
        result
    }

    fn prepare(&mut self, segment: u64) {
        let mut platter = self.0.borrow_mut();
        if platter.toss() {
            let former = platter.files.insert(segment, vec![BLANK; SEGMENT_BYTES]);
            assert!(former.is_none_or(|former| former == [BLANK; SEGMENT_BYTES]));
        }
    }

    fn add(&mut self, segment: u64) -> Result<(), StoreError> {
        self.replace(segment, &[])
    }

    fn write(&mut self, segment: u64, offset: u64, blocks: &[u8]) -> Result<(), StoreError> {
        let offset = usize::try_from(offset).unwrap();
        let mut platter = self.0.borrow_mut();
        let mut whole = platter.files[&segment].clone();
        let place = offset..offset + blocks.len();
        assert_eq!((offset % BLOCK_BYTES, blocks.len() % BLOCK_BYTES), (0, 0));
        assert_eq!(blocks.as_ptr().addr() % BLOCK_BYTES, 0);
        assert!(whole[place.clone()] == [BLANK; SEGMENT_BYTES][place.clone()], "written twice");
        whole[place.clone()].copy_from_slice(blocks);
        platter.writes += 1;
        let result = platter.draw();
        if result.is_err() {
            let mut torn = whole.clone();
            for sector in torn[place].chunks_mut(SECTOR_BYTES) {
                if !platter.toss() {
                    sector.fill(BLANK);
                }
            }
            if platter.caches {
                platter.unsynced.insert(segment, torn);
            } else {
                whole = torn;
            }
        }
        platter.files.insert(segment, whole);
        result
    }

    fn delete_before(&mut self, segment: u64) {
        let mut platter = self.0.borrow_mut();
        let earlier: Vec<u64> = platter.files.range(..segment).map(|(number, _)| *number).collect();
        for number in earlier {
            if platter.toss() {
                platter.files.remove(&number);
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Write {
    /// Replaces up to `back` entries with entries of these sizes.
    Append { back: u64, sizes: Vec<usize> },
    /// Installs a leader's snapshot, so far after the present one.
    Install(u64),
}

#[derive(Clone, Debug)]
enum Step {
    Batch(Vec<Write>),
    /// Takes a snapshot up to so many entries before the last.
    Compact(u64),
    Rewrite,
    Restart,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let size = prop_oneof![6 => 0..600usize, 1 => 0..20_000usize];
    let append = (prop_oneof![3 => Just(0), 1 => 0..5u64], prop::collection::vec(size, 0..4));
    let write = prop_oneof![
        8 => append.prop_map(|(back, sizes)| Write::Append { back, sizes }),
        1 => (1..9u64).prop_map(Write::Install),
    ];
    let step = prop_oneof![
        5 => prop::collection::vec(write, 1..4).prop_map(Step::Batch),
        1 => (0..4u64).prop_map(Step::Compact),
        1 => Just(Step::Rewrite),
        1 => Just(Step::Restart),
    ];
    prop::collection::vec(step, 1..12)
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Model {
    hard_state: HardState,
    snapshot: u64,
    entries: Vec<Entry>,
}

impl Model {
    fn last(&self) -> u64 {
        self.snapshot + self.entries.len() as u64
    }

    fn write(&mut self, write: &Write) -> Persist {
        let term = self.hard_state.term + 1;
        let commit = self.snapshot;
        self.hard_state = HardState { term, vote: term % 3, commit, ..HardState::default() };
        let hard_state = self.hard_state.clone();
        let mut persist = Persist { number: 0, entries: Vec::new(), hard_state, snapshot: None };
        match write {
            Write::Install(ahead) => {
                self.snapshot += ahead;
                self.entries.clear();
                persist.snapshot = Some(Position { index: self.snapshot, ..Position::default() });
            }
            Write::Append { sizes, .. } if sizes.is_empty() => {}
            Write::Append { back, sizes } => {
                let kept = self.last().saturating_sub(*back).max(self.snapshot);
                let entries =
                    (kept + 1..).zip(sizes).map(|(index, size)| entry(index, term, *size));
                persist.entries = entries.collect();
                self.entries.retain(|entry| entry.index <= kept);
                self.entries.extend_from_slice(&persist.entries);
            }
        }
        persist
    }

    fn step(&mut self, log: &mut SegmentLog<Memory>, step: &Step) -> Result<(), StoreError> {
        match step {
            Step::Batch(writes) => {
                log.write(&writes.iter().map(|write| self.write(write)).collect::<Vec<_>>())
            }
            Step::Compact(back) => {
                let index = self.last().saturating_sub(*back);
                self.snapshot = self.snapshot.max(index);
                self.entries.retain(|entry| entry.index > index);
                log.compact(index)
            }
            Step::Rewrite => log.rewrite(self.entries.clone()),
            Step::Restart => resume(&log.disk).map(|resumed| *log = resumed),
        }
    }
}

fn entry(index: u64, term: u64, size: usize) -> Entry {
    // Content that looks like blank or zeroed sectors must not confuse the reader.
    let byte = [BLANK, 0, 7][size % 3];
    let entry_type = [EntryType::EntryNormal, EntryType::EntryConfChangeV2][size % 2];
    let (data, context) = (vec![byte; size].into(), vec![1; size % 5].into());
    Entry { index, term, entry_type, data, context, ..Entry::default() }
}

fn create(disk: &Memory) -> SegmentLog<Memory> {
    SegmentLog::create(disk.clone(), CLUSTER, LogState::default()).unwrap()
}

fn resume(disk: &Memory) -> Result<SegmentLog<Memory>, StoreError> {
    let Replay { state, end, .. } = replay(disk, CLUSTER).unwrap();
    SegmentLog::resume(disk.clone(), CLUSTER, state, end)
}

fn read(disk: &Memory) -> Result<Model, StoreError> {
    let Replay { state, entries, .. } = replay(disk, CLUSTER)?;
    state.check(&entries)?;
    Ok(Model { hard_state: state.hard_state, snapshot: state.snapshot, entries })
}

/// Takes the steps until one fails. Returns the acknowledged state, and that of the failed step.
fn run(mut log: SegmentLog<Memory>, mut model: Model, steps: &[Step]) -> (Model, Option<Model>) {
    for step in steps {
        let before = model.clone();
        if model.step(&mut log, step).is_err() {
            return (before, Some(model));
        }
    }
    (model, None)
}

fn append(size: usize) -> Step {
    Step::Batch(vec![Write::Append { back: 0, sizes: vec![size] }])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn a_failure_at_any_write_loses_nothing_that_was_acknowledged(
        steps in steps(),
        dice: u64,
        caches: bool,
    ) {
        for power in 0.. {
            let disk = Memory::default();
            let log = create(&disk);
            let files = disk.files();
            let power = Some(power);
            disk.0.replace(Platter { files, power, caches, dice, ..Platter::default() });
            let (acknowledged, failed) = run(log, Model::default(), &steps);
            let is_right = |found: &Model| *found == acknowledged || Some(found) == failed.as_ref();
            prop_assert!(is_right(&read(&disk.after_power_cut()).unwrap()));

            // The next starts fail too, each one write later.
            let (log, found) = (0..).find_map(|power| {
                disk.0.borrow_mut().power = Some(power);
                let found = read(&disk).unwrap();
                assert!(is_right(&found));
                assert!(is_right(&read(&disk.after_power_cut()).unwrap()));
                Some((resume(&disk).ok()?, found))
            }).unwrap();
            // The node acknowledges what it has found.
            prop_assert_eq!(&read(&disk.after_power_cut()).unwrap(), &found);
            disk.0.borrow_mut().power = None;
            let (later, _) = run(log, found, &[append(1), append(9_000)]);
            prop_assert_eq!(read(&disk.after_power_cut()).unwrap(), later);
            if failed.is_none() {
                break;
            }
        }
    }

    #[test]
    fn damage_is_named_or_harmless(
        steps in steps(),
        places in prop::collection::vec((0..SEGMENT_BYTES, 1..=u8::MAX), 4),
    ) {
        let disk = Memory::default();
        let (model, _) = run(create(&disk), Model::default(), &steps);
        let check = |files| match read(&Memory::with(files)) {
            Ok(found) => assert_eq!(found, model),
            Err(error) => assert!(matches!(error, StoreError::LogDamaged(_)), "{error}"),
        };
        for segment in disk.list().unwrap() {
            let changed = |change: &dyn Fn(&mut Vec<u8>)| {
                let mut files = disk.files();
                change(files.get_mut(&segment).unwrap());
                files
            };
            for &(at, bits) in &places {
                check(changed(&|bytes| bytes[at] ^= bits));
                check(changed(&|bytes| bytes[at..].fill(0)));
                check(changed(&|bytes| bytes[at / BLOCK_BYTES * BLOCK_BYTES..][..BLOCK_BYTES].fill(0)));
                check(changed(&|bytes| bytes.truncate(at)));
            }
            check(disk.files().into_iter().filter(|(number, _)| *number != segment).collect());
            check(disk.files().into_iter().filter(|(number, _)| *number < segment).collect());
        }
    }
}

#[test]
fn a_flipped_bit_in_the_last_batch_is_not_taken_for_a_torn_write() {
    let disk = Memory::default();
    run(create(&disk), Model::default(), &[append(100)]);
    for at in (BLOCK_BYTES..2 * BLOCK_BYTES).step_by(61) {
        let mut files = disk.files();
        files.get_mut(&0).unwrap()[at] ^= 1;
        let sector = at - at % SECTOR_BYTES;
        let text = format!("the log is damaged: 0000000000.seg is unreadable at byte {sector}");
        assert_eq!(read(&Memory::with(files)).unwrap_err().to_string(), text);
    }
}

#[test]
fn a_lost_write_before_the_last_batch_is_damage() {
    let disk = Memory::default();
    run(create(&disk), Model::default(), &[append(100), append(100)]);
    let mut files = disk.files();
    files.get_mut(&0).unwrap()[BLOCK_BYTES..2 * BLOCK_BYTES].fill(BLANK);
    assert!(matches!(read(&Memory::with(files)), Err(StoreError::LogDamaged(_))));
}

#[test]
fn a_batch_is_one_write() {
    let disk = Memory::default();
    let log = create(&disk);
    let before = disk.0.borrow().writes;
    let write = Write::Append { back: 0, sizes: vec![1_200; 2] };
    run(log, Model::default(), &[Step::Batch(vec![write; 3])]);
    assert_eq!(disk.0.borrow().writes, before + 1);
}

#[test]
fn small_batches_ask_for_a_snapshot_which_frees_their_segments() {
    let disk = Memory::default();
    let (mut log, mut model) = (create(&disk), Model::default());
    for _ in 0..3 {
        while !log.take_wants_snapshot() {
            model.step(&mut log, &append(1)).unwrap();
            assert!(log.newest - log.oldest <= SEGMENTS_MAX);
        }
        assert_eq!(log.newest - log.oldest, SEGMENTS_MAX);
        model.step(&mut log, &Step::Compact(0)).unwrap();
        assert_eq!(log.oldest, log.newest);
    }
    assert_eq!(read(&disk).unwrap(), model);
}
