//! Reads JSON field by field, so that each error has the path of its field and quotes no user data.

use std::fmt;
use std::time::Duration;

use serde_json::{Map, Value};

use super::size;
use crate::provider::json::mended;

/// JSON is read up to a depth of 128, and a stored record adds some levels.
const DEPTH_MAX: usize = 64;
/// Ten years, which no clock overflows at.
const DURATION_MAX: Duration = Duration::from_secs(3_650 * 24 * 3_600);
/// The number of characters of a field's name that an error shows.
const NAME_CHARS_MAX: usize = 64;

/// A field that violates the protocol.
#[derive(Clone, Debug)]
pub(crate) struct Invalid {
    /// The field's path, such as `say[0].text`. It is empty for the whole document.
    pub(crate) field: String,
    pub(crate) why: String,
}

impl fmt::Display for Invalid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.field.is_empty() {
            f.write_str(&self.why)
        } else {
            write!(f, "field `{}`: {}", self.field, self.why)
        }
    }
}

pub(crate) type Read<T> = Result<T, Invalid>;

/// A value and its path.
pub(crate) struct Field {
    path: String,
    pub(crate) value: Value,
}

/// An object without unknown fields.
pub(crate) struct Object {
    path: String,
    fields: Map<String, Value>,
}

pub(super) fn too_large(bytes: usize, max: usize) -> String {
    format!("it is {bytes} bytes as JSON, but the limit is {max}; store less")
}

pub(super) fn child(path: &str, name: &str) -> String {
    let name = name.chars().take(NAME_CHARS_MAX).flat_map(char::escape_debug);
    let separator = if path.is_empty() { "" } else { "." };
    path.chars().chain(separator.chars()).chain(name).collect()
}

fn is_within(value: &Value, depth: usize) -> bool {
    match value {
        Value::Array(items) => depth > 0 && items.iter().all(|one| is_within(one, depth - 1)),
        Value::Object(fields) => depth > 0 && fields.values().all(|one| is_within(one, depth - 1)),
        _ => true,
    }
}

/// Compares values as JavaScript would, which cannot distinguish `1` from `1.0`.
pub(crate) fn is_same(one: &Value, other: &Value) -> bool {
    match (one, other) {
        (Value::Number(one), Value::Number(other)) if one.is_f64() || other.is_f64() => {
            one.as_f64() == other.as_f64()
        }
        (Value::Array(one), Value::Array(other)) => {
            one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_same(a, b))
        }
        (Value::Object(one), Value::Object(other)) => {
            one.len() == other.len()
                && one.iter().all(|(key, a)| other.get(key).is_some_and(|b| is_same(a, b)))
        }
        _ => one == other,
    }
}

impl Field {
    /// Parses a document. A byte order mark, another encoding and half a surrogate pair are accepted.
    pub(crate) fn parse(bytes: &[u8]) -> Read<Self> {
        size::check(bytes)?;
        let mut parsed = serde_json::from_slice(bytes);
        if parsed.is_err()
            && let Some(bytes) = mended(bytes)
        {
            size::check(&bytes)?;
            parsed = serde_json::from_slice(&bytes);
        }
        match parsed {
            Ok(value) => Ok(Self { path: String::new(), value }),
            Err(error) => {
                let why = format!("the body is not valid JSON: {error}");
                Err(Invalid { field: String::new(), why })
            }
        }
    }

    pub(crate) fn invalid(&self, why: impl Into<String>) -> Invalid {
        Invalid { field: self.path.clone(), why: why.into() }
    }

    pub(crate) fn expected(&self, what: &str) -> Invalid {
        let found = match self.value {
            Value::Null => "null",
            Value::Bool(_) => "a boolean",
            Value::Number(_) => "a number",
            Value::String(_) => "a string",
            Value::Array(_) => "an array",
            Value::Object(_) => "an object",
        };
        self.invalid(format!("expected {what}, found {found}"))
    }

    pub(crate) fn text(self) -> Read<String> {
        match self.value {
            Value::String(text) => Ok(text),
            _ => Err(self.expected("a string")),
        }
    }

    /// Reads a string that is not blank and has at most `bytes_max` bytes.
    pub(crate) fn name(self, bytes_max: usize) -> Read<String> {
        match self.value.as_str() {
            Some(text) if text.trim().is_empty() || text.len() > bytes_max => {
                Err(self.invalid(format!("use 1 to {bytes_max} bytes, and not only whitespace")))
            }
            _ => self.text(),
        }
    }

    /// Reads a string that is one of `options`, and returns the value next to it.
    pub(crate) fn one_of<T: Copy>(self, options: &[(&str, T)]) -> Read<T> {
        let found = options.iter().find(|(name, _)| self.value == *name);
        found.map(|(_, value)| *value).ok_or_else(|| {
            let names: Vec<&str> = options.iter().map(|(name, _)| *name).collect();
            self.invalid(format!("unknown value; use one of {}", names.join(", ")))
        })
    }

    pub(crate) fn flag(self) -> Read<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("true or false"))
    }

    pub(crate) fn number(self, min: f64, max: f64) -> Read<f64> {
        match self.value.as_f64() {
            Some(number) if (min..=max).contains(&number) => Ok(number),
            Some(number) => {
                Err(self.invalid(format!("{number} is out of range; use {min} to {max}")))
            }
            None => Err(self.expected("a number")),
        }
    }

    pub(crate) fn count(self, min: u32, max: u32) -> Read<u32> {
        if self.value.as_f64().is_some_and(|number| number.fract() != 0.0) {
            return Err(self.invalid("expected a whole number"));
        }
        Ok(self.number(min.into(), max.into())? as u32)
    }

    /// Reads milliseconds.
    pub(crate) fn duration(self) -> Read<Duration> {
        self.millis(0.0)
    }

    /// Reads milliseconds that are not zero.
    pub(crate) fn timeout(self) -> Read<Duration> {
        self.millis(1.0)
    }

    fn millis(self, min: f64) -> Read<Duration> {
        let millis = self.number(min, DURATION_MAX.as_secs_f64() * 1e3)?;
        Ok(Duration::from_millis(millis.round() as u64))
    }

    /// Reads any value that can be stored.
    pub(crate) fn data(self, bytes_max: usize) -> Read<Value> {
        if !is_within(&self.value, DEPTH_MAX) {
            return Err(self.invalid(format!("it is nested more than {DEPTH_MAX} levels deep")));
        }
        match self.value.to_string().len() {
            bytes if bytes > bytes_max => Err(self.invalid(too_large(bytes, bytes_max))),
            _ => Ok(self.value),
        }
    }

    pub(crate) fn list<T>(self, read: impl Fn(Self) -> Read<T>) -> Read<Vec<T>> {
        let Value::Array(items) = self.value else { return Err(self.expected("an array")) };
        let item = |(index, value)| read(Self { path: format!("{}[{index}]", self.path), value });
        items.into_iter().enumerate().map(item).collect()
    }

    /// Reads an object whose keys are data.
    pub(crate) fn entries<T>(self, read: impl Fn(Self) -> Read<T>) -> Read<Vec<(String, T)>> {
        let Value::Object(fields) = self.value else { return Err(self.expected("an object")) };
        let entry = |(key, value): (String, Value)| {
            let value = read(Self { path: child(&self.path, &key), value })?;
            Ok((key, value))
        };
        fields.into_iter().map(entry).collect()
    }

    /// Reads an object that has no fields other than `known`.
    pub(crate) fn object(self, known: &[&str]) -> Read<Object> {
        let Value::Object(fields) = self.value else { return Err(self.expected("an object")) };
        if let Some(unknown) = fields.keys().find(|name| !known.contains(&name.as_str())) {
            let why = format!("unknown field; use {}", known.join(", "));
            return Err(Invalid { field: child(&self.path, unknown), why });
        }
        Ok(Object { path: self.path, fields })
    }
}

impl Object {
    pub(crate) fn invalid(&self, why: &str) -> Invalid {
        Invalid { field: self.path.clone(), why: why.to_owned() }
    }

    /// Reads a field in which `null` is a value.
    pub(crate) fn data(&mut self, name: &str, bytes_max: usize) -> Read<Option<Value>> {
        let field = self.fields.remove(name).map(|value| self.field(name, value));
        field.map(|field| field.data(bytes_max)).transpose()
    }

    /// Reads a field in which `null` means that the field is absent.
    pub(crate) fn optional<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(Field) -> Read<T>,
    ) -> Read<Option<T>> {
        let value = self.fields.remove(name).filter(|value| !value.is_null());
        value.map(|value| read(self.field(name, value))).transpose()
    }

    pub(crate) fn required<T>(
        &mut self,
        name: &str,
        read: impl FnOnce(Field) -> Read<T>,
    ) -> Read<T> {
        self.optional(name, read)?.ok_or_else(|| Invalid {
            field: child(&self.path, name),
            why: "the field is required".to_owned(),
        })
    }

    fn field(&self, name: &str, value: Value) -> Field {
        Field { path: child(&self.path, name), value }
    }
}
