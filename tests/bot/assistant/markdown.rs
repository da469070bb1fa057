//! Markdown is rendered safely and completely, at every length and on every platform.

use botmesh::Content;
use botmesh::content::{ContentError, Kind, Platform, Unit, fit};
use botmesh::provider::Provider;
use botmesh::provider::Secret;
use botmesh::provider::discord::Discord;
use botmesh::provider::meta::Meta;
use botmesh::provider::telegram::Telegram;
use proptest::prelude::*;
use unicode_segmentation::UnicodeSegmentation;

/// An answer with every element. Its text has none of the characters of Markdown's delimiters.
pub(crate) const ANSWER: &str = "## Kettles 🫖\n\nWe have **three *new* ones**, ~~four~~ with `auto off`.\n\
    See [the **full** list](https://shop.example/k_(1)) or ![a photo](https://shop.example/k.png).\n\n\
    1. Steel\n   - **1.7 l**\n   - [x] in stock\n2. 玻璃：**注意：**易碎\n\n> Descale it\n> *monthly*.\n\n\
    ```rust\nfn main() {\n\n    boil();\n}\n```\n\n---\n\n\
    | Model | Price |\n|---|--:|\n| Steel | 20 |\n| **Glass** | 135 |\n\nThanks!";

fn platforms() -> Vec<Platform> {
    let secret = || Secret::new("secret");
    vec![
        Telegram::new("t", "1:a").platform(),
        Discord::new("d", "a").platform(),
        Meta::whatsapp("w", secret(), secret()).platform(),
        Meta::instagram("i", secret(), secret()).platform(),
        Platform::text_only("spans").text_max(120, Unit::Characters).native(&[Kind::Markup]),
        Platform::text_only("plain").text_max(60, Unit::Utf16),
    ]
}

fn plain(source: &str) -> String {
    Content::markdown(source).to_text()
}

fn html(source: &str) -> String {
    Content::markdown(source).to_html().unwrap()
}

fn prefixes(text: &str) -> impl Iterator<Item = &str> {
    text.char_indices().map(|(at, c)| &text[..at + c.len_utf8()])
}

/// Asserts that `html` has only known tags and attributes, and that its tags are balanced.
fn assert_safe(html: &str) {
    let known = "p h1 h2 h3 h4 h5 h6 strong em del code pre ul ol li blockquote table thead tbody tr th td a";
    let mut open = Vec::new();
    for piece in html.split('<').skip(1) {
        let tag = piece.split_once('>').unwrap().0;
        let (name, attributes) = tag.split_once(' ').unwrap_or((tag, ""));
        let pieces: Vec<&str> = attributes.split('"').collect();
        for pair in pieces.chunks_exact(2) {
            match pair[0].trim() {
                "href=" => assert!(pair[1].to_lowercase().starts_with("http"), "{html}"),
                "target=" | "rel=" | "start=" | "class=" | "align=" => {}
                other => panic!("attribute {other} in {html}"),
            }
        }
        assert_eq!(pieces.last(), Some(&""), "{html}");
        match name.strip_prefix('/') {
            Some(name) => assert_eq!(open.pop(), Some(name), "{html}"),
            None if name == "br" || name == "hr" => {}
            None => {
                assert!(known.split(' ').any(|one| one == name), "{name} in {html}");
                open.push(name);
            }
        }
    }
    assert!(open.is_empty(), "{html}");
}

/// Asserts that `content` is safe, and that every platform gets all of its letters and digits.
fn assert_valid(content: &Content, platforms: &[Platform]) {
    content.to_html().inspect(|html| assert_safe(html));
    let letters = |text: &str| text.chars().filter(|c| c.is_alphanumeric()).collect::<Vec<_>>();
    for platform in platforms {
        let parts = match fit(content, platform) {
            Err(ContentError::Empty { .. }) if letters(&content.text).is_empty() => continue,
            parts => parts.unwrap(),
        };
        let shown: String = parts.iter().map(|part| part.text.as_str()).collect();
        // A platform can add URLs to the text.
        let mut rest = letters(&shown).into_iter();
        let is_complete = letters(&content.text).iter().all(|wanted| rest.any(|c| c == *wanted));
        assert!(is_complete, "{}: {:?} became {shown:?}", platform.name(), content.text);
        for part in &parts {
            assert!(!part.text.trim().is_empty(), "{}: {parts:?}", platform.name());
            assert!(platform.name() != "plain" || Unit::Utf16.len(&part.text) <= 60, "{part:?}");
            for run in &part.runs {
                assert!(!run.text.is_empty() && !run.by_hand, "{part:?}");
                // Telegram allows nothing else on code.
                assert!(!run.code || !(run.bold || run.italic || run.link.is_some()), "{run:?}");
                assert!(run.link.iter().all(|url| url.to_lowercase().starts_with("http")));
            }
        }
    }
}

#[test]
fn am1_an_answer_is_readable_as_plain_text() {
    let wanted = "Kettles 🫖\n\nWe have three new ones, ~four~ with auto off.\n\
        See the full list (https://shop.example/k_(1)) or a photo (https://shop.example/k.png).\n\n\
        1. Steel\n   ◦ 1.7 l\n   ☑ in stock\n2. 玻璃：注意：易碎\n\n> Descale it\n> monthly.\n\n\
        fn main() {\n\n    boil();\n}\n\n──────────\n\n\
        Model | Price\n------+------\nSteel |    20\nGlass |   135\n\nThanks!";
    assert_eq!(plain(ANSWER), wanted);
    assert_eq!(plain(&ANSWER.replace('\n', "\r\n")), wanted);
    assert_eq!(Content::markdown(ANSWER).markdown_source(), Some(ANSWER));
}

#[test]
fn am1_text_that_only_looks_like_markup_is_shown_as_written() {
    for text in [
        "one\ntwo\nthree",
        "2*3*4 = 24, 2 * 3 * 4, x**2 + y**2 and (a+b)*(c+d)*(e+f)",
        "snake_case_name, __init__.py, src/__tests__/a and $__timeFilter",
        "It costs $5 or $10, about ~5~ minutes, 20~30 or 40~50 degrees",
        "A Vec<String>, a <br> and a <std::string> & a < b",
        "<think>\nHmm.\n</think>",
        "<!-- a comment -->",
        "https://a.example/_x_/y?a=1&b=2.",
        "[1]: https://a.example/source",
        "Write to ann@a.example.",
        "a[0][1] and [note]",
        "42.",
        // These have no text as Markdown.
        "#",
        "```\n```",
        "&nbsp;",
        "[]()",
    ] {
        assert_eq!(plain(text), text);
    }
    for blank in ["", " \n", "\u{1b}"] {
        let error = fit(&Content::markdown(blank), &platforms()[0]).unwrap_err();
        assert!(matches!(error, ContentError::Empty { .. }), "{error}");
    }
}

#[test]
fn am1_emphasis_works_without_spaces_around_it() {
    for (source, wanted) in [
        ("**注意：**这是**重点**。", "<strong>注意：</strong>这是<strong>重点</strong>。"),
        ("これは**「重要」**です", "これは<strong>「重要」</strong>です"),
        ("**중요(1)**입니다", "<strong>중요(1)</strong>입니다"),
        ("**完成✅**了", "<strong>完成✅</strong>了"),
        ("**Note:**this", "<strong>Note:</strong>this"),
        ("**un**likely `：**a`", "<strong>un</strong>likely <code>：**a</code>"),
    ] {
        assert_eq!(html(source), format!("<p>{wanted}</p>"));
    }
}

#[test]
fn am1_lists_quotes_and_tables_keep_all_their_text() {
    let wide = "| Model | Description |\n|---|---|\n| A | Boils a liter of water<br>in two minutes |\n| B | |";
    for (source, wanted) in [
        ("7. a\n\n   b\n\n8. c\n   ```\n   d\n   ```\n9.", "7. a\n   b\n8. c\nd\n9."),
        ("> a\n>\n> - b\n>\n> > c\n\nd", "> a\n> \n> • b\n> \n> > c\n\nd"),
        (wide, "Model: A\nDescription: Boils a liter of water\nin two minutes\n\nModel: B"),
        ("| a |\n|---|\n| b | c |", "a\n-----\nb | c"),
        ("| 茶 | b |\n|---|---|\n| x | y |", "茶 | b\n---+--\nx  | y"),
        ("| a |\n|---|\n| [b](https://c.example) |", "a: b (https://c.example)"),
        ("See [a][1].\n\n[1]: https://a.example", "See a (https://a.example)."),
    ] {
        assert_eq!(plain(source), wanted);
    }
}

#[test]
fn am2_html_is_text_and_only_web_urls_are_links() {
    let link = |url: &str, text: &str| {
        format!(r#"<a href="{url}" target="_blank" rel="noopener noreferrer nofollow">{text}</a>"#)
    };
    let url = "https://a.example/p";
    for (source, wanted) in [
        ("<script>a()</script>", "&lt;script&gt;a()&lt;/script&gt;".to_owned()),
        ("a <img src=x onerror=\"b\">", "a &lt;img src=x onerror=&quot;b&quot;&gt;".to_owned()),
        ("[a](javascript:b()) [c](JaVa&#83;cript:d) [e](data:text/html,f)", "a c e".to_owned()),
        ("[a](tg://user?id=1) [b](//c.example) [d](file:///e)", "a b d".to_owned()),
        ("[Ann](mailto:ann@a.example)", "Ann (ann@a.example)".to_owned()),
        ("![a](https://a.example/p)", link(url, "a")),
        ("![][1]\n\n[1]: https://a.example/p", link(url, url)),
        ("[![a](https://b.example/q)](https://a.example/p)", link(url, "a")),
        ("(https://a.example/p).", format!("({}).", link(url, url))),
        ("[a](https://a.example/\"b)", link("https://a.example/&quot;b", "a")),
        (
            "[https://b.example](https://a.example/p)",
            format!("{} ({})", link("https://b.example", "https://b.example"), link(url, url)),
        ),
    ] {
        assert_eq!(html(source), format!("<p>{wanted}</p>"));
    }
    assert_eq!(html("```\"><b>\na\n```"), "<pre><code>a</code></pre>");
    assert_eq!(plain("a\u{1b}[2J&#27;b\u{9b}"), "a[2Jb");
}

#[test]
fn am2_no_platform_gets_a_mention() {
    let source = "@admin <@1> <@&2> a@everyone @**admin** &#64;admin [@admin](https://a.example) \
                  [a](http://localhost/@admin)";
    let telegram = fit(&Content::markdown(source), &platforms()[0]).unwrap();
    assert_eq!(telegram[0].text.matches("@\u{2060}").count(), 8);
    // Code is not protected if it is sent as plain text.
    assert_eq!(plain("`@here` https://a.example/@b"), "@\u{2060}here https://a.example/@b");
    for length in 55..65 {
        let address = Content::markdown("a".repeat(length) + "@admin.example");
        let parts = fit(&address, &platforms()[5]).unwrap();
        assert!(parts.iter().all(|part| !part.text.starts_with('@')), "{parts:?}");
    }
}

#[test]
fn am3_a_preview_closes_what_is_open() {
    for (beginning, wanted) in [
        ("a **b", "<p>a <strong>b</strong></p>"),
        ("a **b*", "<p>a <strong>b</strong></p>"),
        ("a **b *c ", "<p>a <strong>b </strong><strong><em>c</em></strong></p>"),
        ("a ~~b `c", "<p>a <del>b c</del></p>"),
        ("a `b **c", "<p>a <code>b **c</code></p>"),
        ("a [b](https://c.exa", "<p>a b</p>"),
        ("a\n-", "<p>a</p>"),
        ("- a\n- **", "<ul><li>a</li></ul>"),
        ("a\n\n| b | c |\n|--", "<p>a</p>"),
        ("a\n```ru", "<p>a</p>"),
        ("```c\nint *a = b[\n``", r#"<pre><code class="language-c">int *a = b</code></pre>"#),
        ("234*123 and snake_case and a[0", "<p>234*123 and snake_case and a[0</p>"),
    ] {
        assert_eq!(Content::markdown_preview(beginning).to_html().unwrap(), wanted, "{beginning}");
    }
}

#[test]
fn am3_no_preview_of_an_answer_shows_markup() {
    let platforms = platforms();
    for prefix in prefixes(ANSWER) {
        let preview = Content::markdown_preview(prefix);
        let text = preview.text.replace("~four~", "");
        let has_pipes = text.contains('|') && !text.contains("-+-");
        assert!(!text.contains(['*', '`', '[', ']', '#']) && !has_pipes, "{prefix:?}: {text}");
        assert!(!text.contains("~~") && !text.contains("http"), "{prefix:?}: {text}");
        assert_valid(&preview, &platforms);
        assert_valid(&Content::markdown(prefix), &platforms);
    }
    assert_eq!(Content::markdown_preview(ANSWER), Content::markdown(ANSWER));
}

/// Returns texts that are made of Markdown's delimiters in any order.
pub(crate) fn soup(length: usize) -> impl Strategy<Value = String> {
    let pieces = "*,**,_,__,~,~~,`,```,\n,\n,\n\n,\r\n, , ,    ,\t,- ,1. ,> ,# ,[,],](,),![,<,>,|,|-|,---,\\,\
                  [ ] ,[a]: ,https://a.example/,javascript:,<b>,&#10;,\",@,a,word,é,字,。,👨‍👩‍👧,\u{b},\0";
    let pieces: Vec<&str> = pieces.split(',').collect();
    prop::collection::vec(prop::sample::select(pieces), 1..length).prop_map(|all| all.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn am3_every_prefix_of_every_text_is_valid(text in soup(40)) {
        let platforms = platforms();
        for prefix in prefixes(&text) {
            assert_valid(&Content::markdown(prefix), &platforms);
            assert_valid(&Content::markdown_preview(prefix), &platforms[4..]);
        }
    }
}

#[test]
fn am4_earlier_parts_stay_the_same_while_the_text_grows() {
    let long = [ANSWER; 30].join("\n\n");
    for platform in &platforms()[..4] {
        let whole = fit(&Content::markdown(&*long), platform).unwrap();
        assert!(whole.len() > 2, "{}", platform.name());
        for (end, _) in long.match_indices("\n\n").step_by(5) {
            let parts = fit(&Content::markdown(&long[..end]), platform).unwrap();
            let earlier = &parts[..parts.len() - 1];
            assert_eq!(earlier, &whole[..earlier.len()], "{} at {end}", platform.name());
        }
    }
    // The same holds at every character of a paragraph or a code block that spans messages.
    let prose = "A **bold** word and more. ".repeat(20);
    for long in [prose, format!("```sh\n{}```", "  echo 1\n\n".repeat(40))] {
        let whole = fit(&Content::markdown(&*long), &platforms()[4]).unwrap();
        for prefix in prefixes(&long).skip(10) {
            let parts = fit(&Content::markdown_preview(prefix), &platforms()[4]).unwrap();
            let earlier = &parts[..parts.len() - 1];
            assert_eq!(earlier, &whole[..earlier.len()], "{prefix}");
        }
    }
}

#[test]
fn am4_no_part_ends_inside_a_grapheme() {
    let text = "👨‍👩‍👧🇦🇹e\u{301}".repeat(500);
    for source in [text.clone(), format!("**a{text}**"), format!("```\n{text}\n```")] {
        let content = Content::markdown(source);
        for platform in platforms() {
            let parts = fit(&content, &platform).unwrap();
            let graphemes = parts.iter().flat_map(|part| part.text.graphemes(true));
            let is_intact = graphemes.eq(content.text.graphemes(true));
            assert!(parts.len() > 1 && is_intact, "{}", platform.name());
        }
    }
}

/// With quadratic time or recursion, these inputs would take hours or overflow the small stack.
#[test]
fn am5_pathological_input_is_rendered_in_proportion_to_its_size() {
    let check = || {
        let url = format!("https://a.example/{}", "a".repeat(2_000));
        let mut sources = vec![
            "A paragraph of ordinary text, with one **bold** word.\n\n".repeat(20_000),
            "a".repeat(1 << 20),
            "*a ".repeat(20_000) + &"a* ".repeat(20_000),
            "![".repeat(20_000) + "a" + &"](https://a.example)".repeat(20_000),
            format!("[a]: {url}\n\n{}", "[a] ".repeat(20_000)),
            format!("[{}]({url})", "*a* b ".repeat(10_000)),
            format!("{}\n{}\n{}", "|a".repeat(5_000), "|-".repeat(5_000), "|b\n".repeat(5_000)),
            format!("|{}|b\n|-|-\n{}", "a".repeat(30_000), "|c|d\n".repeat(5_000)),
            // The parser fails on these unless they are cleaned first.
            "+\t[\0]:d\n\u{b}".to_owned(),
            "> - [a]: b\n>       \n> - c".to_owned(),
        ];
        let units = [
            "> ", "- ", "> 1. ", "[", "[a](<b", "[ (](", "a***", "[*_a", "``\\", "http://", "@",
            "\n-",
        ];
        sources.extend(units.map(|unit| unit.repeat(20_000) + "a"));
        let platforms = platforms();
        for source in sources {
            let content = Content::markdown(&*source);
            let stored = serde_json::to_string(&content).unwrap().len();
            let largest = stored.max(content.to_html().unwrap().len());
            assert!(largest < 30 * source.len() + (4 << 20), "{source:.40}: {largest} bytes");
            assert!(!fit(&content, &platforms[0]).unwrap().is_empty(), "{source:.40}");
            assert!(Content::markdown_preview(&source).text.len() <= largest);
        }
    };
    std::thread::Builder::new().stack_size(256 << 10).spawn(check).unwrap().join().unwrap();
}

#[test]
fn am6_an_earlier_release_reads_a_stored_part_correctly() {
    let source = "# A\n> ~~20~~ 10 @admin\n\n```sh\nls\n```\n[b](https://b.example)";
    for platform in &platforms()[..3] {
        let [part] = &fit(&Content::markdown(source), platform).unwrap()[..] else { panic!() };
        let mut stored = serde_json::to_value(part).unwrap();
        assert_eq!(&serde_json::from_value::<Content>(stored.clone()).unwrap(), part);
        // An earlier release ignores the fields that it does not know.
        stored.as_object_mut().unwrap().retain(|field, _| field == "text" || field == "runs");
        let known = ["text", "bold", "italic", "code", "link", "by_hand"];
        for run in stored["runs"].as_array_mut().unwrap() {
            run.as_object_mut().unwrap().retain(|field, _| known.contains(&field.as_str()));
        }
        let read: Content = serde_json::from_value(stored).unwrap();
        assert_eq!(read.runs.iter().map(|run| &*run.text).collect::<String>(), read.text);
        assert_eq!(read.to_text(), "A\n\n> ~20~ 10 @\u{2060}admin\n\nls\n\nb (https://b.example)");
        // A dead letter is adapted again when it is retried.
        assert_eq!(fit(part, platform).unwrap(), std::slice::from_ref(part));
    }
}
