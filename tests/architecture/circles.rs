//! Which file needs which, followed through re-exports, and where that goes in a circle.

use std::collections::{BTreeMap, BTreeSet};

use syn::buffer::{Cursor, TokenBuffer};
use syn::visit::{self, Visit};
use syn::{Ident, UseTree, Visibility};

/// A module's path below the crate; the crate's own is empty.
type Module = Vec<String>;

/// What one file imports, and what it passes on under its own name.
#[derive(Default)]
struct File {
    needs: Vec<Module>,
    exports: BTreeMap<String, Module>,
}

/// Reads files, given as (path below `src`, code without comments and tests).
pub(crate) struct Imports {
    files: BTreeMap<Module, File>,
}

fn module_of(path: &str) -> Module {
    let path = path.trim_end_matches(".rs");
    let path = path.strip_suffix("/mod").unwrap_or(path);
    match path {
        "lib" => Module::new(),
        _ => path.split('/').map(str::to_owned).collect(),
    }
}

/// Returns the names that a `use` tree declares, each with its path.
fn expand(tree: &UseTree, prefix: &[String]) -> Vec<(String, Module)> {
    let with = |last: &Ident| -> Module {
        let is_prefix = last == "self" && !prefix.is_empty();
        prefix.iter().cloned().chain((!is_prefix).then(|| last.to_string())).collect()
    };
    match tree {
        UseTree::Path(path) => expand(&path.tree, &with(&path.ident)),
        UseTree::Group(group) => group.items.iter().flat_map(|item| expand(item, prefix)).collect(),
        UseTree::Name(name) => vec![(with(&name.ident).pop().unwrap(), with(&name.ident))],
        UseTree::Rename(name) => vec![(name.rename.to_string(), with(&name.ident))],
        UseTree::Glob(_) => vec![("*".to_owned(), prefix.to_vec())],
    }
}

impl Imports {
    pub(crate) fn read<'a>(sources: impl Iterator<Item = (&'a str, &'a str)> + Clone) -> Self {
        let known: BTreeSet<Module> = sources.clone().map(|(path, _)| module_of(path)).collect();
        let files = sources.map(|(path, code)| {
            let own = module_of(path);
            (own.clone(), File::read(&own, code, &known))
        });
        Self { files: files.collect() }
    }

    /// The file that defines what a path names.
    fn defines(&self, path: &Module, seen: &mut BTreeSet<Module>) -> Option<Module> {
        if !seen.insert(path.clone()) {
            return None;
        }
        let at = (0..=path.len()).rev().find(|at| self.files.contains_key(&path[..*at]))?;
        let module = path[..at].to_vec();
        let export = path.get(at).and_then(|name| self.files[&module].exports.get(name));
        match export {
            Some(further) => {
                let further = further.iter().chain(&path[at + 1..]).cloned().collect();
                self.defines(&further, seen).or(Some(module))
            }
            None => Some(module),
        }
    }

    /// Returns, for each file, the files that define what it imports.
    pub(crate) fn needs(&self) -> BTreeMap<&Module, BTreeSet<Module>> {
        self.files
            .iter()
            .map(|(own, file)| {
                let found = file.needs.iter();
                let found = found.filter_map(|path| self.defines(path, &mut BTreeSet::new()));
                (own, found.filter(|other| other != own).collect())
            })
            .collect()
    }

    /// Files that need each other, each group whole.
    pub(crate) fn circles(&self) -> Vec<Vec<String>> {
        let needs = self.needs();
        let reaches = |from: &Module| {
            let (mut reached, mut todo) = (BTreeSet::new(), vec![from.clone()]);
            while let Some(next) = todo.pop() {
                for other in needs.get(&next).into_iter().flatten() {
                    if reached.insert(other.clone()) {
                        todo.push(other.clone());
                    }
                }
            }
            reached
        };
        let reached: BTreeMap<&Module, BTreeSet<Module>> =
            self.files.keys().map(|own| (own, reaches(own))).collect();
        let mut circles = BTreeSet::new();
        for (own, others) in &reached {
            let circle: Vec<String> = others
                .iter()
                .filter(|other| reached[other].contains(*own))
                .map(|module| module.join("/"))
                .collect();
            if circle.len() > 1 {
                circles.insert(circle);
            }
        }
        circles.into_iter().collect()
    }
}

impl File {
    fn read(own: &Module, code: &str, known: &BTreeSet<Module>) -> Self {
        let syntax = syn::parse_file(code)
            .unwrap_or_else(|error| panic!("failed to parse {}: {error}", own.join("/")));
        let mut reader =
            Reader { known, module: own.clone(), imported: BTreeMap::new(), file: Self::default() };
        reader.visit_file(&syntax);
        reader.file
    }
}

/// Collects the paths of one file: in `use` items, in code and in macros.
struct Reader<'a> {
    known: &'a BTreeSet<Module>,
    /// The current module, which can be an inline module of the file.
    module: Module,
    /// The names that the `use` items so far have declared.
    imported: BTreeMap<String, Module>,
    file: File,
}

impl Reader<'_> {
    /// Returns the path from the crate root, or `None` for a local name or another crate.
    fn absolute(&self, path: &[String]) -> Option<Module> {
        let (first, rest) = path.split_first()?;
        let child = [&self.module, &path[..1]].concat();
        Some(match first.as_str() {
            "crate" => rest.to_vec(),
            "self" => [&self.module, rest].concat(),
            "super" => {
                let up = path.iter().take_while(|part| *part == "super").count();
                [&self.module[..self.module.len().checked_sub(up)?], &path[up..]].concat()
            }
            _ if self.known.contains(&child) => [&child, rest].concat(),
            _ => [self.imported.get(first)?, rest].concat(),
        })
    }

    fn add_inline(&mut self, path: &[String]) {
        // A single name can be a variable that is named like a module.
        if path.len() > 1 {
            self.file.needs.extend(self.absolute(path));
        }
    }

    /// Finds paths among a macro's tokens, which do not have to be valid Rust.
    fn scan(&mut self, mut cursor: Cursor<'_>) {
        while let Some((_, next)) = cursor.token_tree() {
            if let Some((inside, ..)) = cursor.any_group() {
                self.scan(inside);
            }
            let (mut path, mut segment) = (Vec::new(), cursor.ident());
            cursor = next;
            while let Some((name, rest)) = segment {
                path.push(name.to_string());
                cursor = rest;
                segment = after_colon(rest).and_then(after_colon).and_then(Cursor::ident);
            }
            self.add_inline(&path);
        }
    }
}

fn after_colon(cursor: Cursor<'_>) -> Option<Cursor<'_>> {
    cursor.punct().filter(|(punct, _)| punct.as_char() == ':').map(|(_, rest)| rest)
}

impl Visit<'_> for Reader<'_> {
    fn visit_item_use(&mut self, item: &syn::ItemUse) {
        for (name, path) in expand(&item.tree, &[]) {
            let Some(path) = self.absolute(&path) else { continue };
            if matches!(item.vis, Visibility::Inherited) {
                self.imported.insert(name, path.clone());
                self.file.needs.push(path);
            } else {
                // The user of a re-export depends on the file that defines the item.
                self.file.exports.insert(name, path);
            }
        }
    }

    fn visit_item_mod(&mut self, item: &syn::ItemMod) {
        self.module.push(item.ident.to_string());
        visit::visit_item_mod(self, item);
        self.module.pop();
    }

    fn visit_path(&mut self, path: &syn::Path) {
        if path.leading_colon.is_none() {
            let names: Module = path.segments.iter().map(|part| part.ident.to_string()).collect();
            self.add_inline(&names);
        }
        visit::visit_path(self, path);
    }

    fn visit_macro(&mut self, call: &syn::Macro) {
        self.visit_path(&call.path);
        self.scan(TokenBuffer::new2(call.tokens.clone()).begin());
    }

    // `pub(in crate::a)` does not depend on `a`.
    fn visit_visibility(&mut self, _: &Visibility) {}
}

#[test]
fn circles_are_found_through_other_names() {
    let sources = [
        ("a/mod.rs", "pub(crate) mod b;\nuse b::B;\npub use b::{B as C, D};"),
        ("a/b.rs", "use std::fmt;\nuse super::super::c::{\n    E,\n    f::G,\n};\nstruct B;"),
        ("c.rs", "use crate::a::D;\nfn f() {}"),
        ("d.rs", "use crate::c::E;"),
    ];
    let circles = Imports::read(sources.iter().copied()).circles();
    assert_eq!(circles, [["a/b", "c"]]);
}

/// Returns whether this code in `a/b.rs` closes a cycle with `a/c.rs`, which imports that file.
fn closes_cycle(code: &str) -> bool {
    let sources =
        [("a/mod.rs", "pub use c::C as D;"), ("a/b.rs", code), ("a/c.rs", "use super::b::B;")];
    Imports::read(sources.iter().copied()).circles() == [["a/b", "a/c"]]
}

#[test]
fn planted_cycles_are_found_through_inline_paths() {
    for code in [
        "struct B(Vec<super::c::C>);",
        "fn f() { crate::a::c::g() }",
        "impl super::D for B {}",
        "use crate::a; fn f(_: a::D) {}",
        "mod inner { type T = super::super::c::C; }",
        "tables! { 1 rows: Table<(u8, super::c::C)>; }",
        "macro_rules! m { () => { $crate::a::c::g() } }",
    ] {
        assert!(closes_cycle(code), "{code}");
    }
}

#[test]
fn strings_and_unrelated_paths_close_no_cycle() {
    for code in [
        r#"fn f() { println!("super::c::C") }"#,
        "struct B(other::a::c::C);",
        "mod inner { type T = super::c::C; }",
    ] {
        assert!(!closes_cycle(code), "{code}");
    }
}
