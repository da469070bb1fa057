//! Determines a file's MIME type from its contents, its name or its URL.
//!
//! The contents take precedence, because names are often wrong. A name decides only between
//! formats that share a container, and for files whose contents are unavailable or unrecognized.

use super::media::MediaKind;

pub(super) const UNKNOWN: &str = "application/octet-stream";
const DOC: &str = "application/msword";
const ZIP: &str = "application/zip";

/// File name extensions by MIME type. The first extension of a type is its default.
const EXTENSIONS: &[(&str, &[&str])] = &[
    ("image/jpeg", &["jpg", "jpeg"]),
    ("image/png", &["png"]),
    ("image/gif", &["gif"]),
    ("image/webp", &["webp"]),
    ("image/avif", &["avif"]),
    ("image/bmp", &["bmp"]),
    ("image/heif", &["heic", "heif"]),
    ("image/svg+xml", &["svg"]),
    ("image/tiff", &["tiff", "tif"]),
    ("audio/aac", &["aac"]),
    ("audio/amr", &["amr"]),
    ("audio/flac", &["flac"]),
    ("audio/mp4", &["m4a"]),
    ("audio/mpeg", &["mp3"]),
    ("audio/ogg", &["ogg", "oga", "opus"]),
    ("audio/wav", &["wav"]),
    ("audio/x-aiff", &["aiff"]),
    ("audio/x-ms-wma", &["wma"]),
    ("video/3gpp", &["3gp"]),
    ("video/mp4", &["mp4", "m4v"]),
    ("video/mpeg", &["mpg", "mpeg"]),
    ("video/ogg", &["ogv"]),
    ("video/quicktime", &["mov"]),
    ("video/webm", &["webm"]),
    ("video/x-flv", &["flv"]),
    ("video/x-matroska", &["mkv"]),
    ("video/x-ms-wmv", &["wmv"]),
    ("video/x-msvideo", &["avi"]),
    ("text/calendar", &["ics"]),
    ("text/csv", &["csv"]),
    ("text/html", &["html", "htm"]),
    ("text/markdown", &["md"]),
    ("text/plain", &["txt", "log"]),
    ("text/vcard", &["vcf"]),
    ("text/xml", &["xml"]),
    ("application/epub+zip", &["epub"]),
    ("application/gzip", &["gz", "tgz"]),
    ("application/json", &["json"]),
    (DOC, &["doc"]),
    ("application/pdf", &["pdf"]),
    ("application/rtf", &["rtf"]),
    ("application/vnd.android.package-archive", &["apk"]),
    ("application/vnd.apple.pkpass", &["pkpass"]),
    ("application/vnd.ms-excel", &["xls"]),
    ("application/vnd.ms-powerpoint", &["ppt"]),
    ("application/vnd.oasis.opendocument.presentation", &["odp"]),
    ("application/vnd.oasis.opendocument.spreadsheet", &["ods"]),
    ("application/vnd.oasis.opendocument.text", &["odt"]),
    ("application/vnd.openxmlformats-officedocument.presentationml.presentation", &["pptx"]),
    ("application/vnd.openxmlformats-officedocument.spreadsheetml.sheet", &["xlsx"]),
    ("application/vnd.openxmlformats-officedocument.wordprocessingml.document", &["docx"]),
    ("application/vnd.rar", &["rar"]),
    ("application/x-7z-compressed", &["7z"]),
    ("application/x-tar", &["tar"]),
    ("application/x-tgsticker", &["tgs"]),
    (ZIP, &["zip"]),
    (UNKNOWN, &["bin"]),
];

/// Returns the standard, lowercase name of a MIME type, without parameters.
pub(super) fn essence(mime: &str) -> String {
    let mime = mime.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    let standard = match mime.as_str() {
        "audio/opus" => "audio/ogg",
        "audio/m4a" | "audio/x-m4a" => "audio/mp4",
        "audio/mp3" => "audio/mpeg",
        "audio/x-flac" => "audio/flac",
        "audio/x-wav" => "audio/wav",
        "image/jpg" => "image/jpeg",
        "video/3gp" => "video/3gpp",
        "video/x-m4v" => "video/mp4",
        _ => return mime,
    };
    standard.to_owned()
}

/// Returns `true` if `mime` has the form `type/subtype`, with optional `; name=value` parameters.
pub(super) fn is_valid(mime: &str) -> bool {
    let is_token = |token: &str| {
        let allowed = |c: char| c.is_ascii_alphanumeric() || "!#$&^_.+-".contains(c);
        (1..=127).contains(&token.len()) && token.chars().all(allowed)
    };
    let is_pair = |pair: &str, separator: char| {
        pair.split_once(separator).is_some_and(|(left, right)| is_token(left) && is_token(right))
    };
    let mut fields = mime.split(';');
    fields.next().is_some_and(|first| is_pair(first, '/'))
        && fields.all(|parameter| is_pair(parameter.trim_start_matches(' '), '='))
}

/// Returns the MIME type that a file name's extension stands for.
pub(super) fn by_name(name: &str) -> Option<&'static str> {
    let extension = name.rsplit_once('.')?.1.to_ascii_lowercase();
    let known = EXTENSIONS.iter().find(|known| known.1.contains(&extension.as_str()));
    known.map(|known| known.0)
}

/// Returns the usual file name extension of a MIME type.
pub(super) fn extension(mime: &str) -> String {
    let mime = essence(mime);
    let known = EXTENSIONS.iter().find(|known| known.0 == mime).and_then(|known| known.1.first());
    known.copied().or_else(|| mime.rsplit(['/', '+', '-', '.']).next()).unwrap_or("bin").to_owned()
}

/// Returns a file's MIME type, judging only by its contents.
pub(crate) fn mime_of(bytes: &[u8]) -> String {
    let is_text = || std::str::from_utf8(bytes).is_ok();
    // Two letters identify these formats, and a text can start with the same letters: "BMW;3".
    let is_ambiguous = bytes.starts_with(b"BM") || bytes.starts_with(b"MZ");
    match infer::get(bytes).filter(|_| !is_ambiguous || bytes.contains(&0)) {
        Some(kind) => essence(kind.mime_type()),
        None if bytes.get(4..11).is_some_and(|brand| brand == b"ftyp3gp") => "video/3gpp".into(),
        None if is_text() => "text/plain; charset=utf-8".to_owned(),
        None => UNKNOWN.to_owned(),
    }
}

/// Returns the MIME type of a file that is sent as `kind`.
pub(super) fn detect(kind: MediaKind, name: Option<&str>, bytes: &[u8]) -> String {
    let detected = mime_of(bytes);
    let Some(named) = name.and_then(by_name) else { return for_kind(kind, detected) };
    let name_decides = match detected.as_str() {
        // Every image format has a signature, so a file without one is not an image.
        UNKNOWN => !named.starts_with("image/"),
        // Excel and PowerPoint use the same container as Word.
        DOC => named.starts_with("application/vnd.ms-"),
        ZIP => named.starts_with("application/vnd.openxmlformats"),
        text if text.starts_with("text/") => named == "image/svg+xml",
        _ => false,
    };
    for_kind(kind, if name_decides { named.to_owned() } else { detected })
}

/// Resolves an MP4 container, which holds either audio or video, by how the file is sent.
pub(super) fn for_kind(kind: MediaKind, mime: String) -> String {
    let is_audio = matches!(kind, MediaKind::Audio | MediaKind::Voice);
    if is_audio && mime == "video/mp4" { "audio/mp4".to_owned() } else { mime }
}
