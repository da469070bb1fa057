//! Removes credentials from text that appears in errors, and finds the characters that output has to escape.

/// Hides the user name, password and query of a URL, so that an error can quote it.
///
/// This works on text, because the URLs in errors are the ones that did not parse.
pub fn redact(url: &str) -> String {
    let scheme = url.find("://").filter(|end| url[..*end].chars().all(char::is_alphabetic));
    let (scheme, rest) = url.split_at(scheme.map_or(0, |end| end + "://".len()));
    let (credentials, rest) = match rest.rsplit_once('@') {
        // The `@` is in a password or in the query, so either side of it may be secret.
        Some((before, _)) if before.contains('?') => return format!("{scheme}***"),
        Some((_, after)) => ("***@", after),
        None => ("", rest),
    };
    match rest.split_once('?') {
        Some((address, _)) => format!("{scheme}{credentials}{address}?***"),
        None => format!("{scheme}{credentials}{rest}"),
    }
}

/// Returns whether a character can control or reorder the text on a terminal.
pub fn controls_terminal(c: char) -> bool {
    // Bidirectional marks, overrides and isolates, and the line and paragraph separators.
    let is_layout = matches!(
        c,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
    );
    is_layout || c.is_control()
}
