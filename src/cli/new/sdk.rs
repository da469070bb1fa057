//! Finds the library that a new project depends on.
//!
//! Botmesh is not published on a registry, so a dependency on its name would install whichever package
//! has that name there. A project therefore always refers to local files, or to the user's git URL.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use crate::cli::failure::Failure;

/// The language of a bot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Language {
    Rust,
    Python,
    #[value(name = "typescript")]
    TypeScript,
}

/// The library for one language. Paths are absolute.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Sdk {
    /// A checkout, or the unpacked crate.
    Crate(PathBuf),
    /// The URL of a git repository that contains the crate.
    Git(String),
    /// The Python package that was installed from the same wheel as this binary.
    InstalledWheel,
    /// A wheel or a source directory for `pip install`.
    Pip(PathBuf),
    /// An npm tarball.
    Tarball(PathBuf),
    /// An installed npm package.
    NodePackage(PathBuf),
    /// The TypeScript sources in a checkout, which the project has to compile.
    NodeSources(PathBuf),
}

impl Sdk {
    /// Interprets the value of `--sdk`.
    pub(super) fn specified(language: Language, source: &str) -> Result<Self, Failure> {
        let invalid = |why: String| {
            Failure::Usage(format!("invalid --sdk {source:?}: {why}; use {}", sources(language)))
        };
        if language == Language::Rust && source.contains("://") {
            return Ok(Self::Git(source.to_owned()));
        }
        let path = fs::canonicalize(source).map_err(|error| invalid(error.to_string()))?;
        Self::at(language, &path).ok_or_else(|| invalid("it is not the Botmesh library".to_owned()))
    }

    /// Finds the library that was installed with `binary`, or the checkout that it was built from.
    pub(super) fn of_binary(language: Language, binary: &Path) -> Result<Self, Failure> {
        let built_from = Path::new(env!("CARGO_MANIFEST_DIR"));
        let in_directory = || {
            let candidates = binary.ancestors().skip(1).chain([built_from]);
            candidates.filter(|path| is_trusted(path)).find_map(|path| Self::at(language, path))
        };
        Self::bundled(language, binary).or_else(in_directory).ok_or_else(|| {
            Failure::Usage(format!(
                "this binary came without the library for that language; pass --sdk with {}",
                sources(language)
            ))
        })
    }

    /// Looks in `share/botmesh`, which `cluster/build-release` puts into the archive and the wheel.
    fn bundled(language: Language, binary: &Path) -> Option<Self> {
        let share = binary.parent()?.parent()?.join("share/botmesh");
        let version = env!("CARGO_PKG_VERSION");
        let tarball = share.join(format!("botmesh-client-{version}.tgz"));
        let wheel = share.join(format!("botmesh_client-{version}-py3-none-any.whl"));
        match language {
            _ if !tarball.is_file() => None,
            Language::Rust => None,
            Language::Python if wheel.is_file() => Some(Self::Pip(wheel)),
            Language::Python => Some(Self::InstalledWheel),
            Language::TypeScript => Some(Self::Tarball(tarball)),
        }
    }

    /// Returns the library at `path`, if there is one for `language`.
    fn at(language: Language, path: &Path) -> Option<Self> {
        let is_archive = |prefix: &str, suffix: &str| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            name.starts_with(prefix) && name.ends_with(suffix) && path.is_file()
        };
        let package = |subdirectory: &str, manifest: &str, name: &str| {
            [path.to_owned(), path.join(subdirectory)].into_iter().find(|directory| {
                let text = fs::read_to_string(directory.join(manifest)).unwrap_or_default();
                text.lines().any(|line| line.trim().trim_end_matches(',') == name)
            })
        };
        match language {
            Language::Rust => package(".", "Cargo.toml", r#"name = "botmesh""#).map(Self::Crate),
            Language::Python if is_archive("botmesh_client-", ".whl") => {
                Some(Self::Pip(path.to_owned()))
            }
            Language::Python => {
                package("clients/python", "pyproject.toml", r#"name = "botmesh-client""#)
                    .map(Self::Pip)
            }
            Language::TypeScript if is_archive("botmesh-client-", ".tgz") => {
                Some(Self::Tarball(path.to_owned()))
            }
            Language::TypeScript => {
                let found =
                    package("clients/typescript", "package.json", r#""name": "botmesh-client""#)?;
                let has_sources = found.join("tsconfig.json").is_file();
                Some(if has_sources { Self::NodeSources(found) } else { Self::NodePackage(found) })
            }
        }
    }
}

/// Returns whether other users cannot have planted a library at `path`, as they could in `/tmp`.
fn is_trusted(path: &Path) -> bool {
    let user = rustix::process::geteuid().as_raw();
    path.metadata().is_ok_and(|found| [0, user].contains(&found.uid()) && found.mode() & 0o002 == 0)
}

/// Describes the values that `--sdk` accepts.
fn sources(language: Language) -> &'static str {
    match language {
        Language::Rust => "the path of a Botmesh checkout, or its git URL (SCHEME://HOST/PATH)",
        Language::Python => "the path of botmesh_client-*.whl or of a Botmesh checkout",
        Language::TypeScript => "the path of botmesh-client-*.tgz or of a Botmesh checkout",
    }
}
