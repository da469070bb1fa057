//! The files of a new project, and the commands that test and run it.
//!
//! Manifests are built in code, so that any path is quoted correctly.

use std::path::Path;

use serde_json::Value;

use super::sdk::Sdk;
use crate::cli::failure::Failure;
use crate::cli::output::{program, quoted};

const UP: &str = "up --config botmesh.toml";

/// A project that has not been written yet.
#[derive(Debug, Default)]
pub(super) struct Project {
    /// The relative path and the contents of each file.
    pub(super) files: Vec<(String, Vec<u8>)>,
    /// The shell commands to run in the project's directory. The last one starts a cluster.
    pub(super) commands: Vec<String>,
}

impl Project {
    /// Creates the project `name`, which depends on `sdk`. `binary` is this program.
    pub(super) fn new(name: &str, sdk: &Sdk, binary: &Path) -> Result<Self, Failure> {
        let mut project = Self::default();
        match sdk {
            Sdk::Crate(path) => project.rust(name, &format!("path = {}", literal(utf8(path)?))),
            Sdk::Git(url) => project.rust(name, &format!("git = {}", literal(url))),
            Sdk::InstalledWheel => project.python(None, binary)?,
            Sdk::Pip(source) => project.python(Some(source), binary)?,
            Sdk::Tarball(path) => {
                let copy = "vendor/botmesh-client.tgz";
                let bytes = std::fs::read(path).map_err(|error| {
                    Failure::Other(format!("cannot read {}: {error}", path.display()))
                })?;
                project.add(copy, bytes);
                project.typescript(name, copy, "tsc", binary)?;
            }
            Sdk::NodePackage(path) => project.typescript(name, utf8(path)?, "tsc", binary)?,
            Sdk::NodeSources(path) => {
                let build = "tsc --project node_modules/botmesh-client && tsc";
                project.typescript(name, utf8(path)?, build, binary)?;
            }
        }
        project.add("botmesh.toml", include_str!("templates/botmesh.toml"));
        let readme = include_str!("templates/README.md").replace("{name}", name);
        project.add("README.md", readme.replace("{commands}", &project.commands.join("\n")));
        Ok(project)
    }

    fn add(&mut self, path: &str, contents: impl Into<Vec<u8>>) {
        self.files.push((path.to_owned(), contents.into()));
    }

    fn ignore(&mut self, patterns: &str) {
        self.add(".gitignore", format!("{}\n{patterns}", include_str!("templates/gitignore")));
    }

    fn rust(&mut self, name: &str, source: &str) {
        let manifest = include_str!("templates/rust/manifest.toml").replace("{name}", name);
        self.add("Cargo.toml", manifest.replace("{source}", source));
        self.add("src/main.rs", include_str!("templates/rust/main.rs"));
        self.ignore("/target/\n");
        self.commands = vec!["cargo test".to_owned(), format!("cargo run -- {UP}")];
    }

    /// Adds a Python bot. `source` is the package to install, unless it is installed already.
    fn python(&mut self, source: Option<&Path>, binary: &Path) -> Result<(), Failure> {
        self.add("bot.py", include_str!("templates/python/bot.py"));
        self.add("test_bot.py", include_str!("templates/python/test_bot.py"));
        self.ignore("/.venv/\n__pycache__/\n");
        let mut test = "python3 -m unittest".to_owned();
        if let Some(source) = source {
            self.commands.push("python3 -m venv .venv && . .venv/bin/activate".to_owned());
            self.commands.push(format!("pip install {}", quoted(utf8(source)?)));
            test = with_binary(&test, binary)?;
        } else {
            let activate = binary.with_file_name("activate");
            let active = std::env::var_os("VIRTUAL_ENV").map(std::fs::canonicalize);
            let is_active = matches!(active, Some(Ok(active)) if binary.starts_with(&active));
            if activate.is_file() && !is_active {
                self.commands.push(format!(". {}", quoted(utf8(&activate)?)));
            }
        }
        self.commands.extend([test, format!("{} {UP} -- python3 bot.py", botmesh(binary)?)]);
        Ok(())
    }

    /// Adds a TypeScript bot that depends on the local package `source`.
    fn typescript(
        &mut self,
        name: &str,
        source: &str,
        build: &str,
        binary: &Path,
    ) -> Result<(), Failure> {
        // npm parses the path as a URL, and would link to another directory without an error.
        if source.contains(['#', '?', '%']) {
            return Err(Failure::Usage(format!(
                "npm cannot link to {source}, because the path contains #, ? or %; move it, or pass \
                 --sdk with the path of botmesh-client-*.tgz"
            )));
        }
        let manifest = include_str!("templates/typescript/manifest.json")
            .replace("{name}", name)
            .replace("{build}", build)
            .replace("\"{source}\"", &literal(&format!("file:{source}")));
        self.add("package.json", manifest);
        self.add("tsconfig.json", include_str!("templates/typescript/tsconfig.json"));
        self.add("src/bot.ts", include_str!("templates/typescript/bot.ts"));
        self.add("src/main.ts", include_str!("templates/typescript/main.ts"));
        self.add("bot.test.js", include_str!("templates/typescript/bot.test.js"));
        self.ignore("/dist/\n/node_modules/\n");
        // An npm package that contains this binary finds it by itself.
        let test = if binary.starts_with(source) {
            "npm test".to_owned()
        } else {
            with_binary("npm test", binary)?
        };
        self.commands = vec![
            "npm install && npm run build".to_owned(),
            test,
            format!("{} {UP} -- node dist/main.js", botmesh(binary)?),
        ];
        Ok(())
    }
}

/// Returns a command that runs this program from any directory.
fn botmesh(binary: &Path) -> Result<String, Failure> {
    let typed = program();
    Ok(if typed.contains('/') { quoted(utf8(binary)?) } else { typed })
}

/// Returns a test command with the variable from which the SDKs' test helpers read the binary's path.
fn with_binary(test: &str, binary: &Path) -> Result<String, Failure> {
    Ok(format!("BOTMESH_BINARY={} {test}", quoted(utf8(binary)?)))
}

/// Returns `text` as a string literal that is valid in both JSON and TOML.
fn literal(text: &str) -> String {
    Value::from(text).to_string().replace('\u{7f}', r"\u007f")
}

fn utf8(path: &Path) -> Result<&str, Failure> {
    path.to_str().ok_or_else(|| {
        let path = path.display();
        Failure::Usage(format!("a project cannot refer to {path}: move it to a path in UTF-8"))
    })
}
