//! The `[providers.ID]` tables of the configuration file.
//!
//! Many provider settings are secrets, so each can be given in three ways: directly as `NAME`, in a
//! file as `NAME_file`, or in an environment variable as `NAME_env`.

use std::collections::BTreeMap;

use toml::de::DeValue;

use super::error::{Error, Place};
use super::values::{Given, is_quoted, path, plain, unless_secret};

/// The settings of one provider. Read them one by one, then call [`ProviderTable::finish`].
#[derive(Clone, Debug)]
pub struct ProviderTable {
    /// The provider's id, which is also the channel of its chats.
    pub id: String,
    place: Place,
    values: BTreeMap<String, Given>,
}

impl ProviderTable {
    /// Reads the value of `providers`.
    pub(super) fn all(
        value: &DeValue<'_>,
        place: &impl Fn(usize) -> Place,
        at: usize,
    ) -> Result<Vec<Self>, Error> {
        let fault = |at, provider: &str, why: &str| Error::Provider {
            place: place(at),
            provider: provider.to_owned(),
            why: why.to_owned(),
        };
        let DeValue::Table(tables) = value else {
            return Err(fault(at, "", "use one table per provider, such as [providers.telegram]"));
        };
        let mut all = Vec::new();
        for (id, table) in tables {
            let (id, at) = (id.get_ref().to_string(), id.span().start);
            let DeValue::Table(table) = table.get_ref() else {
                return Err(fault(at, &id, "use a table, such as [providers.telegram]"));
            };
            let mut values = BTreeMap::new();
            for (name, value) in table {
                let place = place(name.span().start);
                let text = plain(value.get_ref()).ok_or_else(|| {
                    let why =
                        format!("`{}` must be a string, a whole number, true or false, or an array of strings", name.get_ref());
                    fault(name.span().start, &id, &why)
                })?;
                values.insert(name.get_ref().to_string(), Given { text, place });
            }
            all.push(Self { id, place: place(at), values });
        }
        Ok(all)
    }

    /// Returns the name, unparsed value and source of each setting that has not been read.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (&str, &str, &Place)> {
        self.values.iter().map(|(name, given)| (name.as_str(), given.text.as_str(), &given.place))
    }

    /// Returns the paths in the `NAME_file` settings that have not been read.
    pub(crate) fn files(&self) -> Vec<std::path::PathBuf> {
        let files = self.entries().filter(|(name, ..)| name.ends_with("_file"));
        files.filter_map(|(_, text, _)| path(text).ok()).collect()
    }

    /// Creates an error that points to this table.
    pub fn fault(&self, why: impl Into<String>) -> Error {
        self.fault_at(&self.place, why.into())
    }

    fn fault_at(&self, place: &Place, why: String) -> Error {
        Error::Provider { place: place.clone(), provider: self.id.clone(), why }
    }

    /// Removes and returns an optional setting.
    ///
    /// A value from a file or a variable is stripped of surrounding whitespace and a byte order mark.
    pub fn take(&mut self, name: &str) -> Result<Option<String>, Error> {
        Ok(self.take_given(name)?.map(|(given, _)| given.text))
    }

    /// Removes and returns an optional setting that must not be empty, such as a secret.
    pub(crate) fn take_nonempty(&mut self, name: &str) -> Result<Option<String>, Error> {
        let Some((given, source)) = self.take_given(name)? else { return Ok(None) };
        if trim(&given.text).is_empty() {
            let why =
                format!("`{name}` must not be empty, but {source} is empty or only whitespace");
            return Err(self.fault_at(&given.place, why));
        }
        Ok(Some(given.text))
    }

    /// Removes and returns a required setting, which must not be empty.
    pub fn need(&mut self, name: &str) -> Result<String, Error> {
        self.take_nonempty(name)?.ok_or_else(|| {
            // Platforms have their own names for the same setting.
            let aliases = ["access", "api", "bot"].map(|prefix| format!("{prefix}_{name}"));
            let alias =
                self.values.keys().find(|key| aliases.iter().any(|one| key.starts_with(one)));
            let instead = alias.map(|key| format!(" instead of `{key}`")).unwrap_or_default();
            self.fault(format!(
                "`{name}` is missing; set `{name}`, `{name}_file` or `{name}_env`{instead}"
            ))
        })
    }

    /// Removes and returns a boolean setting, which defaults to `false`.
    #[cfg(any(feature = "matrix", feature = "slack", feature = "telegram"))]
    pub(crate) fn is_on(&mut self, name: &str) -> Result<bool, Error> {
        let Some((given, _)) = self.take_given(name)? else { return Ok(false) };
        super::values::boolean(&given.text).map_err(|fix| {
            self.fault_at(&given.place, format!("`{name}` is {:?}; {fix}", given.text))
        })
    }

    /// Fails if `name` is set, because it has no effect for the reason `why`.
    pub(crate) fn reject(&self, name: &str, why: &str) -> Result<(), Error> {
        match spellings(name).iter().find_map(|key| self.values.get_key_value(key)) {
            Some((key, given)) => Err(self.fault_at(&given.place, format!("`{key}` {why}"))),
            None => Ok(()),
        }
    }

    /// Fails if a setting has not been read, which means that the provider does not know it.
    pub fn finish(&self) -> Result<(), Error> {
        let Some((name, given)) = self.values.first_key_value() else { return Ok(()) };
        Err(self.fault_at(&given.place, format!("unknown setting `{name}`")))
    }

    /// Removes a setting, and returns its value and a description of where the value was stored.
    fn take_given(&mut self, name: &str) -> Result<Option<(Given, String)>, Error> {
        let found = spellings(name).map(|key| self.values.remove(&key));
        if let Some(second) = found.iter().flatten().nth(1) {
            let why = format!("set only one of `{name}`, `{name}_file` and `{name}_env`");
            return Err(self.fault_at(&second.place, why));
        }
        let (read, source, place) = match found {
            [Some(given), ..] => {
                if is_placeholder(&given.text) {
                    tracing::warn!(
                        "provider `{}`: variables are not expanded in `{name}`; to read the value \
                         from an environment variable, set `{name}_env` to its name",
                        self.id
                    );
                }
                return Ok(Some((given, "its value".to_owned())));
            }
            [_, Some(Given { text, place }), _] => {
                let read = |path| std::fs::read_to_string(path).map_err(|error| error.to_string());
                let read = path(&text).and_then(read);
                let source = format!("the file {}", unless_secret(&text));
                (read.map_err(|why| format!("cannot be read: {why}")), source, place)
            }
            [.., Some(Given { text, place })] => {
                let read = std::env::var(&text).map_err(|error| match error {
                    std::env::VarError::NotPresent => "is not set".to_owned(),
                    std::env::VarError::NotUnicode(_) => "is not valid UTF-8".to_owned(),
                });
                (read, format!("the environment variable {}", unless_secret(&text)), place)
            }
            [None, None, None] => return Ok(None),
        };
        let read =
            read.map_err(|why| self.fault_at(&place, format!("`{name}`: {source} {why}")))?;
        let text = trim(&read).to_owned();
        if is_quoted(&text) {
            // A password may really be enclosed in quotes, but `""` is an empty value from an env file.
            if trim(&text[1..text.len() - 1]).is_empty() {
                let why = format!("`{name}`: {source} contains only quotes");
                return Err(self.fault_at(&place, why));
            }
            tracing::warn!(
                "provider `{}`: the value of `{name}` in {source} is enclosed in quotes, which are \
                 treated as part of the value",
                self.id
            );
        }
        Ok(Some((Given { text, place }, source)))
    }
}

/// Returns the three keys under which a setting can be given.
fn spellings(name: &str) -> [String; 3] {
    [name.to_owned(), format!("{name}_file"), format!("{name}_env")]
}

/// Returns whether a value is `${NAME}` or `$NAME`.
fn is_placeholder(text: &str) -> bool {
    let name = text.strip_prefix('$').map(|name| name.trim_matches(['{', '}']));
    let is_allowed = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
    name.is_some_and(|name| !name.is_empty() && name.chars().all(is_allowed))
}

fn trim(text: &str) -> &str {
    text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}')
}
