//! HTML mail as text.
//!
//! Problem: the parser's own conversion ends lines at `<br>` and `</p>` alone, and forgets what is quoted, so that
//! an answer runs into the question that stands below it. Idea: marks are put into the HTML where lines and quotes
//! begin and end. They come through the conversion as letters, and are lines and `>` afterwards.

use mail_parser::decoders::html::html_to_text;

/// Letters for private use: no mail has them.
const LINE: char = '\u{e000}';
const QUOTE_BEGINS: char = '\u{e001}';
const QUOTE_ENDS: char = '\u{e002}';

/// What stands on lines of its own. The end of a paragraph is a line's to the parser, too.
const BLOCKS: [&str; 16] = [
    "blockquote",
    "div",
    "h1",
    "h2",
    "h3",
    "h4",
    "h5",
    "h6",
    "hr",
    "li",
    "ol",
    "p",
    "pre",
    "table",
    "tr",
    "ul",
];

/// The text, with quoted lines as plain mail has them.
pub(super) fn to_text(html: &str) -> String {
    let mut marked = String::with_capacity(html.len() + html.len() / 4);
    for (n, piece) in html.split('<').enumerate() {
        if n > 0 {
            marked.extend(mark_before(piece));
            marked.push('<');
        }
        marked += piece;
    }
    let converted = html_to_text(&marked);
    let (mut text, mut depth) = (String::with_capacity(converted.len()), 0_usize);
    for piece in converted.split_inclusive([LINE, QUOTE_BEGINS, QUOTE_ENDS]) {
        let said = piece.trim_end_matches([LINE, QUOTE_BEGINS, QUOTE_ENDS]).trim_matches(' ');
        for line in said.lines() {
            if depth > 0 {
                text += "> ";
            }
            text += line.trim_start_matches(' ');
            text.push('\n');
        }
        depth = match piece.chars().last() {
            Some(QUOTE_BEGINS) => depth + 1,
            Some(QUOTE_ENDS) => depth.saturating_sub(1),
            _ => depth,
        };
    }
    text
}

/// What is put before a tag that begins like this.
fn mark_before(tag: &str) -> Option<char> {
    let (ends, tag) = tag.strip_prefix('/').map_or((false, tag), |tag| (true, tag));
    let name = tag.split(|c: char| !c.is_ascii_alphanumeric()).next()?;
    let block = BLOCKS.iter().find(|block| block.eq_ignore_ascii_case(name))?;
    Some(match (*block, ends) {
        ("blockquote", false) => QUOTE_BEGINS,
        ("blockquote", true) => QUOTE_ENDS,
        ("p", true) => return None,
        _ => LINE,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::email::quoted;

    #[test]
    fn d4_an_answer_in_html_has_the_lines_that_its_reader_sees() {
        for (html, lines) in [
            ("<div>one</div><div>two</div>", "one\ntwo"),
            ("<div>one<div>two</div>three</div>", "one\ntwo\nthree"),
            ("<div>one</div><div><br></div><div>two</div>", "one\n\ntwo"),
            ("<p>one</p>\n<p>two<br>three</p>", "one\ntwo\nthree"),
            ("<ul><li>one</li><li>two</li></ul>", "one\ntwo"),
            ("<table><tr><td>a</td> <td>b</td></tr><tr><td>c</td></tr></table>", "a b\nc"),
            ("a &lt; b <b>and</b> c", "a < b and c"),
            ("<style>div { x: y }</style><DIV>one</DIV>", "one"),
            ("<div", ""),
        ] {
            assert_eq!(to_text(html).trim(), lines, "{html}");
        }
        for html in [
            "<div>yes</div><div>On 30 Nov, Bot wrote:</div><blockquote>Sure?</blockquote>",
            "<div dir=\"ltr\">yes</div><br><div class=\"gmail_quote\"><div class=\"gmail_attr\">On Mon, 30 Nov 2026 at \
             10:00 Bot &lt;bot@b.example&gt; wrote:<br></div><blockquote class=\"gmail_quote\" style=\"margin:0\"><div>Sure?\
             </div></blockquote></div>",
            "<p>yes</p><hr><div><b>From:</b> Bot &lt;bot@b.example&gt;<br><b>Sent:</b> Monday, 30 November \
             2026<br><b>To:</b> Ann<br></div><p>Sure?</p>",
        ] {
            let text = to_text(html);
            assert_eq!(quoted::split(&text).0, "yes", "{text}");
        }
    }
}
