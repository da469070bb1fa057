//! Providers in the file: a table each, `[providers.ID]`.
//!
//! What a provider is told is text, and much of it is secret. So each value can be given as it is, as
//! `NAME_file` for the file that holds it, or as `NAME_env` for the variable that does.

use std::collections::BTreeMap;

use toml::de::DeValue;

use super::{Error, Given, Place, plain};

/// A provider's table: its values are taken one by one, and what is left is none that the provider knows.
#[derive(Clone, Debug)]
pub struct ProviderTable {
    /// The provider's id: the channel of its chats.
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
            return Err(fault(at, "", "write a table for each, as [providers.telegram]"));
        };
        let mut all = Vec::new();
        for (id, table) in tables {
            let (id, at) = (id.get_ref().to_string(), id.span().start);
            let DeValue::Table(table) = table.get_ref() else {
                return Err(fault(at, &id, "write a table, as [providers.telegram]"));
            };
            let mut values = BTreeMap::new();
            for (name, value) in table {
                let place = place(name.span().start);
                let text = plain(value.get_ref())
                    .ok_or_else(|| fault(name.span().start, &id, "write a string"))?;
                values.insert(name.get_ref().to_string(), Given { text, place });
            }
            all.push(Self { id, place: place(at), values });
        }
        Ok(all)
    }

    /// An error of this provider's.
    pub fn fault(&self, why: impl Into<String>) -> Error {
        Error::Provider { place: self.place.clone(), provider: self.id.clone(), why: why.into() }
    }

    /// Takes a value out; `None` where it was not given.
    pub fn take(&mut self, name: &str) -> Result<Option<String>, Error> {
        if let Some(given) = self.values.remove(name) {
            return Ok(Some(given.text));
        }
        if let Some(given) = self.values.remove(&format!("{name}_file")) {
            let read = std::fs::read_to_string(&given.text);
            let read = read.map_err(|error| self.fault(format!("{}: {error}", given.text)))?;
            return Ok(Some(read.trim().to_owned()));
        }
        let Some(given) = self.values.remove(&format!("{name}_env")) else { return Ok(None) };
        let unset = || self.fault(format!("the variable {} is not set", given.text));
        std::env::var(&given.text).map(Some).map_err(|_| unset())
    }

    /// Takes a value out that has to be there.
    pub fn need(&mut self, name: &str) -> Result<String, Error> {
        let found = self.take(name)?.filter(|text| !text.is_empty());
        found.ok_or_else(|| {
            self.fault(format!("`{name}` is missing; give it, or {name}_file, or {name}_env"))
        })
    }

    /// Ends the reading: what is left has a name that means nothing here.
    pub fn finish(&self) -> Result<(), Error> {
        let Some((name, given)) = self.values.first_key_value() else { return Ok(()) };
        let why = format!("`{name}` means nothing to it");
        let (place, provider) = (given.place.clone(), self.id.clone());
        Err(Error::Provider { place, provider, why })
    }
}
