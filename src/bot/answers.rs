//! Options for input that is not a new answer: taps on inactive buttons, the later items of an album, and group chatter.

/// The options as set on the builder.
#[derive(Debug, Default)]
pub(crate) struct AnswerOptions {
    /// Replaces the built-in notice about an inactive button.
    pub(crate) inactive_button_message: Option<String>,
    /// Replaces the built-in notice that a conversation is held.
    pub(crate) held_message: Option<String>,
    /// Whether routes receive every item of an album.
    pub(crate) routes_album_items: bool,
    /// Whether group messages that do not address the bot are ignored.
    pub(crate) requires_mention: bool,
}

/// The language, the notice in a private chat, and the notice in a group chat. English comes first.
const NOTICES: [(&str, &str, &str); 11] = [
    ("en", "This button is no longer active.", "This button has expired or is for someone else."),
    (
        "de",
        "Diese Schaltfläche ist nicht mehr aktiv.",
        "Diese Schaltfläche ist abgelaufen oder für jemand anderen.",
    ),
    ("es", "Este botón ya no está activo.", "Este botón ha caducado o es para otra persona."),
    ("fr", "Ce bouton n'est plus actif.", "Ce bouton a expiré ou est destiné à quelqu'un d'autre."),
    (
        "it",
        "Questo pulsante non è più attivo.",
        "Questo pulsante è scaduto o è per un'altra persona.",
    ),
    ("nl", "Deze knop is niet meer actief.", "Deze knop is verlopen of is voor iemand anders."),
    ("pl", "Ten przycisk nie jest już aktywny.", "Ten przycisk wygasł lub jest dla kogoś innego."),
    ("pt", "Este botão já não está ativo.", "Este botão expirou ou é para outra pessoa."),
    ("ru", "Эта кнопка больше не активна.", "Эта кнопка устарела или предназначена не вам."),
    ("tr", "Bu düğme artık etkin değil.", "Bu düğmenin süresi dolmuş veya başkası için."),
    ("uk", "Ця кнопка більше не активна.", "Ця кнопка застаріла або призначена не вам."),
];

/// The runtime's notices about a conversation, in one language.
pub(crate) struct ConversationNotices {
    pub(crate) held: &'static str,
    pub(crate) canceled: &'static str,
    pub(crate) busy: &'static str,
}

impl ConversationNotices {
    pub(crate) fn of(lang: Option<&str>) -> Self {
        let language = lang.and_then(|tag| tag.split(['-', '_']).next()).unwrap_or_default();
        let (held, canceled, busy) = match &*language.to_ascii_lowercase() {
            "de" => (
                "Dieses Gespräch ist wegen einer Störung pausiert. /cancel beendet es.",
                "Abgebrochen.",
                "Die vorherige Anfrage ist noch offen.",
            ),
            "es" => (
                "Esta conversación está en pausa por un problema nuestro. Usa /cancel para salir.",
                "Cancelado.",
                "Tu solicitud anterior sigue abierta.",
            ),
            "fr" => (
                "Cette conversation est en pause suite à un incident. /cancel y met fin.",
                "Annulé.",
                "Votre demande précédente est toujours en cours.",
            ),
            "it" => (
                "Questa conversazione è in pausa per un nostro problema. Usa /cancel per uscire.",
                "Annullato.",
                "La richiesta precedente è ancora aperta.",
            ),
            "nl" => (
                "Dit gesprek is gepauzeerd door een storing. Stuur /cancel om te stoppen.",
                "Geannuleerd.",
                "Je vorige verzoek staat nog open.",
            ),
            "pl" => (
                "Rozmowa jest wstrzymana z powodu usterki. Wyślij /cancel, aby ją zakończyć.",
                "Anulowano.",
                "Poprzednia sprawa jest nadal w toku.",
            ),
            "pt" => (
                "Esta conversa está em pausa por um problema nosso. Envie /cancel para sair.",
                "Cancelado.",
                "O pedido anterior ainda está aberto.",
            ),
            "ru" => (
                "Диалог приостановлен из-за сбоя. Отправьте /cancel, чтобы завершить его.",
                "Отменено.",
                "Предыдущий запрос ещё не завершён.",
            ),
            "tr" => (
                "Bu görüşme bir sorun nedeniyle duraklatıldı. Bitirmek için /cancel gönderin.",
                "İptal edildi.",
                "Önceki isteğiniz hâlâ açık.",
            ),
            "uk" => (
                "Розмову призупинено через збій. Надішліть /cancel, щоб завершити її.",
                "Скасовано.",
                "Попередній запит ще не завершено.",
            ),
            _ => (
                "This conversation is paused until we fix a problem. Send /cancel to end it.",
                "Canceled.",
                "Your previous request is still open.",
            ),
        };
        Self { held, canceled, busy }
    }

    /// Returns the notice for an ended conversation that may already have had an effect.
    pub(crate) fn ended(lang: Option<&str>) -> &'static str {
        let language = lang.and_then(|tag| tag.split(['-', '_']).next()).unwrap_or_default();
        match &*language.to_ascii_lowercase() {
            "de" => "Wir mussten das Gespräch beenden. Frag uns, bevor du es erneut versuchst.",
            "es" => "Tuvimos que cerrar la conversación. Consúltanos antes de reintentarlo.",
            "fr" => "Nous avons dû clore la conversation. Contactez-nous avant de réessayer.",
            "it" => "Abbiamo dovuto chiudere la conversazione. Contattaci prima di riprovare.",
            "nl" => "We moesten dit gesprek stoppen. Neem contact op voor je het weer probeert.",
            "pl" => "Musieliśmy zakończyć rozmowę. Skontaktuj się z nami przed kolejną próbą.",
            "pt" => "Tivemos de encerrar a conversa. Fale conosco antes de tentar de novo.",
            "ru" => "Нам пришлось завершить диалог. Свяжитесь с нами, прежде чем повторять.",
            "tr" => "Görüşmeyi bitirmek zorunda kaldık. Tekrar denemeden önce bize ulaşın.",
            "uk" => "Нам довелося завершити розмову. Зверніться до нас, перш ніж повторювати.",
            _ => "We had to end this conversation. Please contact us before you try again.",
        }
    }
}

impl AnswerOptions {
    /// Returns the notice for a tap on an inactive button, or `None` if the author turned it off.
    pub(crate) fn inactive_notice(&self, lang: Option<&str>, in_group: bool) -> Option<&str> {
        if let Some(custom) = &self.inactive_button_message {
            return Some(custom.as_str()).filter(|text| !text.trim().is_empty());
        }
        let language = lang.and_then(|tag| tag.split(['-', '_']).next()).unwrap_or_default();
        let found = NOTICES.iter().find(|notice| notice.0.eq_ignore_ascii_case(language));
        let (_, private, group) = *found.unwrap_or(&NOTICES[0]);
        Some(if in_group { group } else { private })
    }
}
