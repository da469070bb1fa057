//! "Yes" and "no" as people type them.
//!
//! An answer counts only if every word in it is a yes, a no or a courtesy, and they do not contradict each other.

use std::sync::LazyLock;

use super::locale::language;
use super::scan::{Entry, Row, Token, entries, prepared, scan};
use crate::content::characters::is_punctuation;
use crate::content::{is_same_word, simplified};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Meaning {
    Answer(bool),
    Courtesy,
    Doubt,
}

/// Yes, no and courtesies. The first yes and the first no are the titles of the buttons.
#[rustfmt::skip]
const WORDS: &[Row<3>] = &[
    ("en", [
        "Yes|y|yep|yup|yea|yeah|ok|o.k.|okay|sure|alright|all right|of course|correct|absolutely|👍|👌|✅|✔|✓|☑|🆗",
        "No|n|nope|nah|no way|of course not|absolutely not|👎|❌|❎|✖|✗|✘|🚫|⛔|🙅",
        "please|pls|plz|thanks|thank you|thx",
    ]),
    ("ar", ["نعم|أجل|اجل|ايوه|أيوه|ايوة|أيوة|تمام", "لا|كلا", "شكرا|من فضلك|لو سمحت"]),
    ("cs", ["Ano|~jo", "Ne", "prosím|děkuji|díky"]),
    ("da", ["Ja", "Nej", "~tak"]),
    ("de", ["Ja|~j|~jo|jawohl|~klar|gern|gerne", "Nein|~nö|~ne|nee", "bitte|danke|vielen dank"]),
    ("el", ["Ναι", "Όχι", "παρακαλώ|ευχαριστώ"]),
    ("es", ["Sí|~s|~vale|claro|claro que sí|de acuerdo|~dale", "No|claro que no", "por favor|gracias"]),
    ("fi", ["Kyllä|~joo", "Ei", "kiitos"]),
    ("fr", ["Oui|~o|ouais|d'accord|bien sûr", "Non", "merci|s'il vous plaît|s'il te plaît|svp|stp"]),
    ("he", ["כן", "לא", "בבקשה|תודה"]),
    ("hi", ["हाँ|हां|haan", "नहीं|nahi|nahin", "जी|धन्यवाद"]),
    ("hr", ["Da", "Ne", "molim|hvala"]),
    ("hu", ["Igen", "Nem", "kérem|köszönöm|köszi"]),
    ("id", ["Ya|iya", "Tidak|~tak|nggak", "terima kasih"]),
    ("it", ["Sì|~s|certo|va bene", "No", "per favore|grazie"]),
    ("ja", ["はい|ええ|うん|~⭕", "いいえ|ううん", "お願いします|ありがとう|ありがとうございます|です"]),
    ("ko", ["네|예|응", "아니요|아니오|아니|아뇨", "감사합니다"]),
    ("nb", ["Ja", "Nei", "takk"]),
    ("nl", ["Ja|~j|graag", "Nee", "alsjeblieft|alstublieft|bedankt|dank je|dank u"]),
    ("pl", ["Tak|~t", "Nie", "proszę|poproszę|dziękuję|dzięki"]),
    ("pt", ["Sim|~s|claro|claro que sim", "Não|claro que não", "por favor|obrigado|obrigada"]),
    ("ro", ["Da", "Nu", "te rog|vă rog|mulțumesc"]),
    ("ru", ["Да|конечно|хорошо|ок", "Нет|конечно нет", "пожалуйста|спасибо"]),
    ("sk", ["Áno", "Nie", "prosím|ďakujem"]),
    ("sl", ["Da|ja", "Ne", "prosim|hvala"]),
    ("sr", ["Да|da", "Не|ne", "молим|хвала|hvala"]),
    ("sv", ["Ja", "Nej", "tack"]),
    ("tr", ["Evet|tamam", "Hayır", "lütfen|teşekkürler"]),
    ("uk", ["Так", "Ні", "будь ласка|дякую"]),
    ("vi", ["Có|vâng", "Không", "cảm ơn"]),
    ("zh", ["是|是的|好|好的|对|对的|對|對的|可以|行|要", "不|否|不是|不是的|不对|不對|不好|不要|不用|不用了|不了|不行|不可以", "谢谢|謝謝|啊|吧"]),
];

/// Words that mean something else in a language, often the opposite. Polish `no` is "yeah", and Indonesian `tak` is
/// "no". The first row applies to every user whose own language does not have the word. Accents count.
#[rustfmt::skip]
const FALSE_FRIENDS: &[(&str, &str)] = &[
    ("", "tak ne co"),
    ("cs", "no ja já"), ("da", "nu igen"), ("de", "da ei"), ("es", "ja ano año"), ("fi", "ja"),
    ("hr", "ja si"), ("it", "da ano"), ("ja", "ano"), ("nl", "nu ei"), ("pl", "no ja"),
    ("pt", "ja já da dá ano ei"), ("ru", "так"), ("sk", "no ja si"), ("sr", "ja si"), ("sv", "nu igen"),
];

static ENTRIES: LazyLock<Vec<Entry<Meaning>>> = LazyLock::new(|| {
    let mut all =
        entries([Meaning::Answer(true), Meaning::Answer(false), Meaning::Courtesy], WORDS);
    all.extend(entries([Meaning::Doubt], &[("en", ["?|¿|؟|❓|❔|🤔|🤷"])]));
    all
});

/// The words of a user's language.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Words(&'static Row<3>);

/// Returns the words for a language tag such as `de-AT`. English is the fallback.
pub(crate) fn of(tag: Option<&str>) -> Words {
    let language = language(tag);
    Words(WORDS.iter().find(|(one, _)| *one == language).unwrap_or(&WORDS[0]))
}

/// Removes a courtesy, such as "please", from the end of a [prepared] answer.
pub(super) fn without_courtesy(text: &str) -> &str {
    let mut starts = text.match_indices(' ').map(|(at, _)| at);
    let is_courtesy = |at: &usize| {
        scan(&text[*at..], "", ENTRIES.iter()) == Some(vec![Token::Phrase(Meaning::Courtesy)])
    };
    starts.find(is_courtesy).map_or(text, |at| &text[..at])
}

impl Words {
    /// Returns the title of a button.
    pub(crate) fn title(&self, answer: bool) -> &'static str {
        let (_, [yes, no, _]) = self.0;
        if answer { yes } else { no }.split('|').next().unwrap_or_default()
    }

    /// Returns what a text means.
    pub(crate) fn read(&self, text: &str) -> Option<bool> {
        self.read_as_written(text).or_else(|| self.read_as_written(&self.unstretched(text)?))
    }

    /// Shortens a word such as "yesss" or "nooo". Only English and the user's language count, because the English
    /// "noon" would otherwise become the French "non".
    fn unstretched(&self, text: &str) -> Option<String> {
        let mut letters: Vec<char> = prepared(text)?.chars().collect();
        let length = letters.len();
        letters.dedup();
        let short: String = letters.iter().collect();
        let word = simplified(&short);
        let answers = [self.0, &WORDS[0]].into_iter().flat_map(|(_, [yes, no, _])| [yes, no]);
        let mut phrases = answers.flat_map(|phrases| phrases.split('|'));
        let is_known = phrases.any(|phrase| simplified(phrase.trim_start_matches('~')) == word);
        (is_known && letters.len() < length && word.chars().count() > 1).then_some(short)
    }

    fn read_as_written(&self, text: &str) -> Option<bool> {
        let prepared = prepared(text).filter(|_| !self.has_false_friend(text))?;
        let mut answers = Vec::new();
        for token in scan(prepared.trim_end_matches('~'), self.0.0, ENTRIES.iter())? {
            match token {
                Token::Phrase(Meaning::Answer(answer)) => answers.push(answer),
                Token::Phrase(Meaning::Courtesy) => {}
                Token::Sign(sign) if is_punctuation(sign) => {}
                _ => return None,
            }
        }
        answers.first().copied().filter(|first| answers.iter().all(|one| one == first))
    }

    /// Returns `true` if a text looks like the title of a button but does not mean it, as in "Yes?" and "Yes 👎".
    pub(crate) fn is_hedged(&self, text: &str) -> bool {
        [true, false].into_iter().any(|answer| is_same_word(self.title(answer), text))
            && self.read(text).is_none()
    }

    fn has_false_friend(&self, text: &str) -> bool {
        let (language, columns) = self.0;
        let is_own = |word: &str| {
            let mut own = columns.iter().flat_map(|phrases| phrases.split('|'));
            own.any(|phrase| simplified(phrase.trim_start_matches('~')) == word)
        };
        let rows = FALSE_FRIENDS.iter().filter(|(one, _)| one.is_empty() || one == language);
        let friends: Vec<&str> = rows.flat_map(|(_, words)| words.split(' ')).collect();
        let text = text.to_lowercase();
        text.split(|c: char| !c.is_alphabetic())
            .any(|word| friends.contains(&word) && !is_own(word))
    }
}
