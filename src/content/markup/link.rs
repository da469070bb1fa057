//! Parses the part of a link that follows its text: the destination and an optional title, in parentheses.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::parse::Atom;

/// The deepest nesting of parentheses in a destination. CommonMark allows a limit, and it bounds the search.
const DEPTH_MAX: usize = 32;

/// Returns the URL and the number of atoms that it took, or `None` unless `atoms` starts with a web link's target.
pub(super) fn target(atoms: &[Atom<'_>]) -> Option<(String, usize)> {
    let rest = trimmed(atoms.strip_prefix(&[Atom::Char('(')])?);
    let (url, after_url) = destination(rest)?;
    let mut rest = trimmed(after_url);
    if rest.len() < after_url.len() {
        // No platform shows a title.
        rest = trimmed(after_title(rest).unwrap_or(rest));
    }
    let rest = rest.strip_prefix(&[Atom::Char(')')])?;
    let (scheme, host) = url.split_once("://")?;
    let is_web = scheme.eq_ignore_ascii_case("https") || scheme.eq_ignore_ascii_case("http");
    (is_web && !host.is_empty()).then_some((url, atoms.len() - rest.len()))
}

fn trimmed<'a, 'v>(atoms: &'a [Atom<'v>]) -> &'a [Atom<'v>] {
    let is_space = |atom: &&Atom<'_>| matches!(atom, Atom::Char(c) if c.is_ascii_whitespace());
    &atoms[atoms.iter().take_while(is_space).count()..]
}

fn destination<'a, 'v>(atoms: &'a [Atom<'v>]) -> Option<(String, &'a [Atom<'v>])> {
    let in_angles = atoms.first() == Some(&Atom::Char('<'));
    let (mut url, mut depth, mut rest) = (String::new(), 0, &atoms[usize::from(in_angles)..]);
    loop {
        let (atom, mut after) = rest.split_first()?;
        match (*atom, after.first()) {
            (Atom::Value(value), _) if url.is_empty() => {
                value.trim().chars().for_each(|c| push(&mut url, c))
            }
            (Atom::Value(value), _) => url.extend(utf8_percent_encode(value, NON_ALPHANUMERIC)),
            (Atom::Char('\\'), Some(Atom::Char(next))) if next.is_ascii_punctuation() => {
                push(&mut url, *next);
                after = &after[1..];
            }
            (Atom::Char('>'), _) if in_angles => return Some((url, after)),
            (Atom::Char('<' | '\n'), _) if in_angles => return None,
            (Atom::Char(character), _) if in_angles => push(&mut url, character),
            (Atom::Char(character), _) => {
                match character {
                    '(' if depth == DEPTH_MAX => return None,
                    '(' => depth += 1,
                    ')' if depth > 0 => depth -= 1,
                    ')' | '\0'..=' ' => return (depth == 0).then_some((url, rest)),
                    _ => {}
                }
                push(&mut url, character);
            }
        }
        rest = after;
    }
}

/// Appends a character, percent-encoded if a URL cannot contain it.
fn push(url: &mut String, character: char) {
    if character.is_whitespace() || character.is_control() || "<>\"\\`".contains(character) {
        url.extend(utf8_percent_encode(character.encode_utf8(&mut [0; 4]), NON_ALPHANUMERIC));
    } else {
        url.push(character);
    }
}

fn after_title<'a, 'v>(atoms: &'a [Atom<'v>]) -> Option<&'a [Atom<'v>]> {
    let (open, mut rest) = atoms.split_first()?;
    let close = match open {
        Atom::Char('"' | '\'') => *open,
        Atom::Char('(') => Atom::Char(')'),
        _ => return None,
    };
    loop {
        rest = match rest {
            [Atom::Char('\\'), _, after @ ..] => after,
            [atom, after @ ..] if *atom == close => return Some(after),
            [atom, after @ ..] if atom != open => after,
            _ => return None,
        };
    }
}
