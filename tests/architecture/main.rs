//! Keeps the contributor's pages true: who imports whom, which test proves which promise, where links lead.
//!
//! A rule that nobody checks is gone within a month. These checks read sources and pages as text; they
//! know no macro and no re-export, which is enough for the `crate::` paths this project writes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod bot_layers;
mod circles;
mod gate;
mod row_kinds;
mod test_command;
mod wording;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Has the tables of layers and of crates.
const MAP: &str = "docs/internals/map.md";

const CLUSTER_CRATE: &str = "src/cluster";

/// What the pure machine may not touch.
const IMPURE: &[&str] =
    &["tokio", "rand", "Instant", "SystemTime", "f32", "f64", "thread", "async", "println"];

const LINES_MAX: usize = 600;

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn sources(dir: &Path) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    let mut todo = vec![dir.to_owned()];
    while let Some(dir) = todo.pop() {
        for entry in fs::read_dir(&dir).unwrap().map(Result::unwrap) {
            let path = entry.path();
            if path.is_dir() {
                todo.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).unwrap();
                found.push((path.strip_prefix(root()).unwrap().to_owned(), text));
            }
        }
    }
    found.sort();
    found
}

/// Returns the path below the crate's root. Both crates use the same module paths.
fn in_crate(path: &Path) -> &Path {
    path.strip_prefix(CLUSTER_CRATE).or_else(|_| path.strip_prefix("src")).unwrap()
}

/// The folder or file directly under the crate's root.
fn layer(path: &Path) -> String {
    let part = in_crate(path).components().next().unwrap().as_os_str().to_str().unwrap();
    part.trim_end_matches(".rs").to_owned()
}

/// Tests may use whatever they like: `mod tests;` files and what follows `#[cfg(test)]`.
fn code(path: &Path, text: &str) -> Option<String> {
    let is_test = path.components().any(|part| {
        let part = part.as_os_str().to_str().unwrap();
        part == "tests"
            || part == "tests.rs"
            || part == "conformance.rs"
            || part.ends_with("_tests.rs")
    });
    if is_test {
        return None;
    }
    let end = text.find("#[cfg(test)]\nmod ").map_or(text.len(), |at| {
        // A declaration of a file (`mod tests;`) may stand anywhere; a block ends the file.
        let block = text[at..].find('{').unwrap_or(usize::MAX);
        let declaration = text[at..].find(';').unwrap_or(usize::MAX);
        if block < declaration { at } else { text.len() }
    });
    let lines = text[..end].lines().filter(|line| !line.trim_start().starts_with("//"));
    Some(lines.collect::<Vec<_>>().join("\n"))
}

fn is_word(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

/// Whether `word` stands in the text as a whole word.
fn has_word(text: &str, word: &str) -> bool {
    text.match_indices(word).any(|(at, _)| {
        let before = text[..at].chars().next_back();
        let after = text[at + word.len()..].chars().next();
        !before.is_some_and(is_word) && !after.is_some_and(is_word)
    })
}

/// Whether `name::` stands there as a path's beginning.
fn names_crate(code: &str, name: &str) -> bool {
    let path = format!("{name}::");
    code.match_indices(&path).any(|(at, _)| {
        let before = code[..at].chars().next_back();
        !before.is_some_and(|c| is_word(c) || c == ':')
    })
}

/// The first names after each `crate::`, groups included.
fn crate_paths(code: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for (at, _) in code.match_indices("crate::") {
        if code[..at].chars().next_back().is_some_and(|c| is_word(c) || c == '$') {
            continue;
        }
        let rest = &code[at + "crate::".len()..];
        if let Some(group) = rest.strip_prefix('{') {
            let mut depth = 0;
            let mut word = String::new();
            for c in group.chars() {
                match c {
                    '{' => depth += 1,
                    '}' if depth == 0 => break,
                    '}' => depth -= 1,
                    _ if depth > 0 => {}
                    ',' => word.clear(),
                    c if is_word(c) => word.push(c),
                    ':' if !word.is_empty() => {
                        names.insert(std::mem::take(&mut word));
                        depth = 0;
                    }
                    _ => {}
                }
            }
        } else {
            names.insert(rest.chars().take_while(|c| is_word(*c)).collect());
        }
    }
    names.retain(|name| name.chars().next().is_some_and(|c| c.is_ascii_lowercase()));
    names
}

#[test]
fn the_readers_read_groups_and_whole_names() {
    assert!(names_crate("use sled::Db;", "sled") && names_crate("fn f() -> sled::Db", "sled"));
    assert!(!names_crate("use assled::Db; a::sled::b", "sled"));
    assert!(has_word("a tokio b", "tokio") && !has_word("tokios", "tokio"));
    let code = "use crate::machine::{A, B};\nuse crate::{clock::Clock, types::{X, y::Z}};\n\
                fn f() -> crate::store::Row {}\nmycrate::no();";
    let names: Vec<String> = crate_paths(code).into_iter().collect();
    assert_eq!(names, ["clock", "machine", "store", "types"]);
}

/// The rows of the table with this head, cell by cell.
fn table(page: &str, head: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let rows = text.lines().skip_while(|line| !line.starts_with(head)).skip(2);
    let rows = rows.take_while(|line| line.starts_with('|'));
    let cells =
        |row: &str| row.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    let rows: Vec<_> = rows.map(cells).collect();
    assert!(!rows.is_empty(), "{page} has no table that begins {head:?}");
    rows
}

/// What stands in backticks.
fn names(cell: &str) -> BTreeSet<String> {
    cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}

#[test]
fn layers_import_only_what_the_table_allows() {
    let mut allowed = BTreeMap::new();
    for row in table(MAP, "| folder |") {
        let may = (row[2] != "everything").then(|| names(&row[2]));
        allowed.extend(names(&row[0]).into_iter().map(|layer| (layer, may.clone())));
    }
    let mut faults = Vec::new();
    for (path, text) in sources(&root().join("src")) {
        let layer = layer(&path);
        let may = allowed.get(&layer).unwrap_or_else(|| panic!("{MAP} has no row for {layer}"));
        let (Some(may), Some(code)) = (may, code(&path, &text)) else { continue };
        for name in crate_paths(&code) {
            if name != layer && !may.contains(&name) {
                faults.push(format!("{}: {layer} may not import {name}", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "against the layers of {MAP}:\n{}", faults.join("\n"));
}

/// Who wants to read one of these files has to read all of them.
const CIRCLE_MAX: usize = 3;

/// Returns each file of the crate in `folder` as its path below that folder and its code.
fn library(folder: &str) -> Vec<(String, String)> {
    let mut read = Vec::new();
    for (path, text) in sources(&root().join(folder)) {
        let below = in_crate(&path).to_str().unwrap().to_owned();
        if below != "main.rs"
            && path == Path::new(folder).join(&below)
            && let Some(code) = code(&path, &text)
        {
            read.push((below, code));
        }
    }
    read
}

#[test]
fn files_need_each_other_in_no_large_circle() {
    for read in ["src", CLUSTER_CRATE].map(library) {
        let sources = read.iter().map(|(path, code)| (&**path, &**code));
        let circles = circles::Imports::read(sources).circles();
        let large: Vec<_> =
            circles.into_iter().filter(|circle| circle.len() > CIRCLE_MAX).collect();
        assert!(large.is_empty(), "files that all import each other: {large:#?}");
    }
}

#[test]
fn the_cluster_crate_logs_under_public_targets() {
    let direct = regex::Regex::new(
        r"tracing::(\{[^}]*)?\b(trace|debug|info|warn|error|event|\w*span|instrument)\b",
    )
    .unwrap();
    for (path, code) in library(CLUSTER_CRATE) {
        assert!(
            path == "log.rs" || !direct.is_match(&code),
            "{path}: use the macros of {CLUSTER_CRATE}/log.rs"
        );
    }
}

#[test]
fn crates_stay_inside_their_folders() {
    let confined: Vec<_> = table(MAP, "| crate |")
        .into_iter()
        .flat_map(|row| names(&row[0]).into_iter().map(move |name| (name, names(&row[1]))))
        .collect();
    let mut faults = Vec::new();
    for (path, text) in sources(&root().join("src")) {
        let layer = layer(&path);
        let Some(code) = code(&path, &text) else { continue };
        for (name, folders) in &confined {
            if names_crate(&code, name) && !folders.contains(&layer) {
                faults.push(format!("{}: {name} belongs to {folders:?}", path.display()));
            }
        }
        if layer == "machine" {
            for word in IMPURE.iter().filter(|word| has_word(&code, word)) {
                faults.push(format!("{}: the machine is pure, {word} is not", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "confined crates and words:\n{}", faults.join("\n"));
}

#[test]
fn files_stay_readable() {
    let mut faults = Vec::new();
    for folder in ["src", "tests", "benches"] {
        for (path, text) in sources(&root().join(folder)) {
            let lines = text.lines().count();
            if lines > LINES_MAX {
                faults.push(format!("{}: {lines} lines, at most {LINES_MAX}", path.display()));
            }
            // Spelled apart, so that this file passes its own check.
            for hole in [concat!("todo", "!("), concat!("unimplemented", "!("), "#[ignore"] {
                // Measurements are run by hand, and a test may start another as its child process;
                // everything else runs always.
                let text = text
                    .replace("#[ignore = \"a measurement\"]", "")
                    .replace("#[ignore = \"runs as the child of the other tests here\"]", "");
                if !path.ends_with("architecture/main.rs") && text.contains(hole) {
                    faults.push(format!("{}: {hole}", path.display()));
                }
            }
            if folder == "src" && !text.trim_start().starts_with("//!") && !is_tests(&path) {
                faults.push(format!("{}: opens without saying what it is for", path.display()));
            }
        }
    }
    assert!(faults.is_empty(), "files:\n{}", faults.join("\n"));
}

fn is_tests(path: &Path) -> bool {
    code(path, "").is_none()
}

/// The anchors of a page that begin like this, without that beginning.
fn anchors(page: &str, begin: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(root().join(page)).unwrap();
    let ids = text.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
    ids.filter_map(|id| id.strip_prefix(begin)).map(str::to_owned).collect()
}

/// Whether this is one or two letters followed by a number: the id of a guarantee or case. `me` and `td` number the
/// cases of the providers' own tests instead.
fn is_id(part: &str) -> bool {
    let letters = part.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_prefix = matches!(letters.as_bytes(), [b'a'..=b'z'] | [b'a'..=b'z', b'a'..=b'z']);
    is_prefix && letters != part && !["me", "td"].contains(&letters)
}

fn differ(page: &str, what: &str, claimed: &BTreeSet<String>, listed: &BTreeSet<String>) -> String {
    let unlisted = claimed.difference(listed).map(|id| format!("{page} lacks the {what} {id}\n"));
    let unproven = listed.difference(claimed).map(|id| format!("the {what} {id} has no test\n"));
    unlisted.chain(unproven).collect()
}

/// A test's name begins with what it proves: `b5_…`, also `c10_k6_…`, or `case_w8_…`.
#[test]
fn what_tests_prove_is_on_its_page_and_the_reverse() {
    let (mut guarantees, mut cases) = (BTreeSet::new(), BTreeSet::new());
    for folder in ["src", "tests"] {
        for (_, text) in sources(&root().join(folder)) {
            for name in test_names(&text) {
                let (of, name) = match name.strip_prefix("case_") {
                    Some(name) => (&mut cases, name),
                    None => (&mut guarantees, name.as_str()),
                };
                of.extend(name.split('_').take_while(|part| is_id(part)).map(str::to_owned));
            }
        }
    }
    let (promises, proof) = ("docs/guarantees.md", "docs/internals/proof.md");
    let mut faults = differ(promises, "guarantee", &guarantees, &anchors(promises, ""));
    faults += &differ(proof, "case", &cases, &anchors(proof, "case-"));
    assert!(faults.is_empty(), "{faults}");
}

/// Comments name the rules of leases and turns by number: those have to exist.
#[test]
fn rules_that_comments_name_are_on_their_page() {
    let page = "docs/internals/leases-and-turns.md";
    let mut faults = Vec::new();
    for kind in ["lease", "turn"] {
        let rules = anchors(page, &format!("{kind}-rule-"));
        assert!(!rules.is_empty(), "{page} has no rule of the kind {kind}");
        let mark = format!("{kind} rule ");
        for (path, text) in ["src", "tests"].iter().flat_map(|dir| sources(&root().join(dir))) {
            for (_, rest) in text.match_indices(&mark).map(|(at, _)| text.split_at(at + mark.len()))
            {
                let number: String = rest.chars().take_while(char::is_ascii_digit).collect();
                if !number.is_empty() && !rules.contains(&number) {
                    faults.push(format!("{}: no {mark}{number}", path.display()));
                }
            }
        }
    }
    assert!(faults.is_empty(), "against {page}:\n{}", faults.join("\n"));
}

/// README, and all pages under docs/.
fn pages() -> Vec<PathBuf> {
    let mut found = vec![root().join("README.md")];
    let mut todo = vec![root().join("docs")];
    while let Some(dir) = todo.pop() {
        for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
            match path.is_dir() {
                true => todo.push(path),
                false => found.push(path),
            }
        }
    }
    found.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    found.sort();
    found
}

/// A page without its blocks of code.
fn prose(path: &Path) -> String {
    let text = fs::read_to_string(path).unwrap();
    text.split("\n```").step_by(2).collect::<Vec<_>>().join("\n")
}

/// Whether a page has this place: an anchor, or a heading as GitHub names it.
fn has_place(path: &Path, place: &str) -> bool {
    let text = prose(path);
    let named = |heading: &str| {
        let heading = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        heading.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).eq(place.chars())
    };
    text.contains(&format!("<a id=\"{place}\"></a>"))
        || text.lines().filter(|line| line.starts_with('#')).any(named)
}

#[test]
fn no_link_of_the_pages_is_dead() {
    let mut faults = Vec::new();
    for page in pages() {
        let text = prose(&page);
        for (_, rest) in text.match_indices("](").map(|(at, _)| text.split_at(at + 2)) {
            let link = rest.split(')').next().unwrap_or_default();
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (file, place) = link.split_once('#').unwrap_or((link, ""));
            let target = match file {
                "" => page.clone(),
                file => page.parent().unwrap().join(file),
            };
            let is_page = target.extension().is_some_and(|extension| extension == "md");
            if !target.exists() || is_page && !place.is_empty() && !has_place(&target, place) {
                faults.push(format!("{}: {link}", page.strip_prefix(root()).unwrap().display()));
            }
        }
    }
    assert!(faults.is_empty(), "dead links:\n{}", faults.join("\n"));
}

/// Names of functions under an attribute that makes them a test.
fn test_names(text: &str) -> Vec<String> {
    let mut names = Vec::new();
    let mut marked = false;
    for line in text.lines().map(str::trim_start) {
        if line.starts_with("#[test]") || line.starts_with("#[tokio::test") {
            marked = true;
        } else if let Some(at) = line.find("fn ").filter(|_| !line.starts_with("//")) {
            if marked {
                names.push(line[at + 3..].chars().take_while(|c| is_word(*c)).collect());
            }
            marked = false;
        }
    }
    names
}
