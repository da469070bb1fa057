//! The words that may stand next to a number without changing its value.
//!
//! Any noun can be a unit, so one word after a number is accepted unless it is known to change the value. A word
//! before a number is often "not" or "under", so only currencies are accepted there.

use std::sync::LazyLock;

use icu_properties::props::GeneralCategory;

use super::locale::{LANGUAGES, Locale};
use super::scan::{han_digit, is_unspaced};
use crate::content::characters::{category, is_letter};
use crate::content::folded;

/// Multipliers, fractions, cents, qualifiers and times of day, as whole words. `o` is a mistyped zero.
const CHANGING_WORDS: &str = "\
    b bil bn bln c cr ct e k kk l lac lacs m md mds mi mia mil mila mili mill mille milles mio mld mln mm mn mrd p t tn tr w \
    bi bin cien cem jt rb sto stů sta sute sută tis tsd tys tỷ tỉ yüz thou grand gross pence \
    o am pm uhr doz score couple couples extra teur keur luca lucas palo palos củ chục rưỡi stów stówy \
    cts rp rappen paisa paise kuruş grosz groszy grosze øre öre पैसे पैसा тр \
    not no non nicht below above under over less more fewer plus minus max negative mehr weniger más menos mais moins meno più \
    к кк м т тыс тис сто млн млрд не нет ні минус плюс मत नहीं सौ";

/// The same, as the beginnings of words that are inflected.
const CHANGING_STEMS: &str = "\
    hundred hundert honderd hundra hundre cent ciento száz sata setk ratus trăm \
    thous hazar hazaar hajar tausend duizend tusen tusin tuhat tisíc tisoč tisuć hiljad tysiąc tysięc ezer mii ribu \
    nghìn ngàn migliai millier million milion millón milhão milhões miljo miljar milijo milijun milijar milyo milyar \
    milliar miliar millió juta triệu billi bilion bilh billón bilj trilli trili trilh lakh crore \
    dozen dutzend dozijn douzaine docena dúzia dozzin dussin tuzin düzine lusin dizaine decena dezena buçuk \
    half halv halb demi medio meio meia mezz third quart viertel drittel tenth fifth penn kope \
    тыщ косар тысяч тисяч хиљад хиляд миллион миллиард мільйон мільярд милион милиј сот дюжин десят полов коп лям \
    χιλι εκατ δισ ألف الف آلاف الاف مليون ملايين مليار مئة مائة نص هزار میلیون میلیارد \
    אלף אלפי מיליון מיליארד מאות וחצי हज़ार हजार लाख करोड अरब दर्जन হাজার লাখ কোটি";

/// The same, anywhere in a word of a script that has no spaces.
const CHANGING_PARTS: &str = "\
    百 千 万 萬 亿 億 兆 半 打 多 余 以 不 割 成 折 毛 角 未 ダース ない 십 백 천 만 억 조 반 이상 이하 \
    สิบ ร้อย พัน หมื่น แสน ล้าน ครึ่ง โหล";

static CHANGING: LazyLock<[String; 3]> =
    LazyLock::new(|| [CHANGING_WORDS, CHANGING_STEMS, CHANGING_PARTS].map(folded));

static CURRENCIES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let locales: Vec<Locale> = LANGUAGES.iter().map(|(one, _)| Locale::new(Some(one))).collect();
    let known = locales.iter().flat_map(Locale::currencies);
    known.chain(["CHF", "Fr", "Rs", "AUD", "CAD"]).map(currency).collect()
});

fn currency(name: &str) -> String {
    folded(name).trim_end_matches('.').to_owned()
}

/// Returns `true` for a currency symbol, which may follow a country's letters, as in `R$` and `US$`.
fn is_currency_symbol(text: &str) -> bool {
    let mut characters = text.chars();
    characters
        .next_back()
        .is_some_and(|c| c != '¢' && category(c) == GeneralCategory::CurrencySymbol)
        && ["", "a", "au", "c", "ca", "hk", "mx", "nt", "nz", "r", "s", "us"]
            .contains(&characters.as_str())
}

/// Returns `true` if this folded text may precede a number.
pub(super) fn may_precede(text: &str, locale: &Locale) -> bool {
    let name = text.trim_end_matches('.');
    text.is_empty()
        || is_currency_symbol(text)
        || CURRENCIES.iter().any(|one| one == name)
        || locale.currencies().any(|one| currency(one) == name)
}

/// Returns `true` if this folded text may follow a number.
pub(super) fn may_follow(text: &str) -> bool {
    let [words, stems, parts] = &*CHANGING;
    let is_unit = |word: &str| {
        word.chars().all(is_letter)
            && !word.is_empty()
            && !words.split(' ').any(|one| one == word)
            && !stems.split(' ').any(|stem| word.starts_with(stem))
            && !parts.split(' ').any(|part| word.contains(part))
            && !word.chars().any(|c| han_digit(c).is_some())
            // In such a script, a longer text is a sentence. A Hangul syllable has up to three letters.
            && word.chars().filter(|c| is_unspaced(*c)).count() <= 6
    };
    // A slash joins the two units of a rate, such as km/h.
    let is_unit = |text: &str| text.splitn(2, '/').all(is_unit);
    ["", "%", "٪", "°c", "°f"].contains(&text) || is_currency_symbol(text) || is_unit(text)
}
