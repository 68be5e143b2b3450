//! Reads which modules of a crate import which.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::{files, is_test, read, shipped};

/// For each module of a crate, the other ones that its shipped code names. With `folder`, the modules of that
/// folder instead: `setup`, for example.
pub(super) fn imports(sources: &Path, folder: &str) -> BTreeMap<String, BTreeSet<String>> {
    let place = sources.join(folder);
    let all = files("rs");
    let of_folder = all.iter().filter(|path| path.starts_with(&place) && !is_test(path));
    let mut texts: Vec<(String, usize, String)> = Vec::new();
    for path in of_folder {
        let below = path.strip_prefix(&place).expect("a file of the folder").with_extension("");
        let mut parts: Vec<String> =
            below.iter().map(|part| part.to_string_lossy().into_owned()).collect();
        parts.pop_if(|last| last == "mod");
        if let Some(module) = parts.first() {
            texts.push((module.clone(), parts.len(), code(&read(path))));
        }
    }
    texts.retain(|(module, ..)| !["lib", "main", "fuzz"].contains(&module.as_str()));
    let modules: BTreeSet<String> = texts.iter().map(|(module, ..)| module.clone()).collect();
    let outer = folder.split('/').filter(|outer| !outer.is_empty());
    let prefix: String = ["crate"].into_iter().chain(outer).flat_map(|name| [name, "::"]).collect();
    let mut imports: BTreeMap<String, BTreeSet<String>> =
        modules.iter().map(|module| (module.clone(), BTreeSet::new())).collect();
    for (module, depth, text) in &texts {
        let mut named = after(text, &"super::".repeat(*depth));
        named.extend(after(text, &prefix));
        let others = named.into_iter().filter(|name| name != module && modules.contains(name));
        imports.entry(module.clone()).or_default().extend(others);
    }
    imports
}

/// The shipped code of a file, without its comments.
pub(super) fn code(text: &str) -> String {
    let lines = shipped(text).lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// The names that directly follow a prefix, also those in braces.
fn after(code: &str, prefix: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for rest in code.split(prefix).skip(1) {
        let Some(list) = rest.strip_prefix('{') else {
            names.insert(first_name(rest));
            continue;
        };
        let (mut depth, mut begins) = (1, true);
        for (at, sign) in list.char_indices() {
            match sign {
                '{' => depth += 1,
                '}' => depth -= 1,
                ',' if depth == 1 => begins = true,
                _ if begins && !sign.is_whitespace() => {
                    names.insert(first_name(&list[at..]));
                    begins = false;
                }
                _ => {}
            }
            if depth == 0 {
                break;
            }
        }
    }
    names
}

fn first_name(text: &str) -> String {
    text.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
}

pub(super) fn list(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}
