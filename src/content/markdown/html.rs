//! Writes parsed Markdown as HTML. Every tag comes from this file, and all text is escaped (guarantee AM2).

use pulldown_cmark::Alignment;

use super::parse::{Container, Node, Table};
use crate::content::Run;

pub(super) fn write(nodes: &[Node]) -> String {
    let mut html = String::new();
    let mut starts_item = false;
    for node in nodes {
        match node {
            Node::Start(Container::List(Some(first))) if *first != 1 => {
                html += &format!("<ol start=\"{first}\">");
            }
            Node::Start(container) => html.extend(["<", name(*container), ">"]),
            Node::End(container) => html.extend(["</", name(*container), ">"]),
            Node::Number(number) => html += &format!("</ol><ol start=\"{number}\">"),
            Node::Text { heading: 0, runs } if starts_item => inline(&mut html, runs),
            Node::Text { heading, runs } => {
                let tag = if *heading == 0 { "p".to_owned() } else { format!("h{heading}") };
                html.extend(["<", &tag, ">"]);
                inline(&mut html, runs);
                html.extend(["</", &tag, ">"]);
            }
            Node::Code { language, text } => {
                html += "<pre><code";
                if !language.is_empty() {
                    html.extend([" class=\"language-", &escaped(language), "\""]);
                }
                html.extend([">", &escaped(text), "</code></pre>"]);
            }
            Node::Rule => html += "<hr>",
            Node::Table(rows) => table(&mut html, rows),
        }
        starts_item = matches!(node, Node::Start(Container::Item));
    }
    html
}

fn name(container: Container) -> &'static str {
    match container {
        Container::Quote => "blockquote",
        Container::List(None) => "ul",
        Container::List(Some(_)) => "ol",
        Container::Item => "li",
    }
}

fn table(html: &mut String, table: &Table) {
    *html += "<table><thead>";
    for (n, row) in table.rows.iter().enumerate() {
        let tag = if n == 0 { "th" } else { "td" };
        *html += "<tr>";
        for (cell, alignment) in row.iter().zip(&table.alignments) {
            let align = match alignment {
                Alignment::Right => " align=\"right\"",
                Alignment::Center => " align=\"center\"",
                Alignment::Left | Alignment::None => "",
            };
            html.extend(["<", tag, align, ">"]);
            inline(html, cell);
            html.extend(["</", tag, ">"]);
        }
        *html += if n == 0 { "</tr></thead><tbody>" } else { "</tr>" };
    }
    *html += "</tbody></table>";
}

fn inline(html: &mut String, runs: &[Run]) {
    for run in runs {
        let mut text = escaped(&run.text).replace('\n', "<br>");
        let styles = [run.code, run.italic, run.bold, run.strikethrough];
        for (tag, _) in ["code", "em", "strong", "del"].iter().zip(styles).filter(|tag| tag.1) {
            text = format!("<{tag}>{text}</{tag}>");
        }
        if let Some(url) = run.link.as_deref().map(escaped) {
            let attributes = "target=\"_blank\" rel=\"noopener noreferrer nofollow\"";
            text = format!("<a href=\"{url}\" {attributes}>{text}</a>");
        }
        *html += &text;
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
