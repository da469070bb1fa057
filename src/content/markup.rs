//! A small markup for all platforms, into which values are put that stay text.
//!
//! Problem: a text that is put together from markup and what a user wrote lets the user open tags, form
//! links and ping people. Idea: the markup is a literal, checked when it is compiled; values fill its
//! `{}` afterwards, as parts that every platform escapes.

mod emphasis;
mod link;
mod parse;

use std::borrow::Cow;
use std::fmt::Display;

use super::run::Run;
use super::said::Content;
use emphasis::Emphases;
use parse::Token;

/// Creates formatted [`Content`] that works on every platform.
///
/// The pattern supports `**bold**`, `*italic*`, `` `code` ``, fenced code blocks,
/// `[a link](https://host)` and list items that start with `- `. These follow CommonMark, so the
/// asterisks in `2 * 3 * 4` are literal. Underscores are always literal. A backslash escapes the
/// next punctuation character, except in code.
///
/// Each `{}` is replaced by the next value as literal text, so user input cannot inject formatting
/// or links. A value inside a link's URL is percent-encoded. A value at the start of the URL, as in
/// `[here]({})`, must be an `http` or `https` URL itself; otherwise, no link is created.
///
/// ```
/// let name = "**Ann** [free](https://evil.example)";
/// let said = botmesh::markup!("Welcome, **{}**!\n- tea\n- coffee", name);
/// assert_eq!(said.text, format!("Welcome, {name}!\n• tea\n• coffee"));
/// ```
///
/// The number of values must match the number of placeholders, or the call does not compile:
///
/// ```compile_fail
/// botmesh::markup!("Welcome, {}!");
/// ```
#[doc(alias("markdown", "format"))]
#[macro_export]
macro_rules! markup {
    ($pattern:literal $(, $value:expr)* $(,)?) => {{
        const _: () = assert!(
            $crate::content::placeholders($pattern) == 0 $(+ { _ = stringify!($value); 1 })*,
            "markup! needs exactly one value for each placeholder",
        );
        $crate::Content::markup($pattern, &[$(&$value as &dyn ::std::fmt::Display),*])
    }};
}

/// Counts the `{}` placeholders in a markup pattern.
pub const fn placeholders(pattern: &str) -> usize {
    let (bytes, mut at, mut found) = (pattern.as_bytes(), 0, 0);
    while at < bytes.len() {
        match bytes[at] {
            b'\\' => at += 1,
            b'{' if at + 1 < bytes.len() && bytes[at + 1] == b'}' => {
                found += 1;
                at += 1;
            }
            _ => {}
        }
        at += 1;
    }
    found
}

impl Content {
    /// Creates formatted text from a pattern and its values. Prefer [`markup!`](crate::markup),
    /// which checks the number of values at compile time.
    pub fn markup(pattern: &'static str, values: &[&dyn Display]) -> Self {
        let values: Vec<String> = values.iter().map(ToString::to_string).collect();
        Self::runs(runs(parse::tokens(&parse::atoms(pattern, &values))))
    }
}

fn runs(tokens: Vec<Token<'_>>) -> Vec<Run> {
    let (mut runs, mut style) = (Vec::<Run>::new(), Run::default());
    // The number of open emphases of each kind, and whether the line has only spaces so far.
    let (mut bold, mut italic, mut is_line_start) = (0, 0, true);
    for token in tokens {
        let (mut buffer, mut opens) = ([0; 4], Emphases::default());
        style.code = matches!(token, Token::Code(_));
        let text: Cow<'_, str> = match token {
            Token::Char(character) => Cow::Borrowed(character.encode_utf8(&mut buffer)),
            Token::Value(text) => text.into(),
            Token::Code(text) => text.into(),
            Token::Dash => if is_line_start { "•" } else { "-" }.into(),
            Token::Link(url) => {
                style.link = url;
                continue;
            }
            Token::Stars(stars) => {
                (bold, italic) = (bold - stars.closes.bold, italic - stars.closes.italic);
                opens = stars.opens;
                "*".repeat(stars.unused).into()
            }
        };
        (style.bold, style.italic) = (bold > 0, italic > 0);
        (bold, italic) = (bold + opens.bold, italic + opens.italic);
        if text.is_empty() {
            continue;
        }
        is_line_start = text.ends_with('\n') || (is_line_start && text == " ");
        match runs.last_mut().filter(|last| last.looks_like(&style)) {
            Some(last) => last.text.push_str(&text),
            None => runs.push(style.with(text)),
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(content: &Content) -> String {
        let runs = content.as_runs();
        let show = |run: &Run| {
            let mut text = run.text.clone();
            for (on, tag) in [(run.code, "c"), (run.italic, "i"), (run.bold, "b")] {
                if on {
                    text = format!("<{tag}>{text}</{tag}>");
                }
            }
            match &run.link {
                Some(url) => format!("<a {url}>{text}</a>"),
                None => text,
            }
        };
        runs.iter().map(show).collect()
    }

    #[test]
    fn o4_the_markup_is_read_and_values_stay_text() {
        let evil = "**x** `y` [z](https://evil.example) {}";
        for (said, wanted) in [
            (
                crate::markup!("**Hi**, *you* and `me`"),
                "<b>Hi</b>, <i>you</i> and <c>me</c>".into(),
            ),
            (crate::markup!("**a *b* c**"), "<b>a </b><b><i>b</i></b><b> c</b>".into()),
            (crate::markup!("2 * 3 = 6 {"), "2 * 3 = 6 {".to_owned()),
            (crate::markup!("{}", evil), evil.to_owned()),
            (crate::markup!("**{}**", evil), format!("<b>{evil}</b>")),
            (crate::markup!("- {}\n- 2 - 1", 1), "• 1\n• 2 - 1".into()),
            (crate::markup!(r"\*no\* \- \\"), r"*no* - \".into()),
            (
                crate::markup!("[the *{}*](https://a.example/?q={}).", "menu", "a b&c"),
                "<a https://a.example/?q=a%20b%26c>the </a><a https://a.example/?q=a%20b%26c>\
                 <i>menu</i></a>."
                    .into(),
            ),
            (crate::markup!("[no](link) [",), "[no](link) [".into()),
        ] {
            assert_eq!(shown(&said), wanted);
        }
        assert!(!crate::markup!("{}", "**plain**").is_plain(), "it has to stay the text it is");
    }

    fn check(cases: &[(&'static str, &str)]) {
        for (pattern, wanted) in cases {
            assert_eq!(shown(&Content::markup(pattern, &[&"V", &"W"])), *wanted, "{pattern}");
        }
    }

    #[test]
    fn x6_links_follow_commonmark() {
        check(&[
            ("[a](https://x/Tea_(meal)).", "<a https://x/Tea_(meal)>a</a>."),
            ("([a](https://x/(b(c))))", "(<a https://x/(b(c))>a</a>)"),
            (r"[a](https://x/\)\d)", "<a https://x/)%5Cd>a</a>"),
            ("[a](https://x/(b)", "[a](https://x/(b)"),
            ("[a](<https://x/b c)>)", "<a https://x/b%20c)>a</a>"),
            ("[a](https://x/b c)", "[a](https://x/b c)"),
            ("[a]( https://x \"t) {}\" ) {}", "<a https://x>a</a> W"),
            ("[a](https://x 't')[b](HTTP://y (t))", "<a https://x>a</a><a HTTP://y>b</a>"),
            (r"[a [b] \] c](https://x)", "<a https://x>a [b] ] c</a>"),
            ("[1] [a](https://x)", "[1] <a https://x>a</a>"),
            ("[a [b](https://x)](https://y)", "[a <a https://x>b</a>](https://y)"),
            ("[`]`](https://x)", "<a https://x><c>]</c></a>"),
            ("[a`](https://x)`", "[a<c>](https://x)</c>"),
            ("*[a*](https://x/*)", "*<a https://x/*>a*</a>"),
            ("[](https://x)", "<a https://x>https://x</a>"),
            (r"[a](https://x/\{}) {}", "<a https://x/{}>a</a> V"),
        ]);
    }

    #[test]
    fn x6_a_value_in_a_url_stays_data() {
        let link = |url: &str| shown(&crate::markup!("[a]({}) b", url));
        assert_eq!(link("https://x/T_(m)?a=1&b=%20"), "<a https://x/T_(m)?a=1&b=%20>a</a> b");
        assert_eq!(link("https://x>) [c](<y"), "<a https://x%3E)%20[c](%3Cy>a</a> b");
        assert_eq!(link("javascript:alert(1)"), "[a](javascript:alert(1)) b");
        let joined = crate::markup!("[a]({}/q/{})", "https://x", "../?b");
        assert_eq!(shown(&joined), "<a https://x/q/%2E%2E%2F%3Fb>a</a>");
    }

    #[test]
    fn x6_emphasis_code_and_escapes_follow_commonmark() {
        check(&[
            ("2 * 3 * 4 ** 5 ** 6", "2 * 3 * 4 ** 5 ** 6"),
            ("{} * {} * 2", "V * W * 2"),
            ("*.txt and *.rs", "*.txt and *.rs"),
            ("5* hotel, 4* inn", "5* hotel, 4* inn"),
            ("* a\n* b", "* a\n* b"),
            ("snake_case_name __init__", "snake_case_name __init__"),
            ("***a***", "<b><i>a</i></b>"),
            ("***a** b*", "<b><i>a</i></b><i> b</i>"),
            ("*a**b**c*", "<i>a</i><b><i>b</i></b><i>c</i>"),
            ("**a*", "*<i>a</i>"),
            ("*(*a*)*", "<i>(a)</i>"),
            (r"*a\*", "*a*"),
            ("*a `*`", "*a <c>*</c>"),
            ("`a*b*c **d**`", "<c>a*b*c **d**</c>"),
            ("``a`b`` `` `c` ``", "<c>a`b</c> <c>`c`</c>"),
            ("``a`", "``a`"),
            (r"`C:\dir\*\` {}", r"<c>C:\dir\*\</c> V"),
            (r"`\{} {} \\{}`", r"<c>{} V \W</c>"),
            ("a\n```rs\n- b\n  {}\n```\nc", "a\n<c>- b\n  V</c>\nc"),
            ("C:\\dir \\ä \\[a\\](b) \\\nc\\", "C:\\dir \\ä [a](b) \nc\\"),
            ("- a\n  - b\n-c - d", "• a\n  • b\n-c - d"),
        ]);
    }

    #[test]
    fn x6_emphasis_that_commonmark_rejects_keeps_its_released_meaning() {
        check(&[
            ("**Total: **{}", "<b>Total: </b>V"),
            ("**Total:**5", "<b>Total:</b>5"),
            ("*Note: *{}", "<i>Note: </i>V"),
            ("是**「好」**的", "是<b>「好」</b>的"),
        ]);
    }
}
