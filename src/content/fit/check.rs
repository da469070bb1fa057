//! Rejects content that no conversion can make acceptable (guarantee O2).

use crate::content::{Content, ContentError, ID_BYTES_MAX, Kind, Location, Media, Platform, Unit};

/// What is wrong with a content wherever it is said.
pub(super) fn check(content: &Content, platform: &Platform) -> Result<(), ContentError> {
    let name = || platform.name.clone();
    let choices = content.choices();
    let mut ids: Vec<&str> = choices.iter().map(|choice| choice.0).collect();
    let kind = if content.buttons.is_empty() { Kind::List } else { Kind::Buttons };
    if choices.iter().any(|(_, title)| title.trim().is_empty()) {
        return Err(ContentError::Untitled { kind });
    }
    if let Some(id) = ids.iter().find(|id| id.len() > ID_BYTES_MAX) {
        let (what, given) = ("a choice's id", id.len());
        let (max, unit) = (ID_BYTES_MAX, Unit::Bytes);
        return Err(ContentError::TooLong { platform: name(), what, given, max, unit });
    }
    ids.sort_unstable();
    if let Some(twice) = ids.windows(2).find(|pair| pair[0] == pair[1]) {
        return Err(ContentError::SameId { id: twice[0].to_owned() });
    }
    if choices.len() > platform.choices && !content.numbers_many {
        let (given, max) = (choices.len(), platform.choices);
        return Err(ContentError::TooMany { platform: name(), kind, given, max });
    }
    let links = content.buttons.iter().filter_map(|button| Some((button, button.url.as_ref()?)));
    for (button, url) in links {
        if button.title.trim().is_empty() {
            return Err(ContentError::Untitled { kind: Kind::Links });
        }
        check_url(url, platform)?;
    }
    if let Some(media) = &content.media {
        media.url.as_ref().map_or(Ok(()), |url| check_url(url, platform))?;
        check_file(media, platform)?;
    }
    match &content.location {
        Some(Location { latitude, longitude, .. })
            if !((-90.0..=90.0).contains(latitude) && (-180.0..=180.0).contains(longitude)) =>
        {
            let (latitude, longitude) = (latitude.to_string(), longitude.to_string());
            Err(ContentError::Nowhere { latitude, longitude })
        }
        _ => Ok(()),
    }
}

/// A file of the author's own: whether the platform takes it, and so much of it.
fn check_file(media: &Media, platform: &Platform) -> Result<(), ContentError> {
    let (name, kind) = (|| platform.name.clone(), Kind::of(media.kind));
    let Some(file) = &media.file else { return Ok(()) };
    match platform.file_max(kind) {
        _ if file.bytes == 0 => Err(ContentError::EmptyFile { platform: name(), kind }),
        Some(max) if file.bytes > max => {
            let bytes = file.bytes;
            Err(ContentError::LargeFile { platform: name(), kind, bytes, max })
        }
        _ => Ok(()),
    }
}

fn check_url(url: &str, platform: &Platform) -> Result<(), ContentError> {
    let scheme = url.split_once("://").map(|(scheme, rest)| (scheme.to_ascii_lowercase(), rest));
    let why = match &scheme {
        None => "the scheme is missing",
        Some((scheme, _)) if scheme != "https" && scheme != "http" => {
            "the scheme is not http or https"
        }
        Some((_, rest)) if rest.split(['/', '?', '#']).next().unwrap_or("").is_empty() => {
            "the host is missing"
        }
        _ if url.contains(|c: char| c.is_whitespace() || c.is_control()) => {
            "it contains whitespace or control characters"
        }
        _ => return Ok(()),
    };
    Err(ContentError::Url { platform: platform.name.clone(), url: url.to_owned(), why })
}
