//! Converts the names of a handler's services into the constants that [`ServiceDown`](crate::bot::ServiceDown) needs.

use parking_lot::Mutex;

/// The names are never freed, so their number is limited.
const NAMES_MAX: usize = 64;
const OTHER: &str = "other";

pub(super) fn intern(name: String) -> &'static str {
    static NAMES: Mutex<Vec<&'static str>> = Mutex::new(Vec::new());
    let mut names = NAMES.lock();
    if let Some(known) = names.iter().find(|known| **known == name) {
        return known;
    }
    // The name `handler` stands for an outage of the whole handler.
    if matches!(&*name, "" | "handler") || names.len() == NAMES_MAX {
        return OTHER;
    }
    let name = &*name.leak();
    names.push(name);
    name
}
