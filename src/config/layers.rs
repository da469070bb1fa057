//! Collects settings from the file, the environment and flags as text, and remembers the source of
//! each value.

use std::collections::BTreeMap;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::error::{Error, Place};
use super::keys::{self, Key};
use super::providers::ProviderTable;
use super::values::{Given, is_quoted, plain};
use crate::redact::redact;

/// The path of the configuration file, and the variables that the SDKs read, without their prefix.
const NOT_SETTINGS: [&str; 3] = ["CONFIG", "HANDLER_LISTEN", "BINARY"];

/// The unparsed settings from all sources. Flags override the environment, which overrides the file.
#[derive(Clone, Debug, Default)]
pub struct Layers {
    /// By the name that was used, which may be an alias.
    values: BTreeMap<&'static str, Given>,
    providers: Vec<ProviderTable>,
    warnings: Vec<String>,
}

impl Layers {
    /// Reads a configuration file. Call this first, because later calls override earlier ones.
    pub fn file(&mut self, path: &Path) -> Result<(), Error> {
        let text = std::fs::read_to_string(path).map_err(|error| Error::Read {
            path: path.display().to_string(),
            why: match error.kind() {
                std::io::ErrorKind::InvalidData => "it is not UTF-8; save it as UTF-8".to_owned(),
                _ => error.to_string(),
            },
        })?;
        self.text(path, &text)
    }

    /// Reads the contents of a configuration file. `path` is used only in errors.
    pub fn text(&mut self, path: &Path, text: &str) -> Result<(), Error> {
        let place = |offset: usize| {
            let line = 1 + text.as_bytes().iter().take(offset).filter(|b| **b == b'\n').count();
            Place::Line(path.to_owned(), line)
        };
        let table = DeTable::parse(text).map_err(|error| Error::Syntax {
            place: place(error.span().map_or(0, |span| span.start)),
            why: error.message().to_owned(),
        })?;
        for (name, value) in table.get_ref() {
            if name.get_ref() == "providers" {
                let at = name.span().start;
                self.providers = ProviderTable::all(value.get_ref(), &place, at)?;
                continue;
            }
            let key = known(name.get_ref(), || place(name.span().start))?;
            let place = place(value.span().start);
            let value: &DeValue<'_> = value.get_ref();
            let text = plain(value).ok_or_else(|| Error::Impossible {
                place: place.clone(),
                key,
                value: value.type_str().to_owned(),
                why: "use a string, an integer, true or false, or an array of strings".to_owned(),
            })?;
            self.values.insert(key, Given { text, place });
        }
        Ok(())
    }

    /// Reads the variables that start with `BOTMESH_`, except `BOTMESH_CONFIG`, the variables of the SDKs and the
    /// internal `BOTMESH__…` variables. An empty variable resets a setting from the file to its default.
    pub fn environment(
        &mut self,
        variables: impl Iterator<Item = (String, String)>,
    ) -> Result<(), Error> {
        for (name, text) in variables {
            let Some(rest) = name.strip_prefix("BOTMESH_") else { continue };
            if rest.starts_with('_') || NOT_SETTINGS.contains(&rest) || is_service_link(rest) {
                continue;
            }
            let key = known(&rest.to_ascii_lowercase(), || Place::Variable(name.clone()))?;
            if text.trim().is_empty() {
                self.reset(key, &name);
            } else {
                self.values.insert(key, Given { text, place: Place::Variable(name) });
            }
        }
        Ok(())
    }

    /// Discards the file's value of a setting. This deserves a warning: Docker Compose turns an unset
    /// `${X}` into an empty variable, and a default may be less strict than the file's value.
    fn reset(&mut self, key: &str, variable: &str) {
        let Some(key) = keys::find(key) else { return };
        for name in key.names() {
            let Some(Given { place: place @ Place::Line(..), .. }) = self.values.get(name) else {
                continue;
            };
            self.warnings.push(format!(
                "the environment variable {variable} is empty, which resets `{name}` ({place}) to \
                 its default ({}); unset the variable to use the value in the file",
                key.default
            ));
            self.values.remove(name);
        }
    }

    /// Returns the `[providers.ID]` tables of the configuration file.
    pub fn providers(&self) -> &[ProviderTable] {
        &self.providers
    }

    /// Sets `key` from its command-line flag. Does nothing if `text` is `None`.
    pub fn flag(&mut self, key: &'static str, text: Option<String>) {
        debug_assert!(keys::find(key).is_some(), "a flag refers to the unknown setting {key}");
        if let Some(text) = text {
            let place = Place::Flag(format!("--{}", key.replace('_', "-")));
            self.values.insert(key, Given { text, place });
        }
    }

    /// Returns the settings that were given as flags, with their values.
    pub(crate) fn flags(&self) -> impl Iterator<Item = (&'static Key, &str)> {
        keys::KEYS.iter().filter_map(|key| {
            let (_, given) = self.given(key.name).ok()??;
            matches!(given.place, Place::Flag(_)).then_some((key, given.text.as_str()))
        })
    }

    /// Returns the warnings to log once logging has been set up.
    pub(crate) fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Returns whether any source sets `key`.
    pub(crate) fn is_set(&self, key: &'static str) -> bool {
        self.place(key).is_some()
    }

    /// Parses the effective value of `key`, or returns `None` if no source sets it.
    pub(crate) fn read<T>(
        &self,
        key: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let Some((key, given)) = self.given(key)? else { return Ok(None) };
        let text = given.text.trim();
        let parsed = if is_quoted(text) {
            Err("remove the quotes, which are treated as part of the value".to_owned())
        } else {
            parse(text)
        };
        parsed.map(Some).map_err(|why| Error::Impossible {
            place: given.place.clone(),
            key,
            value: redact(&given.text),
            why,
        })
    }

    /// Returns the unparsed effective value of `key` and its source, or `None` if no source sets it.
    pub(crate) fn effective(&self, key: &'static str) -> Option<(&str, Place)> {
        self.given(key).ok()?.map(|(_, given)| (given.text.trim(), given.place.clone()))
    }

    pub(crate) fn place(&self, key: &'static str) -> Option<Place> {
        self.given(key).ok()?.map(|(_, given)| given.place.clone())
    }

    /// Returns the effective value of `key`, and the name or alias under which it was given.
    fn given(&self, key: &'static str) -> Result<Option<(&'static str, &Given)>, Error> {
        let names = keys::find(key).into_iter().flat_map(Key::names);
        let mut found = names.filter_map(|name| Some((name, self.values.get(name)?)));
        let (first, second) = (found.next(), found.next());
        let (Some((name, standard)), Some((alias, old))) = (first, second) else {
            return Ok(first);
        };
        if old.place.rank() == standard.place.rank() && !same(&standard.text, &old.text) {
            let (place, other_place) = (old.place.clone(), standard.place.clone());
            return Err(Error::Contradiction { place, key: alias, other: name, other_place });
        }
        Ok(if old.place.rank() > standard.place.rank() { second } else { first })
    }
}

/// Compares two values of a setting that has an alias. All of those settings are durations.
fn same(a: &str, b: &str) -> bool {
    let duration = |text: &str| humantime::parse_duration(text.trim()).ok();
    a.trim() == b.trim() || duration(a).is_some_and(|a| Some(a) == duration(b))
}

/// Returns whether Kubernetes or Docker created this variable for a service or container named
/// `botmesh`, as with `SERVICE_HOST` or `PORT_8101_TCP_ADDR`.
fn is_service_link(rest: &str) -> bool {
    let parts: Vec<&str> = rest.split('_').collect();
    let service = parts.windows(2).any(|pair| matches!(pair, ["SERVICE", "HOST" | "PORT"]));
    let port = parts.iter().position(|part| *part == "PORT").map(|at| &parts[at + 1..]);
    let link = port.is_some_and(|rest| match rest {
        [] => true,
        [number, "TCP" | "UDP" | "SCTP", ..] => number.parse::<u16>().is_ok(),
        _ => false,
    });
    service || link
}

/// Checks that `name` is the name or alias of a setting.
fn known(name: &str, place: impl FnOnce() -> Place) -> Result<&'static str, Error> {
    let found = keys::KEYS.iter().flat_map(Key::names).find(|known| *known == name);
    found.ok_or_else(|| Error::Unknown {
        place: place(),
        key: name.to_owned(),
        hint: match keys::nearest(name) {
            Some(near) => format!("; did you mean `{near}`?"),
            None => "; --help lists all settings".to_owned(),
        },
    })
}
