//! Finds the backslashes that belong to a Windows path or a LaTeX formula, which CommonMark would remove as escapes.

/// Returns the positions of the escapes whose backslash is text, in ascending order.
///
/// These are the delimiters of a formula, and all escapes in a line that has a backslash before a letter or digit.
/// An author who escapes text would have doubled that backslash.
pub(super) fn literal(source: &str) -> Vec<usize> {
    let (mut found, mut start) = (Vec::new(), 0);
    for line in source.split_inclusive('\n') {
        let is_unescaped = escapes(line).any(|(_, next)| next.is_alphanumeric());
        let is_literal = |(at, next): &(usize, char)| match next {
            '(' | ')' => true,
            // This is the only way to write the character in a table cell.
            '|' if line.starts_with('|') => false,
            _ if is_unescaped => true,
            '[' => line[at + 2..].starts_with(char::is_whitespace),
            ']' => *at == 0 || line[..*at].ends_with(char::is_whitespace),
            _ => false,
        };
        found.extend(escapes(line).filter(is_literal).map(|(at, _)| start + at));
        start += line.len();
    }
    found
}

/// Returns the position of each backslash that is not escaped itself, and the character after it.
fn escapes(line: &str) -> impl Iterator<Item = (usize, char)> {
    let mut characters = line.char_indices();
    std::iter::from_fn(move || {
        let (at, _) = characters.find(|(_, c)| *c == '\\')?;
        Some((at, characters.next()?.1))
    })
}
