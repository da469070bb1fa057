//! Rejects nonstandard terms in the text that users read: pages, public rustdoc and string literals.
//!
//! Only phrases without an ordinary technical use are listed. CONTRIBUTING.md has the writing rules.

use std::fs;
use std::path::Path;

use regex::Regex;
use syn::visit::{self, Visit};

use super::{code, layer, root, sources};

/// A pattern, and the standard term to use instead.
const TERMS: &[(&str, &str)] = &[
    ("mend(s|ed|ing)?", "fix"),
    ("anew", "again"),
    ("for ever|for good", "permanently, indefinitely"),
    ("as ever", "as usual"),
    ("in clear", "in plaintext"),
    ("under way", "in flight, in progress"),
    ("whoever|somebody|nobody", "the caller, no node, another noun"),
    ("is none", "is invalid"),
    ("verbs?", "subcommand"),
    ("hand(s|ed|ing)? on", "transfer, fail over"),
    ("(is|are|was|were|be|been) given up", "dead-lettered, abandoned"),
    ("tried again|tries again", "retry"),
    ("comes? (again|twice)", "is redelivered"),
    ("(is|are|was|were) (told|said|heard)", "notified, sent, received"),
    ("(go|goes|went) on", "continue, resume"),
    ("so many", "the parameter's name"),
    ("(Raft|new|whole) group", "cluster"),
    ("command levels?", "protocol version"),
    ("stands? (\\d+|one|no|\\{\\w*\\}) (more )?failures?", "tolerates"),
    ("processor time", "CPU time"),
];

/// Modules that rustdoc hides. Users see their errors and log lines, but not their documentation.
const HIDDEN: &[&str] = &[
    "clock",
    "codec",
    "config",
    "env",
    "group",
    "json_log",
    "machine",
    "memory",
    "permissions",
    "platform",
    "redact",
    "task",
    "watch",
];

struct Checker {
    terms: Vec<(Regex, &'static str)>,
    /// Code spans, link targets, paths and file names, which hold names and not prose.
    names: Regex,
}

impl Checker {
    fn new() -> Self {
        let compile = |&(old, new)| (Regex::new(&format!(r"(?i)\b({old})\b")).unwrap(), new);
        let names = Regex::new(r"`[^`\n]*`|\]\([^)]*\)|\w+(::|\.)\w+").unwrap();
        Self { terms: TERMS.iter().map(compile).collect(), names }
    }

    fn check(&self, path: &Path, text: &str) -> Vec<String> {
        let prose = self.names.replace_all(text, "_");
        let prose = prose.split_whitespace().collect::<Vec<_>>().join(" ");
        let mut faults = Vec::new();
        for (old, new) in &self.terms {
            for found in old.find_iter(&prose) {
                let context: String = prose[found.start()..].chars().take(50).collect();
                faults.push(format!("{}: \"{context}\": write {new}", path.display()));
            }
        }
        faults
    }
}

fn is_hidden(attributes: &[syn::Attribute]) -> bool {
    let mut lists = attributes.iter().filter_map(|attribute| attribute.meta.require_list().ok());
    lists.any(|list| list.path.is_ident("doc") && list.tokens.to_string() == "hidden")
}

/// Collects the string literals and the public documentation of a source file.
struct UserText {
    with_docs: bool,
    found: Vec<String>,
}

impl UserText {
    fn of(source: &str, with_docs: bool) -> Vec<String> {
        let mut text = Self { with_docs, found: Vec::new() };
        text.visit_file(&syn::parse_file(source).unwrap());
        text.found
    }

    fn docs(&mut self, visibility: &syn::Visibility, attributes: &[syn::Attribute]) {
        if self.with_docs
            && !is_hidden(attributes)
            && matches!(visibility, syn::Visibility::Public(_))
        {
            let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
                syn::Meta::NameValue(syn::MetaNameValue {
                    value: syn::Expr::Lit(syn::ExprLit { lit: syn::Lit::Str(line), .. }),
                    ..
                }) => Some(line.value()),
                _ => None,
            });
            self.found.push(lines.collect::<Vec<_>>().join("\n"));
        }
    }

    fn literals(&mut self, tokens: &str) {
        let quoted = tokens.replace("\\\"", "'");
        self.found.extend(quoted.split('"').skip(1).step_by(2).map(str::to_owned));
    }
}

impl<'a> Visit<'a> for UserText {
    fn visit_item(&mut self, item: &'a syn::Item) {
        match item {
            syn::Item::Mod(it) if it.ident == "tests" => return,
            syn::Item::Const(it) => self.docs(&it.vis, &it.attrs),
            syn::Item::Fn(it) => self.docs(&it.vis, &it.attrs),
            syn::Item::Struct(it) => self.docs(&it.vis, &it.attrs),
            syn::Item::Type(it) => self.docs(&it.vis, &it.attrs),
            syn::Item::Enum(it) if !is_hidden(&it.attrs) => {
                self.docs(&it.vis, &it.attrs);
                for variant in &it.variants {
                    self.docs(&it.vis, &variant.attrs);
                    variant.fields.iter().for_each(|field| self.docs(&it.vis, &field.attrs));
                }
            }
            syn::Item::Trait(it) if !is_hidden(&it.attrs) => {
                self.docs(&it.vis, &it.attrs);
                for member in &it.items {
                    if let syn::TraitItem::Fn(method) = member {
                        self.docs(&it.vis, &method.attrs);
                    }
                }
            }
            _ => {}
        }
        visit::visit_item(self, item);
    }

    fn visit_impl_item_fn(&mut self, method: &'a syn::ImplItemFn) {
        self.docs(&method.vis, &method.attrs);
        visit::visit_impl_item_fn(self, method);
    }

    fn visit_field(&mut self, field: &'a syn::Field) {
        self.docs(&field.vis, &field.attrs);
        visit::visit_field(self, field);
    }

    fn visit_attribute(&mut self, attribute: &'a syn::Attribute) {
        if let syn::Meta::List(list) = &attribute.meta
            && list.path.is_ident("error")
        {
            self.literals(&list.tokens.to_string());
        }
    }

    fn visit_macro(&mut self, call: &'a syn::Macro) {
        self.literals(&call.tokens.to_string());
    }

    fn visit_lit_str(&mut self, literal: &'a syn::LitStr) {
        self.found.push(literal.value());
    }
}

/// Checks every page, and every file of the clients and the examples, below `path`.
fn check_pages(checker: &Checker, path: &Path, faults: &mut Vec<String>) {
    if path.is_dir() {
        for entry in fs::read_dir(path).unwrap() {
            check_pages(checker, &entry.unwrap().path(), faults);
        }
    } else if path.ends_with("openapi.json")
        || path.extension().is_some_and(|extension| extension == "md" || extension == "html")
    {
        let name = path.strip_prefix(root()).unwrap();
        faults.extend(checker.check(name, &fs::read_to_string(path).unwrap()));
    }
}

#[test]
fn user_facing_text_uses_standard_terms() {
    let (checker, mut faults) = (Checker::new(), Vec::new());
    for path in
        ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "docs", "clients", "examples", "src"]
    {
        check_pages(&checker, &root().join(path), &mut faults);
    }
    for (path, source) in sources(&root().join("examples")) {
        faults.extend(checker.check(&path, &source));
    }
    for (path, source) in sources(&root().join("src")) {
        if code(&path, &source).is_some() {
            let with_docs = !HIDDEN.contains(&layer(&path).as_str());
            // A literal without a space is a name or a key.
            for text in UserText::of(&source, with_docs).iter().filter(|text| text.contains(' ')) {
                faults.extend(checker.check(&path, text));
            }
        }
    }
    assert!(faults.is_empty(), "nonstandard terms:\n{}", faults.join("\n"));
}

#[test]
fn the_wording_check_reads_user_facing_text_only() {
    let source = r#"
        /// Starts anew.
        pub fn public() { tracing::warn!(key = 1, "it is {} for good", "tried again"); }
        /// Starts anew.
        fn private() { /* as ever */ }
        enum Error { #[error("`{0}` is none")] Bad(String) }
    "#;
    let checker = Checker::new();
    let check = |text: &String| checker.check(Path::new("a.rs"), text);
    let faults: Vec<String> = UserText::of(source, true).iter().flat_map(check).collect();
    assert_eq!(faults.len(), 4, "{faults:#?}");
    assert!(check(&"We recommend `mend` and Authority::Nobody.".to_owned()).is_empty());
}
