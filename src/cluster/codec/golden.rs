//! Holds what is encoded today against the bytes of the released version.
//!
//! `tests/data/released/encoded/` has a file for each group of values, with a line for each value: its
//! name and its bytes in hexadecimal digits. A test gives the same values again. They have to encode to
//! the same bytes, and the stored bytes have to decode to what encodes to them. So a variant that moved,
//! a field that came, went or changed its place, and an integer that became another one are all seen.
//!
//! A value that is new is written down with `BOTMESH_BLESS=1`, once, before its release. A stored line is
//! never changed that way: what has been released stays as it is.

use std::fmt::Write as _;
use std::path::PathBuf;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// One file of stored values.
pub(crate) struct Golden {
    path: PathBuf,
    stored: Vec<(String, String)>,
    /// Names of the values that were compared.
    compared: Vec<String>,
    new: Vec<(String, String)>,
    faults: Vec<String>,
}

impl Golden {
    /// Reads the file of this name.
    pub(crate) fn open(name: &str) -> Self {
        let dir = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/released/encoded");
        let path = PathBuf::from(dir).join(name).with_extension("txt");
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let line = |line: &str| {
            let (name, hex) = line.split_once(' ').expect("a line is a name and its bytes");
            (name.to_owned(), hex.to_owned())
        };
        let stored = text.lines().map(line).collect();
        Self { path, stored, compared: Vec::new(), new: Vec::new(), faults: Vec::new() }
    }

    /// A value that is stored or sent in the encoding of [`super::seal`].
    pub(crate) fn value<T: Serialize + DeserializeOwned>(&mut self, name: &str, value: &T) {
        let found = hex(&encoded(value));
        let Some(stored) = self.compare(name, &found) else { return };
        match super::decode::<T>(&bytes(&stored)) {
            Ok(read) if hex(&encoded(&read)) == stored => {}
            Ok(read) => self.faults.push(format!("{name}: read again as {}", hex(&encoded(&read)))),
            Err(error) => self.faults.push(format!("{name}: the released bytes: {error}")),
        }
    }

    /// Bytes that are stored or sent as they are.
    pub(crate) fn bytes(&mut self, name: &str, found: &[u8]) {
        self.compare(name, &hex(found));
    }

    fn compare(&mut self, name: &str, found: &str) -> Option<String> {
        self.compared.push(name.to_owned());
        let stored = self.stored.iter().find(|(stored, _)| stored == name);
        match stored {
            Some((_, stored)) => {
                if stored != found {
                    self.faults.push(format!("{name}: released {stored}\n  now {found}"));
                }
                Some(stored.clone())
            }
            None => {
                self.new.push((name.to_owned(), found.to_owned()));
                None
            }
        }
    }

    /// Fails where anything differs, is missing or is no longer compared.
    pub(crate) fn finish(mut self) {
        let (path, new) = (self.path.display(), &self.new);
        if std::env::var_os("BOTMESH_BLESS").is_some() && !new.is_empty() {
            let mut text = String::new();
            for (name, hex) in self.stored.iter().chain(new) {
                let _ = writeln!(text, "{name} {hex}");
            }
            std::fs::create_dir_all(self.path.parent().unwrap()).unwrap();
            std::fs::write(&self.path, text).unwrap();
        } else {
            let missing = new.iter().map(|(name, _)| format!("{name}: {path} does not have it"));
            self.faults.extend(missing);
        }
        let gone = self.stored.iter().filter(|(name, _)| !self.compared.contains(name));
        self.faults.extend(gone.map(|(name, _)| format!("{name}: no longer compared")));
        assert!(
            self.faults.is_empty(),
            "{path}: other bytes than the released version's; older nodes and stored data need them \
             as they were:\n{}",
            self.faults.join("\n")
        );
    }
}

/// JSON that the released version stored or sent: it is read, and written again as it was.
pub(crate) fn json<T: Serialize + DeserializeOwned>(released: &str) {
    let read: T = serde_json::from_str(released)
        .unwrap_or_else(|error| panic!("the released {released} is not read: {error}"));
    assert_eq!(serde_json::to_string(&read).unwrap(), released, "written in another form now");
}

fn encoded<T: Serialize>(value: &T) -> Vec<u8> {
    let mut bytes = Vec::new();
    super::encode_onto(value, &mut bytes);
    bytes
}

fn hex(bytes: &[u8]) -> String {
    if bytes.is_empty() {
        return "-".to_owned();
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.trim_start_matches('-').as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    digits.chunks(2).map(|pair| byte(pair).expect("bytes are hexadecimal digits")).collect()
}
