//! Names of mailboxes as IMAP has them: in ASCII, with everything else in a UTF-7 of its own.

use base64::Engine;
use base64::alphabet::IMAP_MUTF7;
use base64::engine::general_purpose::{GeneralPurpose, NO_PAD};

const BASE64: GeneralPurpose = GeneralPurpose::new(&IMAP_MUTF7, NO_PAD);

/// The name as it is sent: `Entwürfe` becomes `Entw&APw-rfe`. One that is written in that form already stays.
pub(crate) fn encoded(name: &str) -> String {
    if name.is_ascii() && is_encoded(name) {
        return name.to_owned();
    }
    let (mut encoded, mut rest) = (String::new(), name);
    while let Some(first) = rest.chars().next() {
        let plain = |c: char| matches!(c, ' '..='~');
        let end = rest.find(|c| plain(c) != plain(first)).unwrap_or(rest.len());
        let (run, next) = rest.split_at(end);
        rest = next;
        if plain(first) {
            encoded.push_str(&run.replace('&', "&-"));
            continue;
        }
        let units: Vec<u8> = run.encode_utf16().flat_map(u16::to_be_bytes).collect();
        encoded.push('&');
        BASE64.encode_string(units, &mut encoded);
        encoded.push('-');
    }
    encoded
}

/// Whether each `&` begins a part that is encoded.
fn is_encoded(name: &str) -> bool {
    name.split('&').skip(1).all(|part| {
        part.split_once('-').is_some_and(|(units, _)| {
            BASE64.decode(units).is_ok_and(|units| units.len().is_multiple_of(2))
        })
    })
}

#[cfg(test)]
mod tests {
    use super::encoded;

    #[test]
    fn p1_me9_a_mailbox_is_called_by_its_own_name() {
        for (name, sent) in [
            ("INBOX", "INBOX"),
            ("Entwürfe", "Entw&APw-rfe"),
            ("Entw&APw-rfe", "Entw&APw-rfe"),
            ("Q&A", "Q&-A"),
            ("Q&-A", "Q&-A"),
            ("~peter/mail/台北/日本語", "~peter/mail/&U,BTFw-/&ZeVnLIqe-"),
            ("🦀 & ü", "&2D7dgA- &- &APw-"),
        ] {
            assert_eq!(encoded(name), sent, "{name}");
        }
    }
}
