//! The raw form as a tree, for code that walks a document before it is read.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use super::ANY_NAME;
use super::probe::{Shape, Step, shape};

static FILE: LazyLock<Form> = LazyLock::new(|| Form::at(&[]));

/// The value that a key takes.
#[derive(Debug)]
pub(crate) enum Form {
    /// A switch, a number or a text.
    Plain,
    /// The name of a file or a directory.
    Path,
    List(Box<Form>),
    Table(BTreeMap<&'static str, Form>),
    /// A table whose keys are free.
    Names(Box<Form>),
}

impl Form {
    /// The form of a whole file.
    pub(crate) fn file() -> &'static Form {
        &FILE
    }

    fn at(steps: &[Step]) -> Form {
        let below = |step: Step| Form::at(&[steps, &[step]].concat());
        match shape(steps) {
            Shape::Path => Form::Path,
            Shape::List => Form::List(Box::new(below(Step::Item))),
            Shape::Names => Form::Names(Box::new(below(Step::Key(ANY_NAME)))),
            Shape::Table(keys) | Shape::SwitchOrTable(keys) | Shape::NoneOrTable(keys) => {
                Form::Table(keys.iter().map(|key| (*key, below(Step::Key(key)))).collect())
            }
            Shape::Switch
            | Shape::Whole(_)
            | Shape::Number
            | Shape::Text
            | Shape::Secret(_)
            | Shape::Choice(_)
            | Shape::Fixed(_) => Form::Plain,
        }
    }

    /// The form of a key of this table, or of the tables of this list.
    pub(crate) fn key(&self, key: &str) -> Option<&Form> {
        match self {
            Form::Table(keys) => keys.get(key),
            Form::Names(value) => Some(value),
            Form::List(item) => item.key(key),
            Form::Plain | Form::Path => None,
        }
    }

    /// Whether the value is a path, or a list of paths.
    pub(crate) fn is_path(&self) -> bool {
        match self {
            Form::Path => true,
            Form::List(item) => item.is_path(),
            Form::Plain | Form::Table(_) | Form::Names(_) => false,
        }
    }

    /// Turns each single value that stands for a list into a list of one.
    pub(crate) fn make_lists(&self, table: &mut DeTable<'_>) {
        for (key, value) in table.iter_mut() {
            if let Some(form) = self.key(key.get_ref()) {
                form.make_lists_in(value);
            }
        }
    }

    fn make_lists_in(&self, value: &mut Spanned<DeValue<'_>>) {
        if let Form::List(_) = self {
            make_list(value);
        }
        match (self, value.get_mut()) {
            (Form::List(form), DeValue::Array(items)) => {
                items.iter_mut().for_each(|item| form.make_lists_in(item));
            }
            (_, DeValue::Table(table)) => self.make_lists(table),
            (_, _) => {}
        }
    }
}

/// Turns a single value into a list of one.
pub(crate) fn make_list(value: &mut Spanned<DeValue<'_>>) {
    if value.get_ref().is_array() {
        return;
    }
    let single = std::mem::replace(value.get_mut(), DeValue::Boolean(false));
    let mut list = DeArray::new();
    list.push(Spanned::new(value.span(), single));
    *value.get_mut() = DeValue::Array(list);
}

/// The items of a list, or the single value that stands for it.
pub(crate) fn items<'v, 'a>(value: &'v Spanned<DeValue<'a>>) -> &'v [Spanned<DeValue<'a>>] {
    match value.get_ref() {
        DeValue::Array(items) => items,
        _ => std::slice::from_ref(value),
    }
}

/// The tables of a section such as `[[trunk]]`.
pub(crate) fn tables_mut<'v, 'a>(
    document: &'v mut DeTable<'a>,
    section: &str,
) -> Vec<&'v mut DeTable<'a>> {
    match document.get_mut(section).map(Spanned::get_mut) {
        Some(DeValue::Table(table)) => vec![table],
        Some(DeValue::Array(items)) => {
            let tables = items.iter_mut().filter_map(|item| match item.get_mut() {
                DeValue::Table(table) => Some(table),
                _ => None,
            });
            tables.collect()
        }
        Some(_) | None => Vec::new(),
    }
}

/// The text that a table has at `key`.
pub(crate) fn text_at<'v>(value: &'v DeValue<'_>, key: &str) -> Option<&'v str> {
    value.as_table()?.get(key)?.get_ref().as_str()
}
