//! Converts emoji to the fixed set that Telegram accepts as reactions.

/// Returns the form of `emoji` that Telegram accepts, or its closest equivalent. Telegram's set has
/// no variation selectors, skin tones, check marks or crosses.
pub(super) fn accepted(emoji: &str) -> String {
    let is_modifier = |c: &char| matches!(c, '\u{fe0e}' | '\u{fe0f}' | '\u{1f3fb}'..='\u{1f3ff}');
    let plain: String = emoji.chars().filter(|c| !is_modifier(c)).collect();
    match plain.as_str() {
        "✅" | "✔" | "☑" => "👍".to_owned(),
        "❌" | "✖" | "❎" => "👎".to_owned(),
        "😂" => "🤣".to_owned(),
        "♥" => "❤".to_owned(),
        _ => plain,
    }
}
