//! Linking the bot to an account: what a person is shown.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use qrcode::QrCode;
use qrcode::render::unicode::Dense1x2;

/// A step in linking the bot to an account, as reported to
/// [`WhatsAppWeb::on_pairing`](super::WhatsAppWeb::on_pairing).
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Pairing {
    /// A QR code to scan on the phone under *Linked devices → Link a device*. A new code follows
    /// when it expires.
    Qr {
        /// The content of the QR code. Display it but never log it: anyone who knows it can
        /// impersonate the phone.
        code: String,
        /// How long the code is valid.
        valid: Duration,
    },
    /// A code to type on the phone under *Link with phone number instead*.
    Code {
        /// The linking code.
        code: String,
        /// How long the code is valid.
        valid: Duration,
    },
    /// Linking succeeded.
    Linked {
        /// The address of the linked account.
        account: String,
    },
    /// Linking failed. The provider retries or issues a new code.
    Failed {
        /// The cause of the failure.
        why: String,
    },
}

impl fmt::Debug for Pairing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Qr { valid, .. } => {
                f.debug_struct("Qr").field("valid", valid).finish_non_exhaustive()
            }
            Self::Code { valid, .. } => {
                f.debug_struct("Code").field("valid", valid).finish_non_exhaustive()
            }
            Self::Linked { account } => f.debug_struct("Linked").field("account", account).finish(),
            Self::Failed { why } => f.debug_struct("Failed").field("why", why).finish(),
        }
    }
}

/// Who is told.
pub(crate) type OnPairing = Arc<dyn Fn(&Pairing) + Send + Sync>;

/// Renders `code` as a QR code of half-block characters, for terminals with any color scheme.
pub fn qr(code: &str) -> Option<String> {
    let code = QrCode::new(code).ok()?;
    let (dark, light) = (Dense1x2::Light, Dense1x2::Dark);
    Some(code.render::<Dense1x2>().dark_color(dark).light_color(light).build())
}

/// Shows it on the terminal.
pub(crate) fn on_terminal(step: &Pairing) {
    let text = match step {
        Pairing::Qr { code, valid } => {
            let drawn = qr(code).unwrap_or_else(|| code.clone());
            let valid = valid.as_secs();
            format!("Scan this code in WhatsApp > Linked devices within {valid} s:\n\n{drawn}")
        }
        Pairing::Code { code, valid } => {
            let valid = valid.as_secs();
            format!(
                "Enter this code in WhatsApp > Linked devices > Link with phone number: {code} \
                 (valid for {valid} s)"
            )
        }
        Pairing::Linked { account } => format!("Linked to {account}."),
        Pairing::Failed { why } => format!("Linking failed: {why}"),
    };
    crate::json_log::print(tracing::Level::INFO, &text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn d4_a_code_is_drawn_and_not_told() {
        let drawn = qr("2@ref,noise,identity,secret,1").unwrap();
        assert!(drawn.lines().count() > 10 && drawn.contains('█'), "{drawn}");
        let code = Pairing::Qr { code: "secret".to_owned(), valid: Duration::from_secs(20) };
        assert!(!format!("{code:?}").contains("secret"));
    }
}
