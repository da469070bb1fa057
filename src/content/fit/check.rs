//! Rejects content that no conversion can make acceptable (guarantee O2).

use crate::content::{
    Content, ContentError, ID_BYTES_MAX, Kind, Location, Media, Platform, Unit, file_type, url,
};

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
        check_media(media, platform)?;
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

fn check_media(media: &Media, platform: &Platform) -> Result<(), ContentError> {
    let name = || platform.name.clone();
    let invalid = |what, value: &str, fix| {
        Err(ContentError::Invalid { platform: name(), what, value: value.to_owned(), fix })
    };
    if let Some(url) = &media.url {
        check_url(url, platform)?;
    }
    if let Some(id) = media.id.as_ref().filter(|id| id.trim().is_empty()) {
        return invalid("file id", id, "pass the id that the platform assigned to the file");
    }
    if !file_type::is_valid(media.mime()) {
        return invalid("MIME type", media.mime(), "use the form type/subtype, such as audio/ogg");
    }
    if media.file.as_ref().is_some_and(|file| file.bytes == 0) {
        return Err(ContentError::EmptyFile { platform: name(), kind: Kind::of(media.kind) });
    }
    Ok(())
}

fn check_url(url: &str, platform: &Platform) -> Result<(), ContentError> {
    let invalid =
        |why| ContentError::Url { platform: platform.name.clone(), url: url.to_owned(), why };
    url::host(url).map(drop).map_err(invalid)
}
