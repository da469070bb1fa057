//! Slack's names for common emoji. A reaction must be sent by name.

const NAMES: &[(char, &str)] = &[
    ('👍', "+1"),
    ('👎', "-1"),
    ('❤', "heart"),
    ('🔥', "fire"),
    ('🎉', "tada"),
    ('👀', "eyes"),
    ('✅', "white_check_mark"),
    ('✔', "heavy_check_mark"),
    ('☑', "ballot_box_with_check"),
    ('❌', "x"),
    ('⚠', "warning"),
    ('❓', "question"),
    ('❗', "exclamation"),
    ('⏳', "hourglass_flowing_sand"),
    ('⌛', "hourglass"),
    ('🙏', "pray"),
    ('👏', "clap"),
    ('🙌', "raised_hands"),
    ('👋', "wave"),
    ('👌', "ok_hand"),
    ('💪', "muscle"),
    ('🤝', "handshake"),
    ('✍', "writing_hand"),
    ('💯', "100"),
    ('⭐', "star"),
    ('✨', "sparkles"),
    ('⚡', "zap"),
    ('🚀', "rocket"),
    ('💡', "bulb"),
    ('📝', "memo"),
    ('📌', "pushpin"),
    ('🔍', "mag"),
    ('🔒', "lock"),
    ('🔔', "bell"),
    ('🚨', "rotating_light"),
    ('🚫', "no_entry_sign"),
    ('🛑', "octagonal_sign"),
    ('🐛', "bug"),
    ('🤖', "robot_face"),
    ('🧠', "brain"),
    ('🏆', "trophy"),
    ('🎯', "dart"),
    ('💬', "speech_balloon"),
    ('💔', "broken_heart"),
    ('➕', "heavy_plus_sign"),
    ('➖', "heavy_minus_sign"),
    ('🔄', "arrows_counterclockwise"),
    ('🔴', "red_circle"),
    ('🟡', "large_yellow_circle"),
    ('🟢', "large_green_circle"),
    ('😀', "grinning"),
    ('😃', "smiley"),
    ('😄', "smile"),
    ('😁', "grin"),
    ('😅', "sweat_smile"),
    ('😂', "joy"),
    ('🤣', "rolling_on_the_floor_laughing"),
    ('🙂', "slightly_smiling_face"),
    ('😊', "blush"),
    ('😉', "wink"),
    ('😍', "heart_eyes"),
    ('🥰', "smiling_face_with_3_hearts"),
    ('😎', "sunglasses"),
    ('🤩', "star-struck"),
    ('🥳', "partying_face"),
    ('🤗', "hugging_face"),
    ('🤔', "thinking_face"),
    ('😐', "neutral_face"),
    ('😕', "confused"),
    ('😮', "open_mouth"),
    ('😱', "scream"),
    ('🤯', "exploding_head"),
    ('😢', "cry"),
    ('😭', "sob"),
    ('😡', "rage"),
    ('😴', "sleeping"),
    ('🤷', "shrug"),
    ('🫡', "saluting_face"),
    ('🙈', "see_no_evil"),
    ('👻', "ghost"),
    ('☕', "coffee"),
];

/// Returns `true` if `text` has the form of an emoji's name.
pub(super) fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_alphanumeric() || "_+-'".contains(c))
}

/// Returns the name for an emoji, or for a name with or without colons.
pub(super) fn name(emoji: &str) -> Option<String> {
    let given = emoji.trim().trim_matches(':');
    if given.split("::").all(is_name) {
        return Some(given.to_owned());
    }
    let mut characters = given.chars().filter(|c| *c != '\u{fe0f}');
    let first = characters.next()?;
    let (_, name) = NAMES.iter().find(|(known, _)| *known == first)?;
    match (characters.next(), characters.next()) {
        (None, _) => Some((*name).to_owned()),
        (Some(tone @ '\u{1f3fb}'..='\u{1f3ff}'), None) => {
            Some(format!("{name}::skin-tone-{}", u32::from(tone) - 0x1f3fb + 2))
        }
        _ => None,
    }
}
