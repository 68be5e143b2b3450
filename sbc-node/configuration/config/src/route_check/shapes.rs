//! Makes up numbers that match a prefix or a regular expression.

use regex_syntax::hir::{Class, Hir, HirKind};
use sbc_contract::routing::UserMatch;

/// The most shapes of one regular expression.
const SHAPES_MAX: usize = 64;
/// A class with at most this many characters makes one shape for each of them.
const ALTERNATIVES_MAX: usize = 4;
/// The longest number that a shape makes.
const LENGTH_MAX: usize = 40;
/// The lengths of the variants of a shape, as far as it leaves the length open.
const LENGTHS: [usize; VARIANTS] = [12, 11, 13, 12, 10, 14, 12, 11, 13, 9];
const DIGITS: &str = "2345678910";
const OTHERS: &str = "+*#abcdefghijklmnopqrstuvwxyz";

/// The variants of a shape differ in their lengths, and each has another digit after the stem.
pub(super) const VARIANTS: usize = 10;

/// Between `min` and `max` characters of a set, which is not empty.
#[derive(Clone, Debug)]
struct Run {
    characters: Vec<char>,
    min: usize,
    max: usize,
}

impl Run {
    fn literal(character: char) -> Run {
        Run { characters: vec![character], min: 1, max: 1 }
    }

    fn any_digits() -> Run {
        Run { characters: DIGITS.chars().collect(), min: 0, max: LENGTH_MAX }
    }
}

/// A family of numbers: a prefix, or one branch of a regular expression.
#[derive(Clone, Debug)]
pub(super) struct Shape {
    /// The text that all of the numbers begin with.
    pub(super) stem: String,
    rest: Vec<Run>,
}

impl Shape {
    pub(super) fn of_prefix(prefix: &str) -> Shape {
        Shape { stem: prefix.to_owned(), rest: vec![Run::any_digits()] }
    }

    /// The shapes of a condition. Those of a complicated expression may cover only a part of its matches.
    pub(super) fn all_of(condition: &UserMatch) -> Vec<Shape> {
        let regex = match condition {
            UserMatch::Prefix(all) => return all.iter().map(|it| Shape::of_prefix(it)).collect(),
            UserMatch::Regex(regex) => regex,
        };
        let Ok(hir) = regex_syntax::parse(regex.as_str()) else { return Vec::new() };
        let mut shapes = Vec::new();
        for runs in branches(&hir) {
            let is_literal = |run: &&Run| run.characters.len() == 1 && (run.min, run.max) == (1, 1);
            let stem: String =
                runs.iter().take_while(is_literal).map(|it| it.characters[0]).collect();
            let closed = Shape { rest: runs[stem.chars().count()..].to_vec(), stem };
            // Further digits may follow, unless the branch ends with `$`.
            let mut open = closed.clone();
            open.rest.push(Run::any_digits());
            let is_open = regex.is_match(&format!("{}{DIGITS}{DIGITS}", closed.number(0)));
            let shape = if is_open { open } else { closed };
            if regex.is_match(&shape.number(0)) {
                shapes.push(shape);
            }
        }
        shapes
    }

    /// Whether the stem itself is one of the numbers.
    pub(super) fn has_stem_alone(&self) -> bool {
        self.rest.iter().all(|run| run.min == 0)
    }

    /// One of the numbers, for a `variant` below [`VARIANTS`].
    pub(super) fn number(&self, variant: usize) -> String {
        let shortest = self.stem.len() + self.rest.iter().map(|run| run.min).sum::<usize>();
        let mut spare = LENGTHS[variant].saturating_sub(shortest).max(variant.min(1));
        let mut number = self.stem.clone();
        let mut choice = variant;
        for run in &self.rest {
            let added = spare.min(run.max - run.min);
            spare -= added;
            for _ in 0..run.min + added {
                number.push(run.characters[choice % run.characters.len()]);
                choice += 1;
            }
        }
        number
    }
}

/// A number itself, or for a block such as `+4930555*` one number of each usual length.
pub(super) fn numbers_in(name: &str) -> Vec<String> {
    match name.strip_suffix('*').filter(|block| !block.is_empty()) {
        Some(block) => {
            ["473", "47", "4", "4736", "47362"].map(|end| format!("{block}{end}")).into()
        }
        None => vec![name.to_owned()],
    }
}

/// The sequences of runs that an expression matches. Anchors count as empty.
fn branches(hir: &Hir) -> Vec<Vec<Run>> {
    let mut all = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![Vec::new()],
        HirKind::Literal(text) => {
            vec![String::from_utf8_lossy(&text.0).chars().map(Run::literal).collect()]
        }
        HirKind::Class(class) => match dialable(class) {
            few if few.len() <= ALTERNATIVES_MAX => {
                few.into_iter().map(|character| vec![Run::literal(character)]).collect()
            }
            characters => vec![vec![Run { characters, min: 1, max: 1 }]],
        },
        HirKind::Capture(group) => branches(&group.sub),
        HirKind::Alternation(choices) => choices.iter().flat_map(branches).collect(),
        HirKind::Concat(parts) => {
            parts.iter().fold(vec![Vec::new()], |heads, part| joined(&heads, &branches(part)))
        }
        HirKind::Repetition(repetition) => {
            let min = (repetition.min as usize).min(LENGTH_MAX);
            let max = repetition.max.map_or(LENGTH_MAX, |max| (max as usize).min(LENGTH_MAX));
            repeated(&repetition.sub, min, max)
        }
    };
    all.retain(|runs| runs.iter().map(|run| run.min).sum::<usize>() <= LENGTH_MAX);
    all.truncate(SHAPES_MAX);
    all
}

fn repeated(part: &Hir, min: usize, max: usize) -> Vec<Vec<Run>> {
    if let HirKind::Class(class) = part.kind()
        && let characters = dialable(class)
        && !characters.is_empty()
    {
        return vec![vec![Run { characters, min, max }]];
    }
    let once = branches(part);
    let mut all = (0..min).fold(vec![Vec::new()], |heads, _| joined(&heads, &once));
    if min < max {
        all.extend(joined(&all, &once));
    }
    all
}

fn joined(heads: &[Vec<Run>], tails: &[Vec<Run>]) -> Vec<Vec<Run>> {
    let all =
        heads.iter().flat_map(|head| tails.iter().map(move |tail| [&head[..], tail].concat()));
    all.take(SHAPES_MAX).collect()
}

/// The digits of a class. If they are few, as in `[0+]`, also its other characters that callers dial.
fn dialable(class: &Class) -> Vec<char> {
    let has = |character: &char| match class {
        Class::Unicode(class) => class.iter().any(|it| (it.start()..=it.end()).contains(character)),
        Class::Bytes(class) => class
            .iter()
            .any(|it| (char::from(it.start())..=char::from(it.end())).contains(character)),
    };
    let mut characters: Vec<char> = DIGITS.chars().filter(has).collect();
    if characters.len() <= ALTERNATIVES_MAX {
        characters.extend(OTHERS.chars().filter(has));
    }
    characters
}
