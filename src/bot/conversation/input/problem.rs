//! Why an answer is not a number, date or time, and the text that explains it to the user.

/// A reason to ask again. The strings are examples that would be accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    NotNumber,
    NotWhole(String),
    OutOfRange,
    NotDate(String),
    NoSuchDate(String),
    NeedsFullDate(String),
    NotTime(String),
    Ambiguous(String, String),
}

/// One text for each [`Problem`], in the same order. English is the fallback.
#[rustfmt::skip]
const TEXTS: &[(&str, [&str; 8])] = &[
    ("en", [
        "Please enter a single number in digits, such as 12.",
        "Please enter a whole number without separators, such as {}.",
        "That number is too large or too small. Please enter another one, such as 12.",
        "Please enter a single date, such as {}.",
        "That date does not exist. Please enter a date such as {}.",
        "Please enter the date with its full year, such as {}.",
        "Please enter a single time, such as {}.",
        "That could mean {} or {}. Please enter the one that you mean.",
    ]),
    ("de", [
        "Bitte eine Zahl in Ziffern eingeben, zum Beispiel 12.",
        "Bitte eine ganze Zahl ohne Trennzeichen eingeben, zum Beispiel {}.",
        "Diese Zahl ist zu groß oder zu klein. Bitte eine andere eingeben, zum Beispiel 12.",
        "Bitte ein Datum eingeben, zum Beispiel {}.",
        "Dieses Datum gibt es nicht. Bitte ein Datum wie {} eingeben.",
        "Bitte das Datum mit vierstelliger Jahreszahl eingeben, zum Beispiel {}.",
        "Bitte eine Uhrzeit eingeben, zum Beispiel {}.",
        "Das kann {} oder {} bedeuten. Bitte eines von beiden eingeben.",
    ]),
    ("es", [
        "Escribe un solo número en cifras, por ejemplo 12.",
        "Escribe un número entero sin separadores, por ejemplo {}.",
        "Ese número es demasiado grande o pequeño. Escribe otro, por ejemplo 12.",
        "Escribe una fecha, por ejemplo {}.",
        "Esa fecha no existe. Escribe una fecha como {}.",
        "Escribe la fecha con el año completo, por ejemplo {}.",
        "Escribe una hora, por ejemplo {}.",
        "Eso puede significar {} o {}. Escribe la opción correcta.",
    ]),
    ("fr", [
        "Veuillez saisir un seul nombre en chiffres, par exemple 12.",
        "Veuillez saisir un nombre entier sans séparateur, par exemple {}.",
        "Ce nombre est trop grand ou trop petit. Veuillez en saisir un autre, par exemple 12.",
        "Veuillez saisir une date, par exemple {}.",
        "Cette date n’existe pas. Veuillez saisir une date comme {}.",
        "Veuillez saisir la date avec l’année complète, par exemple {}.",
        "Veuillez saisir une heure, par exemple {}.",
        "Cela peut signifier {} ou {}. Veuillez saisir l’un des deux.",
    ]),
    ("it", [
        "Scrivi un solo numero in cifre, ad esempio 12.",
        "Scrivi un numero intero senza separatori, ad esempio {}.",
        "Questo numero è troppo grande o troppo piccolo. Scrivine un altro, ad esempio 12.",
        "Scrivi una data, ad esempio {}.",
        "Questa data non esiste. Scrivi una data come {}.",
        "Scrivi la data con l’anno completo, ad esempio {}.",
        "Scrivi un orario, ad esempio {}.",
        "Può significare {} oppure {}. Scrivi quello che intendi.",
    ]),
    ("ja", [
        "数字を1つ入力してください。例: 12",
        "区切り記号のない整数を入力してください。例: {}",
        "その数は大きすぎるか小さすぎます。別の数を入力してください。例: 12",
        "日付を1つ入力してください。例: {}",
        "その日付は存在しません。もう一度入力してください。例: {}",
        "西暦4桁の年を含めて入力してください。例: {}",
        "時刻を1つ入力してください。例: {}",
        "{} と {} のどちらですか。どちらかを入力してください。",
    ]),
    ("nl", [
        "Typ één getal in cijfers, bijvoorbeeld 12.",
        "Typ een heel getal zonder scheidingstekens, bijvoorbeeld {}.",
        "Dat getal is te groot of te klein. Typ een ander getal, bijvoorbeeld 12.",
        "Typ één datum, bijvoorbeeld {}.",
        "Die datum bestaat niet. Typ een datum zoals {}.",
        "Typ de datum met het volledige jaartal, bijvoorbeeld {}.",
        "Typ één tijd, bijvoorbeeld {}.",
        "Dat kan {} of {} betekenen. Typ een van beide.",
    ]),
    ("pt", [
        "Digite um único número em algarismos, por exemplo 12.",
        "Digite um número inteiro sem separadores, por exemplo {}.",
        "Esse número é grande ou pequeno demais. Digite outro, por exemplo 12.",
        "Digite uma data, por exemplo {}.",
        "Essa data não existe. Digite uma data como {}.",
        "Digite a data com o ano completo, por exemplo {}.",
        "Digite um horário, por exemplo {}.",
        "Isso pode significar {} ou {}. Digite a opção correta.",
    ]),
    ("ru", [
        "Введите одно число цифрами, например 12.",
        "Введите целое число без разделителей, например {}.",
        "Это число слишком большое или слишком маленькое. Введите другое, например 12.",
        "Введите одну дату, например {}.",
        "Такой даты не существует. Введите дату, например {}.",
        "Введите дату, указав год полностью, например {}.",
        "Введите время, например {}.",
        "Это может означать {} или {}. Введите нужный вариант.",
    ]),
    ("zh", [
        "请用阿拉伯数字输入一个数，例如 12。",
        "请输入不带分隔符的整数，例如 {}。",
        "这个数太大或太小。请重新输入，例如 12。",
        "请输入一个日期，例如 {}。",
        "这个日期不存在。请重新输入，例如 {}。",
        "请输入包含完整年份的日期，例如 {}。",
        "请输入一个时间，例如 {}。",
        "这可能是 {} 或 {}。请输入其中一个。",
    ]),
];

impl Problem {
    /// Returns the message that asks again.
    pub(super) fn text(&self, language: &str) -> String {
        let (_, texts) = TEXTS.iter().find(|(one, _)| *one == language).unwrap_or(&TEXTS[0]);
        let (at, examples): (usize, &[&String]) = match self {
            Self::NotNumber => (0, &[]),
            Self::NotWhole(example) => (1, &[example]),
            Self::OutOfRange => (2, &[]),
            Self::NotDate(example) => (3, &[example]),
            Self::NoSuchDate(example) => (4, &[example]),
            Self::NeedsFullDate(example) => (5, &[example]),
            Self::NotTime(example) => (6, &[example]),
            Self::Ambiguous(one, other) => (7, &[one, other]),
        };
        examples.iter().fold(texts[at].to_owned(), |text, example| text.replacen("{}", example, 1))
    }
}
