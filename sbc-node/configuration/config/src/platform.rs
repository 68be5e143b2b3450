//! Cloud platforms: `platform = "teams"` in a trunk stands for the keys that `platforms.toml`
//! lists.
//!
//! They are added to the document before it is read, so that the rest of the configuration code
//! does not handle platforms. Keys of the trunk itself win.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use super::schema::form::tables_mut;

const PLATFORMS: &str = include_str!("platforms.toml");

/// Adds the keys of its platform to each trunk that names one. An unknown platform is reported when
/// the trunk is read.
pub(super) fn complete(document: &mut DeTable<'_>) {
    let mut trunks = tables_mut(document, "trunk");
    trunks.retain(|trunk| trunk.contains_key("platform"));
    if trunks.is_empty() {
        return;
    }
    let (platforms, _) = DeTable::parse_recoverable(PLATFORMS);
    for trunk in trunks {
        complete_trunk(trunk, platforms.get_ref());
    }
}

fn complete_trunk<'a>(trunk: &mut DeTable<'a>, platforms: &DeTable<'a>) {
    let Some(platform) = trunk.get("platform") else { return };
    let (span, name) =
        (platform.span(), platform.get_ref().as_str().unwrap_or_default().to_owned());
    let Some(DeValue::Table(keys)) = platforms.get(name.as_str()).map(Spanned::get_ref) else {
        return;
    };
    let is_outbound_only =
        trunk.get("outbound-only").and_then(|value| value.get_ref().as_bool()) == Some(true);
    for (key, value) in keys {
        let name: &str = key.get_ref();
        let applies = !is_outbound_only || name != "sources";
        if applies && !trunk.contains_key(name) {
            let key = Spanned::new(span.clone(), key.get_ref().clone());
            trunk.insert(key, placed(value.get_ref(), &span));
        }
    }
}

/// The value as if it stood at `span`, where problems with it are reported.
fn placed<'a>(value: &DeValue<'a>, span: &Range<usize>) -> Spanned<DeValue<'a>> {
    let value = match value {
        DeValue::Array(items) => {
            let mut list = DeArray::new();
            items.iter().for_each(|item| list.push(placed(item.get_ref(), span)));
            DeValue::Array(list)
        }
        DeValue::Table(entries) => {
            let mut table = DeTable::new();
            for (key, value) in entries {
                let key = Spanned::new(span.clone(), key.get_ref().clone());
                table.insert(key, placed(value.get_ref(), span));
            }
            DeValue::Table(table)
        }
        single => single.clone(),
    };
    Spanned::new(span.clone(), value)
}
