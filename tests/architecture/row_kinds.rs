//! Keeps the list in `src/store/row_kinds.rs` complete, because it drives re-keying, export and deletion.

use std::fs;
use std::path::Path;

use super::{code, layer, root, sources};

const LIST: &str = "src/store/row_kinds.rs";

/// Returns whether the code names the `Kv` table for anything but a scan.
fn builds_a_key(code: &str) -> bool {
    let code: String = code.split_whitespace().collect();
    code.matches("Table::Kv").count() > code.matches("scan(Table::Kv").count()
}

#[test]
fn y4_every_row_key_is_built_from_the_list_of_kinds() {
    assert!(
        builds_a_key("RowKey::new(\n Table::Kv, key)") && !builds_a_key("s.scan(Table::Kv, a)")
    );
    let mut faults = Vec::new();
    for (path, text) in sources(&root().join("src")) {
        let uses_a_store = ["bot", "cli", "http", "provider", "store"].contains(&&*layer(&path));
        if uses_a_store
            && path != Path::new(LIST)
            && code(&path, &text).is_some_and(|code| builds_a_key(&code))
        {
            faults.push(path);
        }
    }
    assert!(faults.is_empty(), "declare the rows of {faults:?} in {LIST}");
}

/// A provider that declares any rows cannot write others.
#[test]
fn y4_every_provider_that_writes_rows_declares_them() {
    let folders = fs::read_dir(root().join("src/provider")).unwrap();
    for folder in folders.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()) {
        let files = sources(&folder).into_iter().filter_map(|(path, text)| code(&path, &text));
        let code: String = files.collect::<String>().split_whitespace().collect();
        let writes = ["link.keep(", "link.change("].iter().any(|call| code.contains(call));
        assert!(!writes || code.contains("fnstored_rows("), "{folder:?} lacks `stored_rows`");
    }
}

#[test]
fn every_kind_of_row_is_documented() {
    let page = fs::read_to_string(root().join("docs/internals/storage.md")).unwrap();
    let list = fs::read_to_string(root().join(LIST)).unwrap();
    let prefixes = list.split('"').filter(|text| text.starts_with("botmesh."));
    let missing: Vec<_> = prefixes.filter(|prefix| !page.contains(prefix)).collect();
    assert!(missing.is_empty(), "docs/internals/storage.md lacks {missing:?}");
}
