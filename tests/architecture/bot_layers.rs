//! Holds the layers inside `src/bot`, so that its folders never import each other in a cycle.

use std::collections::{BTreeMap, BTreeSet};

use super::circles::Imports;
use super::{MAP, library, names, root, table};

/// Returns the folder or file directly under `bot` that contains this module.
fn part_of(module: &[String]) -> Option<&str> {
    (module.first()? == "bot").then(|| module.get(1).map_or("mod", String::as_str))
}

/// Returns each import from a higher layer, whether in a `use` item or in a full path.
fn upward_imports(files: &[(String, String)], layers: &BTreeMap<String, usize>) -> Vec<String> {
    let mut imports = BTreeSet::new();
    let read = Imports::read(files.iter().map(|(path, code)| (&**path, &**code)));
    for (module, needs) in read.needs() {
        let Some(from) = part_of(module) else { continue };
        for to in needs.iter().filter_map(|needed| part_of(needed)) {
            imports.insert((module.join("/"), from.to_owned(), to.to_owned()));
        }
    }
    let layer = |part: &str| layers.get(part).unwrap_or_else(|| panic!("{MAP} lacks bot/{part}"));
    let upward = imports.into_iter().filter(|(_, from, to)| layer(to) > layer(from));
    upward.map(|(file, _, to)| format!("{file} imports {to}")).collect()
}

#[test]
fn upward_imports_are_found_in_every_spelling() {
    let files = [
        ("bot/mod.rs", "pub use high::High;"),
        ("bot/high/mod.rs", "use super::low::Low;"),
        ("bot/low/a.rs", "use crate::bot::High;"),
        ("bot/low/b.rs", "fn f() { super::super::high::g() }"),
        ("bot/low/c.rs", "fn f() { crate::high::g(); super::high::g() }"),
        ("bot/low/mod.rs", "fn f() { crate::bot::high::g() }"),
    ];
    let files = files.map(|(path, code)| (path.to_owned(), code.to_owned()));
    let layers = [("low", 1), ("high", 2), ("mod", 3)].map(|(part, at)| (part.to_owned(), at));
    assert_eq!(
        upward_imports(&files, &layers.into()),
        ["bot/low imports high", "bot/low/a imports high", "bot/low/b imports high"]
    );
}

#[test]
fn the_folders_of_the_bot_import_only_lower_layers() {
    let mut layers = BTreeMap::new();
    for (at, row) in table(MAP, "| layer of `bot` |").iter().enumerate() {
        let parts = names(&row[1]);
        let folders = parts.iter().filter(|part| root().join("src/bot").join(part).is_dir());
        assert!(folders.count() <= 1, "the folders of one layer could form a cycle: {parts:?}");
        layers.extend(parts.into_iter().map(|part| (part, at)));
    }
    let faults = upward_imports(&library("src"), &layers);
    assert!(faults.is_empty(), "against the layers of {MAP}:\n{}", faults.join("\n"));
}
