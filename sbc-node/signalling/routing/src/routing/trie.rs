//! Longest-prefix match over telephone numbers: a compact, immutable trie.
//!
//! The nodes are stored breadth-first in one vector. A node has 16 bytes: the symbols that it skips
//! (runs without a branch), a bitmap of the symbols that follow, the index of its first child, and
//! its value. A step is one bit test and one population count. A million prefixes take about 20 MB
//! and load in about a second.

use std::collections::VecDeque;

/// The longest prefix in symbols: the 15 digits of E.164 and routing codes before them.
pub const MAX_PREFIX_LEN: usize = 24;

/// Bits per symbol in a packed key. Symbol 0 ends a key, so that packed keys sort like their texts.
const SYMBOL_BITS: u32 = 5;
pub(super) const NO_VALUE: u32 = u32::MAX;
/// Symbols that one node can skip.
const MAX_SKIP: u32 = 6;

/// A packed prefix, its value, and the line that it comes from.
pub(super) type Key = (u128, u32, u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Node {
    /// Symbols that must match before this node does. The first one is in the lowest bits, 0 ends
    /// the list.
    skip: u32,
    /// Bit `s` is set when symbol `s` follows.
    follows: u32,
    /// Index of the child for the lowest set bit; the other children follow it.
    first_child: u32,
    /// Index into the entries, or `NO_VALUE`.
    value: u32,
}

/// Prefixes with a number as value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Trie {
    nodes: Vec<Node>,
}

impl Trie {
    /// Builds the trie of sorted, distinct keys.
    pub(super) fn new(keys: &[Key]) -> Trie {
        Trie { nodes: layout(keys) }
    }

    /// The value of the longest prefix of `number`. Visual separators (RFC 3966 §5.1.1) are
    /// ignored, and `%23` counts as `#`.
    pub(super) fn lookup(&self, number: &str) -> Option<usize> {
        let mut best = None;
        self.walk(number, |value| best = Some(value));
        best
    }

    /// Passes the value of each prefix of `number` to `found`, from the shortest to the longest.
    pub(super) fn walk(&self, number: &str, mut found: impl FnMut(usize)) {
        let Some(mut node) = self.nodes.first() else { return };
        let mut rest = number.as_bytes();
        'nodes: loop {
            let mut skip = node.skip;
            while skip != 0 {
                match next_symbol(&mut rest) {
                    Some(symbol) if u32::from(symbol) == skip & 0x1f => skip >>= SYMBOL_BITS,
                    Some(_) | None => break 'nodes,
                }
            }
            if node.value != NO_VALUE {
                found(node.value as usize);
            }
            let Some(symbol) = next_symbol(&mut rest) else { break };
            let bit = 1u32 << symbol;
            if node.follows & bit == 0 {
                break;
            }
            let child = node.first_child + (node.follows & (bit - 1)).count_ones();
            match self.nodes.get(child as usize) {
                Some(next) => node = next,
                None => break,
            }
        }
    }

    /// Passes each prefix and its value to `found`.
    pub(super) fn for_each(&self, mut found: impl FnMut(&str, usize)) {
        let mut prefix = String::new();
        // Each entry has a node, the length of its parent's prefix, and the symbol that leads to it.
        let mut pending = vec![(0, 0, 0)];
        while let Some((index, length, symbol)) = pending.pop() {
            let Some(node) = self.nodes.get(index as usize) else { continue };
            prefix.truncate(length);
            prefix.extend(character(symbol));
            let skipped = (0..MAX_SKIP).map(|at| (node.skip >> (SYMBOL_BITS * at)) & 0x1f);
            prefix.extend(skipped.filter_map(character));
            if node.value != NO_VALUE {
                found(&prefix, node.value as usize);
            }
            let symbols = (1..u32::BITS).filter(|symbol| node.follows & (1 << symbol) != 0);
            let children = (node.first_child..).zip(symbols);
            pending.extend(children.map(|(child, symbol)| (child, prefix.len(), symbol)));
        }
    }

    /// Whether any prefix begins with `+`.
    pub(super) fn has_plus(&self) -> bool {
        let Some((root, plus)) = self.nodes.first().zip(symbol(b'+')) else { return false };
        match root.skip & 0x1f {
            0 => root.follows & (1 << plus) != 0,
            first => first == u32::from(plus),
        }
    }

    /// Size of the nodes.
    pub(super) fn memory_bytes(&self) -> usize {
        self.nodes.capacity() * size_of::<Node>()
    }
}

/// Takes the next symbol from `rest`; `None` at the end, or at a byte that numbers do not have.
fn next_symbol(rest: &mut &[u8]) -> Option<u8> {
    loop {
        match *rest {
            [b'-' | b'.' | b'(' | b')', tail @ ..] => *rest = tail,
            [b'%', b'2', b'3', tail @ ..] => {
                *rest = tail;
                return symbol(b'#');
            }
            [byte, tail @ ..] => {
                *rest = tail;
                return symbol(*byte);
            }
            [] => return None,
        }
    }
}

/// The symbol of a byte, 1 to 19; `None` for a byte that numbers do not have.
fn symbol(byte: u8) -> Option<u8> {
    match byte {
        b'0'..=b'9' => Some(byte - b'0' + 1),
        b'+' => Some(11),
        b'*' => Some(12),
        b'#' => Some(13),
        b'a'..=b'f' => Some(byte - b'a' + 14),
        b'A'..=b'F' => Some(byte - b'A' + 14),
        _ => None,
    }
}

/// The inverse of [`symbol`]; `None` for the symbol 0.
fn character(symbol: u32) -> Option<char> {
    b"0123456789+*#abcdef".get(symbol.checked_sub(1)? as usize).copied().map(char::from)
}

/// The symbol of a packed key at `depth`; 0 past its end.
fn symbol_at(key: u128, depth: u32) -> u8 {
    let shift = 128 - SYMBOL_BITS * (depth + 1);
    (key >> shift).to_le_bytes()[0] & 0x1f
}

/// A prefix packed from the left, 5 bits per symbol.
pub(super) fn pack(prefix: &str) -> Option<u128> {
    if prefix.is_empty() || prefix.len() > MAX_PREFIX_LEN {
        return None;
    }
    let mut key = 0u128;
    for (depth, byte) in prefix.bytes().enumerate() {
        let shift = 128 - SYMBOL_BITS * (u32::try_from(depth).ok()? + 1);
        key |= u128::from(symbol(byte)?) << shift;
    }
    Some(key)
}

/// Builds the nodes of sorted, distinct keys, breadth-first. The keys below a node are a range of
/// `keys` that agree in their first `depth` symbols. Nodes and ranges are created in the same
/// order, so that the queue of ranges determines which node comes next.
fn layout(keys: &[(u128, u32, u32)]) -> Vec<Node> {
    let empty = Node { skip: 0, follows: 0, first_child: 0, value: NO_VALUE };
    let mut nodes = vec![empty];
    let mut queue = VecDeque::from([(0..keys.len(), 0u32)]);
    let mut index = 0;
    while let Some((range, mut depth)) = queue.pop_front() {
        let first_child = u32::try_from(nodes.len()).unwrap_or(u32::MAX);
        let mut node = Node { first_child, ..empty };
        let symbol_of = |at: usize, depth| keys.get(at).map_or(0, |k| symbol_at(k.0, depth));
        let mut skipped = 0;
        while skipped < MAX_SKIP && !range.is_empty() {
            // The keys are sorted: if the first and the last agree, all do.
            let symbol = symbol_of(range.start, depth);
            if symbol == 0 || symbol != symbol_of(range.end - 1, depth) {
                break;
            }
            node.skip |= u32::from(symbol) << (SYMBOL_BITS * skipped);
            skipped += 1;
            depth += 1;
        }
        let mut at = range.start;
        if at < range.end && symbol_of(at, depth) == 0 {
            node.value = keys.get(at).map_or(NO_VALUE, |k| k.1);
            at += 1;
        }
        while at < range.end {
            let symbol = symbol_of(at, depth);
            let same = |k: &(u128, u32, u32)| symbol_at(k.0, depth) == symbol;
            let run = keys.get(at..range.end).map_or(0, |keys| keys.partition_point(same));
            node.follows |= 1 << symbol;
            nodes.push(empty);
            queue.push_back((at..at + run, depth + 1));
            at += run;
        }
        if let Some(slot) = nodes.get_mut(index) {
            *slot = node;
        }
        index += 1;
    }
    nodes.shrink_to_fit();
    nodes
}
