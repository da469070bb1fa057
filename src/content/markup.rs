//! A small markup for all platforms, into which values are put that stay text.
//!
//! Problem: a text that is put together from markup and what a user wrote lets the user open tags, form
//! links and ping people. Idea: the markup is a literal, checked when it is compiled; values fill its
//! `{}` afterwards, as parts that every platform escapes.

use std::fmt::Display;

use super::run::Run;
use super::said::Content;

/// Creates formatted [`Content`] that works on every platform.
///
/// The pattern supports `**bold**`, `*italic*`, `` `code` ``, `[a link](https://host)` and list
/// items that start with `- `. A backslash escapes the next character. Each `{}` is replaced by the
/// next value as literal text, so user input cannot inject formatting or links.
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
        let mut reader =
            Reader { values: values.iter(), runs: Vec::new(), style: Run::default(), begins: true };
        reader.read(pattern);
        Self::runs(reader.runs)
    }
}

struct Reader<'a> {
    values: std::slice::Iter<'a, &'a dyn Display>,
    runs: Vec<Run>,
    style: Run,
    // Whether a line begins here.
    begins: bool,
}

impl Reader<'_> {
    fn push(&mut self, text: &str) {
        self.begins = text.ends_with('\n');
        match self.runs.last_mut().filter(|last| last.looks_like(&self.style)) {
            Some(last) => last.text.push_str(text),
            None => self.runs.push(self.style.with(text)),
        }
    }

    fn value(&mut self) -> String {
        self.values.next().map(ToString::to_string).unwrap_or_default()
    }

    fn read(&mut self, mut rest: &str) {
        while let Some(next) = rest.chars().next() {
            if let Some(after) = rest.strip_prefix("{}") {
                let value = self.value();
                self.push(&value);
                rest = after;
            } else if let Some(after) = self.switch(rest) {
                rest = after;
            } else if let Some((label, url, after)) = link(rest).filter(|_| !self.style.code) {
                self.link(label, url);
                rest = after;
            } else if let Some(after) = rest.strip_prefix("- ").filter(|_| self.begins) {
                self.push("• ");
                rest = after;
            } else {
                let escaped = rest[next.len_utf8()..].chars().next().filter(|_| next == '\\');
                let shown = escaped.unwrap_or(next);
                self.push(shown.encode_utf8(&mut [0; 4]));
                rest = &rest[next.len_utf8() + escaped.map_or(0, char::len_utf8)..];
            }
        }
    }

    /// Takes a sign that begins or ends a way of showing; one that nothing ends is a sign like any other.
    fn switch<'p>(&mut self, rest: &'p str) -> Option<&'p str> {
        let style = &mut self.style;
        for (sign, on) in
            [("`", &mut style.code), ("**", &mut style.bold), ("*", &mut style.italic)]
        {
            let Some(after) = rest.strip_prefix(sign) else { continue };
            if *on || after.contains(sign) {
                *on = !*on;
                return Some(after);
            }
        }
        None
    }

    fn link(&mut self, label: &str, url: &str) {
        // Told apart from what stands around it, whatever that is.
        let outer = self.style.clone();
        let before = self.runs.len();
        self.style.link = Some(String::new());
        self.read(label);
        let mut address = String::new();
        for (n, part) in url.split("{}").enumerate() {
            if n > 0 {
                address += &percent_encoding::utf8_percent_encode(
                    &self.value(),
                    percent_encoding::NON_ALPHANUMERIC,
                )
                .to_string();
            }
            address += part;
        }
        for run in &mut self.runs[before..] {
            run.link = Some(address.clone());
        }
        self.style = outer;
    }
}

/// `[label](url)` at the beginning of a text, and what follows it.
fn link(rest: &str) -> Option<(&str, &str, &str)> {
    let (label, rest) = rest.strip_prefix('[')?.split_once("](")?;
    let (url, after) = rest.split_once(')')?;
    let whole = !label.contains(['[', ']', '\n']) && url.starts_with("http") && !url.contains(' ');
    whole.then_some((label, url, after))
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
}
