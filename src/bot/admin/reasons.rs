//! Shortens the reason for a hold or a leftover for readers who must not see user data.
//!
//! The runtime puts the names of calls and signals in quotes, and the text of another error after a colon.

/// Removes the text of an embedded error, which can quote any answer.
pub(crate) fn without_error(why: &str) -> &str {
    why.split_once(": ").map_or(why, |(own, _)| own)
}

/// Returns the first clause without names, because an author may build those from a user's data.
pub(crate) fn label(why: &str) -> String {
    let unescaped = why.replace("\\\\", "").replace("\\\"", "");
    let unquoted: String = unescaped.split('"').step_by(2).collect();
    let clause = unquoted.split([',', ':', ';', '`']).next().unwrap_or_default();
    clause.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ch2_a_label_contains_no_error_text_and_no_names() {
        let failure = "the code fails: KeyError: \"ann";
        assert_eq!([without_error(failure), &label(failure)], ["the code fails"; 2]);
        let named = format!("the wait for signal {:?} has changed, but more", "a, \"ann\": \\");
        assert_eq!(label(&named), "the wait for signal has changed");
    }
}
