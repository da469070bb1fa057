//! Which file needs which, followed through re-exports, and where that goes in a circle.

use std::collections::{BTreeMap, BTreeSet};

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

/// `a::{b, c::{d, e}}` → `a::b`, `a::c::d`, `a::c::e`; new names are left out.
fn expand(tree: &str, into: &mut Vec<String>) {
    let tree = tree.trim();
    let Some((before, inside)) = tree.split_once('{') else {
        let path = tree.split(" as ").next().unwrap_or_default().trim();
        let path = path.strip_suffix("::self").unwrap_or(path);
        return into.push(path.to_owned());
    };
    let inside = &inside[..inside.rfind('}').unwrap_or(inside.len())];
    let (mut depth, mut from) = (0, 0);
    for (at, c) in inside.char_indices().chain([(inside.len(), ',')]) {
        match c {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let part = inside[from..at].trim();
                if !part.is_empty() {
                    expand(&format!("{before}{part}"), into);
                }
                from = at + 1;
            }
            _ => {}
        }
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
        let absolute = |path: &str| -> Option<Module> {
            let mut parts = path.split("::").map(str::to_owned).peekable();
            let mut base = match parts.peek()?.as_str() {
                "crate" => Module::new(),
                "self" => own.clone(),
                "super" => {
                    let mut base = own.clone();
                    while parts.next_if(|part| part == "super").is_some() {
                        base.pop();
                    }
                    base.extend(parts);
                    return Some(base);
                }
                first => {
                    let child: Module = own.iter().cloned().chain([first.to_owned()]).collect();
                    if !known.contains(&child) {
                        return None;
                    }
                    let mut path = own.clone();
                    path.extend(parts);
                    return Some(path);
                }
            };
            parts.next();
            base.extend(parts);
            Some(base)
        };
        let mut file = Self::default();
        for statement in code.split(';') {
            let words = statement.rsplit('\n').collect::<Vec<_>>();
            let Some(line) = words.iter().rposition(|line| {
                let line = line.trim_start();
                line.starts_with("use ") || line.starts_with("pub") && line.contains(" use ")
            }) else {
                continue;
            };
            let text: Vec<&str> = words[..=line].iter().rev().copied().collect();
            let text = text.join(" ");
            let Some((before, tree)) = text.split_once("use ") else { continue };
            let mut paths = Vec::new();
            expand(tree, &mut paths);
            for path in paths.iter().filter_map(|path| absolute(path)) {
                match before.trim().is_empty() {
                    true => file.needs.push(path),
                    // Passed on: whoever asks for it here needs the file it is from.
                    false => drop(path.last().cloned().map(|name| file.exports.insert(name, path))),
                }
            }
        }
        file
    }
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
