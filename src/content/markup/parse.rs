//! Parses a markup pattern into tokens, with CommonMark's precedence: code, then links, then emphasis.

use super::emphasis::{self, Stars};
use super::link;

/// A character of the pattern, or a value. A value is never interpreted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Atom<'a> {
    Char(char),
    Value(&'a str),
}

#[derive(Debug)]
pub(super) enum Token<'a> {
    Char(char),
    Value(&'a str),
    Code(String),
    /// A hyphen before a space, which starts a list item at the start of a line.
    Dash,
    Stars(Stars),
    /// The start of a link to this URL, or the end of a link.
    Link(Option<String>),
}

/// Replaces the placeholders that [`placeholders`](super::placeholders) counts. Backslashes are retained.
pub(super) fn atoms<'a>(pattern: &str, values: &'a [String]) -> Vec<Atom<'a>> {
    let (mut atoms, mut values) = (Vec::new(), values.iter());
    let mut characters = pattern.chars().peekable();
    while let Some(character) = characters.next() {
        if character == '{' && characters.next_if_eq(&'}').is_some() {
            atoms.push(Atom::Value(values.next().map_or("", String::as_str)));
            continue;
        }
        atoms.push(Atom::Char(character));
        atoms.extend(characters.next_if(|_| character == '\\').map(Atom::Char));
    }
    atoms
}

/// Returns the number of times that `character` is repeated at the start of `atoms`.
fn repeats(atoms: &[Atom<'_>], character: char) -> usize {
    atoms.iter().take_while(|atom| **atom == Atom::Char(character)).count()
}

pub(super) fn tokens<'a>(atoms: &[Atom<'a>]) -> Vec<Token<'a>> {
    // `brackets` has the positions of the tokens that can still start a link.
    let (mut tokens, mut brackets, mut at) = (Vec::new(), Vec::new(), 0);
    while at < atoms.len() {
        let (rest, before) = (&atoms[at..], atoms[..at].last().copied());
        let (token, len) = match *rest {
            [Atom::Char('\\'), Atom::Char(next), ..]
                if next.is_ascii_punctuation() || next == '\n' =>
            {
                (Token::Char(next), 2)
            }
            [Atom::Char('`'), ..] => {
                let ticks = repeats(rest, '`');
                code(rest, ticks).unwrap_or_else(|| {
                    tokens.extend((1..ticks).map(|_| Token::Char('`')));
                    (Token::Char('`'), ticks)
                })
            }
            [Atom::Char('*'), ..] => {
                let len = repeats(rest, '*');
                (Token::Stars(Stars::new(len, before, rest.get(len).copied())), len)
            }
            [Atom::Char('['), ..] => {
                brackets.push(tokens.len());
                (Token::Char('['), 1)
            }
            [Atom::Char(']'), ..] => {
                match brackets.pop().and_then(|start| Some((start, link::target(&rest[1..])?))) {
                    Some((start, (url, len))) => {
                        // A link cannot contain another link.
                        brackets.clear();
                        emphasis::pair(&mut tokens[start..]);
                        if tokens[start + 1..].iter().all(|token| matches!(token, Token::Value("")))
                        {
                            tokens.extend(url.chars().map(Token::Char));
                        }
                        tokens[start] = Token::Link(Some(url));
                        (Token::Link(None), 1 + len)
                    }
                    None => (Token::Char(']'), 1),
                }
            }
            [Atom::Char('-'), Atom::Char(' '), ..] => (Token::Dash, 1),
            [Atom::Char(character), ..] => (Token::Char(character), 1),
            [Atom::Value(value), ..] => (Token::Value(value), 1),
            [] => break,
        };
        tokens.push(token);
        at += len;
    }
    emphasis::pair(&mut tokens);
    tokens
}

/// Parses the code that `ticks` backticks open, and returns it with its length in atoms.
fn code<'a>(atoms: &[Atom<'a>], ticks: usize) -> Option<(Token<'a>, usize)> {
    let mut end = ticks;
    loop {
        match repeats(atoms.get(end..)?, '`') {
            found if found == ticks => break,
            found => end += found.max(1),
        }
    }
    let mut rest = without_padding(&atoms[ticks..end], ticks);
    let mut text = String::new();
    loop {
        rest = match rest {
            // A backslash is text in code, unless it decides whether `{}` is a placeholder.
            [Atom::Char('\\'), Atom::Char('\\'), Atom::Value(_), ..] => &rest[1..],
            [Atom::Char('\\'), Atom::Char('{'), Atom::Char('}'), ..] => &rest[1..],
            [Atom::Char(character), after @ ..] => {
                text.push(*character);
                after
            }
            [Atom::Value(value), after @ ..] => {
                text += value;
                after
            }
            [] => return Some((Token::Code(text), end + ticks)),
        };
    }
}

/// Removes the language and the outer line breaks of a fenced block, or one space at each end of inline code.
fn without_padding<'a, 'v>(code: &'a [Atom<'v>], ticks: usize) -> &'a [Atom<'v>] {
    let is_name = |atom: &&Atom<'_>| matches!(atom, Atom::Char(c) if c.is_ascii_alphanumeric() || "+-#".contains(*c));
    let language = code.iter().take_while(is_name).count();
    match (code, &code[language..]) {
        (_, [Atom::Char('\n'), lines @ .., Atom::Char('\n')]) if ticks >= 3 => lines,
        ([Atom::Char(' '), inner @ .., Atom::Char(' ')], _) if repeats(code, ' ') < code.len() => {
            inner
        }
        _ => code,
    }
}
