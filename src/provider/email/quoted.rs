//! What the author of a mail wrote, apart from what their program added to it.
//!
//! An answer by mail carries the mail it answers, a signature, and the name of a telephone. A question that waits
//! for "yes" would get all of it. Idea: cut what stands at the *end* and is surely not the author's, or a quote that
//! all of the answer stands below. What stands between quoted lines is the author's and stays with them, and where
//! nothing else is left nothing is cut.

/// The words that stand before a sender's name in a mail that is repeated, by the languages of Outlook.
const FROM: [&str; 16] = [
    "From",
    "Von",
    "De",
    "Da",
    "Van",
    "Från",
    "Fra",
    "Lähettäjä",
    "Od",
    "Feladó",
    "От",
    "Від",
    "Kimden",
    "发件人",
    "寄件者",
    "差出人",
];

/// What ends the line that says whose words are quoted, where nothing quoted follows.
const WROTE: [&str; 15] = [
    "wrote",
    "schrieb",
    "écrit",
    "escribió",
    "escreveu",
    "scritto",
    "schreef",
    "skrev",
    "kirjoitti",
    "napisał(a)",
    "napsal(a)",
    "написал(а)",
    "пишет",
    "写道",
    "寫道",
];

/// What programs sign with: how such a line begins, and what else it holds.
const SIGNED: [(&str, &str); 25] = [
    ("sent from my ", ""),
    ("sent from ", "mail"),
    ("sent from ", "outlook"),
    ("sent via ", ""),
    ("get outlook for ", ""),
    ("von meinem ", "gesendet"),
    ("gesendet von ", ""),
    ("gesendet mit ", ""),
    ("outlook für ", ""),
    ("envoyé de", ""),
    ("envoyé à partir de", ""),
    ("obtenir outlook", ""),
    ("télécharger outlook", ""),
    ("enviado desde ", ""),
    ("enviado do ", ""),
    ("obtener outlook", ""),
    ("inviato da", ""),
    ("ottieni outlook", ""),
    ("verzonden vanaf ", ""),
    ("verstuurd vanaf ", ""),
    ("skickat från ", ""),
    ("wysłane z ", ""),
    ("отправлено ", ""),
    ("发自我的", ""),
    ("iphoneから送信", ""),
];

/// The longest line that a program signs with.
const SIGNED_MAX: usize = 160;
/// Lines that name whose words are quoted, at most.
const NAMED_MAX: usize = 4;

/// The author's own text, and the rest.
pub(crate) fn split(text: &str) -> (&str, &str) {
    let (mut at, mut lines) = (0, Vec::new());
    for line in text.split_inclusive('\n') {
        lines.push((at, line.trim_end_matches(['\r', '\n'])));
        at += line.len();
    }
    let mut end = (0..lines.len()).find(|n| begins_the_rest(&lines[*n..])).unwrap_or(lines.len());
    while let Some(earlier) = before_what_is_added(&lines[..end]) {
        end = earlier;
    }
    let offset = |n: usize| lines.get(n).map_or(text.len(), |line| line.0);
    let start = after_the_quote(&lines[..end]);
    let own = text[offset(start)..offset(end)].trim();
    if own.is_empty() {
        return (text.trim(), "");
    }
    // Of an answer below a quote that is the rest; there is nothing below it but a signature.
    let rest = if start > 0 { &text[..offset(start)] } else { &text[offset(end)..] };
    (own, rest.trim())
}

/// Whether a signature or a repeated mail without marks begins here.
fn begins_the_rest(lines: &[(usize, &str)]) -> bool {
    let line = lines[0].1;
    if line == "-- " {
        return true;
    }
    let rule = line.trim();
    if let Some(title) = rule.strip_prefix("-----").and_then(|rest| rest.strip_suffix("-----")) {
        return title.chars().any(char::is_alphabetic);
    }
    // Outlook: the head of the mail that is answered, with a date among its lines.
    let is_from = label(line).is_some_and(|(name, _)| FROM.contains(&name));
    is_from
        && lines.iter().skip(1).take(3).any(|(_, line)| {
            let dated = |value: &str| value.chars().any(|c| c.is_ascii_digit()) || is_day(value);
            label(line).is_some_and(|(_, value)| dated(value))
        })
}

/// The name and the value of a line of a mail's head, as programs write it into a text: `*Sent:* Monday`.
fn label(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split_once([':', '：'])?;
    let name = name.trim_matches(|c: char| c == '*' || c.is_whitespace());
    let one = !name.is_empty() && name.chars().count() <= 24;
    one.then_some((name, value))
}

fn is_day(value: &str) -> bool {
    value.to_lowercase().contains("day")
}

/// Where something begins that a program added at the end of these lines.
fn before_what_is_added(lines: &[(usize, &str)]) -> Option<usize> {
    let last = lines.iter().rposition(|line| !line.1.trim().is_empty())?;
    let line = lines[last].1.trim();
    // A rule that stood above what is cut.
    let is_rule = line.len() >= 10 && line.chars().all(|c| matches!(c, '_' | '-' | '=' | '*'));
    let said = line.to_lowercase();
    let signs = |(begins, holds): &(&str, &str)| said.starts_with(begins) && said.contains(holds);
    if is_rule || (line.len() <= SIGNED_MAX && SIGNED.iter().any(signs)) {
        return Some(last);
    }
    let quoted =
        lines[..=last].iter().rposition(|line| !is_quoted(line.1) && !line.1.trim().is_empty());
    let above = quoted.map_or(0, |own| own + 1);
    if above <= last {
        return Some(whose(&lines[..above], false).unwrap_or(above));
    }
    whose(lines, true)
}

fn is_quoted(line: &str) -> bool {
    line.starts_with('>')
}

/// Where the lines begin that say whose words follow: "On …, … wrote:", broken where it is long. Where nothing
/// quoted does, it has to be said in so many words.
fn whose(lines: &[(usize, &str)], alone: bool) -> Option<usize> {
    let last = lines.iter().rposition(|line| !line.1.trim().is_empty())?;
    let said = lines[last].1.trim_end().strip_suffix([':', '：'])?;
    if alone && !WROTE.iter().any(|word| said.ends_with(word)) {
        return None;
    }
    let names = |text: &str| text.chars().any(|c| c == '@' || c.is_ascii_digit());
    let first = (0..=last).rev().take(NAMED_MAX).take_while(|n| !lines[*n].1.trim().is_empty());
    let first = first.last()?;
    // A paragraph of the author's may end in a colon, too.
    let from = (first..=last).rev().find(|n| names(lines[*n].1))?;
    let is_paragraph = first == 0 || lines[first - 1].1.trim().is_empty();
    match is_paragraph && last - first < NAMED_MAX {
        // The date stands before the name.
        true => (first..=from).find(|n| names(lines[*n].1)),
        false => Some(from),
    }
}

/// Where an answer begins that stands below all it quotes.
fn after_the_quote(lines: &[(usize, &str)]) -> usize {
    let is_blank = |n: &usize| lines[*n].1.trim().is_empty();
    let Some(first) = lines.iter().position(|line| is_quoted(line.1)) else { return 0 };
    let below = (first..lines.len()).find(|n| !is_quoted(lines[*n].1) && !is_blank(n));
    let Some(below) = below else { return 0 };
    let named = lines[..first].iter().all(|line| line.1.trim().is_empty())
        || whose(&lines[..first], false).is_some_and(|from| (0..from).all(|n| is_blank(&n)));
    let more = lines[below..].iter().any(|line| is_quoted(line.1));
    if named && !more { below } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::split;

    #[test]
    fn d4_the_authors_own_words_are_told_from_what_is_repeated() {
        let cases = [
            ("yes\r\n", "yes", false),
            ("yes\n\nOn Mon, 30 Nov 2026, Bot <bot@b.example> wrote:\n> Sure?\n", "yes", true),
            (
                "yes\n\nOn Mon, 30 Nov 2026 at 10:00 Bot <\nbot@b.example> wrote:\n\n> Sure?",
                "yes",
                true,
            ),
            ("> Sure?\nyes\n> And?\nno\n", "> Sure?\nyes\n> And?\nno", false),
            ("yes\n-- \nAnn\nAcme Inc.\n\n> Sure?\n", "yes", true),
            ("yes\n\n-----Original Message-----\nFrom: Bot\n\nSure?", "yes", true),
            ("yes\n\nFrom: Bot <bot@b.example>\nSent: Monday\nTo: Ann\n\nSure?", "yes", true),
            ("> only\n> quoted\n", "> only\n> quoted", false),
            ("From: me to you, with love\nxxx\n", "From: me to you, with love\nxxx", false),
            ("I want three things:\n> one\n", "I want three things:", true),
            ("a --- b\n-----\nc", "a --- b\n-----\nc", false),
            ("", "", false),
        ];
        for (text, own, rest) in cases {
            let found = split(text);
            assert_eq!((found.0, !found.1.is_empty()), (own, rest), "{text:?}");
        }
    }

    #[test]
    fn p1_me2_an_answer_from_a_telephone_from_outlook_or_below_a_quote_is_the_answer() {
        const RULE: &str = "________________________________";
        let texts = [
            "yes\n\nSent from my iPhone",
            "yes\n\nSent from my iPhone\n\n> On 30 Nov 2026, at 10:00, Bot <bot@b.example> wrote:\n> \n> Sure?",
            "yes\n\nVon meinem iPhone gesendet\n\n> Am 30.11.2026 um 10:00 schrieb Bot <bot@b.example>:\n> Sure?",
            &format!(
                "yes\n\n{RULE}\nFrom: Bot <bot@b.example>\nSent: Monday, 30 November 2026\nTo: Ann\n\nSure?"
            ),
            &format!(
                "yes\n\nGet Outlook for iOS<https://aka.ms/o0ukef>\n{RULE}\nFrom: Bot <b@b.example>\nSent: 1 May"
            ),
            "yes\n\nDe : Bot <bot@b.example>\nEnvoyé : lundi 30 novembre 2026 10:00\nÀ : Ann\n\nSure?",
            "yes\n\nVan: Bot <bot@b.example>\nVerzonden: maandag 30 november 2026\n\nSure?",
            "yes\n\n*Da:* Bot <bot@b.example>\n*Inviato:* lunedì 30 novembre 2026\n\nSure?",
            "On 30/11/2026 10:00, Bot wrote:\n> Sure?\n\nyes",
            "On 30/11/2026 10:00, Bot wrote:\n> Sure?\n\nyes\n-- \nAnn",
            "yes\n\nOn 30 Nov 2026, at 10:00, A Bot With a Long Name\n<bot@b.example>\nwrote:\n",
            "yes\n\n2026年11月30日 10:00，Bot <bot@b.example> 写道：\n> Sure?\n",
            "yes\n\n发自我的 iPhone\n\n2026年11月30日 10:00，Bot 写道：\n",
        ];
        for text in texts {
            let (own, rest) = split(text);
            assert!(own == "yes" && !rest.is_empty(), "{text:?}: {own:?}");
        }
        // What only looks like it.
        for text in [
            "The book\nfrom my brother",
            "I chose these for you:\n\nthe red one",
            "De: 3 items",
            "They wrote:\n\nno",
            "Size: 3\nColour: red",
        ] {
            assert_eq!(split(text), (text, ""));
        }
    }
}
