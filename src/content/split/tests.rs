//! Tests of splitting.

use proptest::prelude::*;
use unicode_segmentation::UnicodeSegmentation;

use super::*;
use crate::content::Unit;

fn texts(text: &str, max: usize, unit: Unit) -> Vec<String> {
    let parts = split(&[Run::by_hand(text)], Bound::new(max, unit), false);
    parts.iter().map(|part| part.iter().map(|run| run.text.as_str()).collect()).collect()
}

#[test]
fn o3_a_text_is_cut_where_a_reader_would_cut_it() {
    for (text, max, wanted) in [
        ("one two three", 20, vec!["one two three"]),
        ("one two three", 8, vec!["one two", "three"]),
        ("one two three", 7, vec!["one two", "three"]),
        ("First one. Then two.", 15, vec!["First one.", "Then two."]),
        ("a line\nanother one", 17, vec!["a line", "another one"]),
        ("some text\n\nmore\ntext", 18, vec!["some text", "more\ntext"]),
        ("see https://a.example/b?c=d", 24, vec!["see", "https://a.example/b?c=d"]),
        ("aaaaaaaa", 3, vec!["aaa", "aaa", "aa"]),
        ("👨‍👩‍👧👨‍👩‍👧", 9, vec!["👨‍👩‍👧", "👨‍👩‍👧"]),
    ] {
        assert_eq!(texts(text, max, Unit::Characters), wanted, "{text:?} by {max}");
    }
    assert_eq!(texts("äöü", 4, Unit::Bytes), ["äö", "ü"]);
    assert_eq!(texts("😀😀😀", 4, Unit::Utf16), ["😀😀", "😀"]);
}

#[test]
fn o3_a_block_of_code_stays_whole_or_is_closed_and_opened_again() {
    let code = "Look:\n```rs\nlet a = 1;\nlet b = 2;\n```";
    assert_eq!(texts(code, 36, Unit::Characters), ["Look:", &code[6..]]);
    let parts = texts(code, 24, Unit::Characters);
    assert_eq!(parts, ["Look:", "```rs\nlet a = 1;\n```", "```rs\nlet b = 2;\n```"]);
}

#[test]
fn o3_marks_are_cut_with_their_text_and_links_are_not() {
    let bold = Run { bold: true, ..Run::plain("bold and bold") };
    let link = Run { link: Some("https://a.example".into()), ..Run::plain("a link") };
    let runs = [bold, Run::plain(", then "), link.clone()];
    let parts = split(&runs, Bound::new(22, Unit::Characters), false);
    assert!(parts[0][0].bold && parts.len() == 2, "{parts:?}");
    assert_eq!(parts[1], [link]);
}

#[test]
fn x5_code_and_markup_survive_a_cut() {
    for (text, max, wanted) in [
        // A block that fits is not cut at its empty line.
        (
            "intro\n```\na\n\n  b\n```\nand a long tail",
            28,
            vec!["intro\n```\na\n\n  b\n```", "and a long tail"],
        ),
        (
            "~~~py\nif a:\n\n    b()\n    c()\n~~~",
            24,
            vec!["~~~py\nif a:\n\n    b()\n~~~", "~~~py\n    c()\n~~~"],
        ),
        (
            "````md\n```rs\nlet a;\n```\nmore text\n````",
            30,
            vec!["````md\n```rs\nlet a;\n```\n````", "````md\nmore text\n````"],
        ),
        (
            "```\r\n  one();\r\n  two();\r\n```\r\n",
            20,
            vec!["```\r\n  one();\n```", "```\n  two();\r\n```"],
        ),
        ("first one\r\n\r\nnext\r\nlast line", 22, vec!["first one", "next\r\nlast line"]),
        (
            "1. Run:\n   ```sh\n   make all\n   make test\n   ```",
            36,
            vec!["1. Run:", "   ```sh\n   make all\n   ```", "   ```sh\n   make test\n   ```"],
        ),
        (
            "See: ```one(1);\ntwo(2);\nthree(3);``` Done.",
            24,
            vec!["See:", "```one(1);\ntwo(2);\n```", "```\nthree(3);``` Done."],
        ),
        (
            "```js``` is inline, and this is prose",
            20,
            vec!["```js``` is inline,", "and this is prose"],
        ),
        ("type ``` to start a block of code", 20, vec!["type ``` to start a", "block of code"]),
        ("def f():\n    return 1 + 2", 20, vec!["def f():", "    return 1 + 2"]),
        ("now run `git commit -a` again", 22, vec!["now run", "`git commit -a` again"]),
        ("this is **very much so** true", 22, vec!["this is", "**very much so** true"]),
        ("see [the big menu](https://a.b)", 28, vec!["see", "[the big menu](https://a.b)"]),
        ("*one two three four five*", 16, vec!["*one two three*", "*four five*"]),
        ("2 * 3 and snake_case or 4 * 5_000", 22, vec!["2 * 3 and snake_case", "or 4 * 5_000"]),
    ] {
        assert_eq!(texts(text, max, Unit::Characters), wanted, "{text:?} by {max}");
    }
}

#[test]
fn x5_a_url_that_fills_a_message_is_not_repeated_for_each_character() {
    let link = Run {
        link: Some(format!("https://a.example/{}", "x".repeat(100))),
        ..Run::plain("a long label")
    };
    assert!(split(&[link], Bound::new(100, Unit::Characters), true).len() <= 3);
}

/// A quadratic scan of any of these texts would take minutes.
#[test]
fn x5_repetitive_markup_is_split_in_linear_time() {
    for piece in ["`", "` ", "```\n", "*a ", "[", " ", "\n", "🇦🇹", "a ```b\n"] {
        let text = format!("a{}b", piece.repeat(100_000 / piece.len()));
        let parts = texts(&text, 40, Unit::Characters);
        assert!(parts.iter().all(|part| part.chars().count() <= 40), "{piece:?}");
    }
}

/// Returns each line of code with its block's opening line, and the prose without whitespace. Panics if a block
/// is not closed.
fn read(text: &str) -> (Vec<(String, String)>, String) {
    let (mut code, mut prose, mut open) = (Vec::new(), String::new(), None::<&str>);
    for line in text.lines() {
        match open {
            None if line.starts_with("```") || line.starts_with("~~~") => open = Some(line),
            None => prose.extend(line.split_whitespace()),
            Some(opener) if line == opener.trim_end_matches(char::is_alphabetic) => open = None,
            Some(opener) => code.push((opener.to_owned(), line.to_owned())),
        }
    }
    assert_eq!(open, None, "{text:?}");
    (code, prose)
}

fn block() -> impl Strategy<Value = String> {
    let fence = prop::sample::select(vec!["```", "````", "~~~", "~~~~~"]);
    let lines = prop::collection::vec("( {0,4}[a-z*_ ]{1,9})?|``|~~|```js", 0..12);
    (fence, "(rs|python)?", lines, "[a-z]{1,5}").prop_map(|(fence, language, lines, last)| {
        let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
        format!("{fence}{language}\n{lines}{last}\n{fence}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]
    #[test]
    fn o3_nothing_is_lost_and_every_part_fits(
        text in "([a-zäöü.😀👍🏽`*_~\\[\\]( \r\n]{0,12}|https://a\\.example/[a-z]{0,9}| {1,50}|\n|```|\n~~~\n){0,60}",
        max in 12_usize..80,
        unit in prop::sample::select(vec![Unit::Characters, Unit::Utf16, Unit::Bytes]),
    ) {
        let parts = texts(&text, max, unit);
        for part in &parts {
            let longest = part.graphemes(true).map(|one| unit.len(one)).max().unwrap_or(0);
            prop_assert!(unit.len(part) <= max.max(longest), "{part:?}");
        }
        // Delimiters and a block's language may be repeated, so the text is a subsequence of the parts.
        let joined = parts.concat();
        let mut shown = joined.chars();
        let mut wanted = text.chars().filter(|c| !c.is_whitespace() && !"`~".contains(*c));
        prop_assert!(wanted.all(|c| shown.any(|other| other == c)), "{parts:?}");
    }

    #[test]
    fn x5_every_line_of_code_arrives_unchanged_in_a_closed_block(
        pieces in prop::collection::vec(prop_oneof![block(), "[a-zä. \n]{0,90}"], 0..8),
        crlf: bool,
        max in 40_usize..120,
    ) {
        let ending = |text: &str| if crlf { text.replace('\n', "\r\n") } else { text.to_owned() };
        let text = ending(&pieces.join("\n"));
        let parts = texts(&text, max, Unit::Characters);
        let (code, prose): (Vec<_>, String) = parts.iter().map(|part| read(part)).unzip();
        prop_assert_eq!((code.concat(), prose), read(&text));
        for block in pieces.iter().map(|piece| ending(piece)).filter(|piece| piece.starts_with(['`', '~'])) {
            prop_assert!(block.len() > max || parts.iter().any(|part| part.contains(&block)), "{parts:?}");
        }
    }
}
