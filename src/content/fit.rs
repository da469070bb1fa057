//! What a platform takes of a content, at the call that says it (guarantees O2, O3).

mod attachment;
mod check;
mod choices;
mod formatting;
mod markdown;

use self::check::check;
use super::bound::Bound;
use super::error::ContentError;
use super::kind::Kind;
use super::platform::{Platform, Support};
use super::run::Run;
use super::said::{Change, Contact, Content, Location};
use super::split::{split, split_markdown};

/// Converts content into a sequence of messages that `platform` supports.
///
/// Long text is split, and unsupported elements fall back to text. For example, buttons become a
/// numbered list.
///
/// # Errors
///
/// Fails if the content is invalid, exceeds a limit, or has an unsupported element without a text
/// fallback.
pub fn fit(content: &Content, platform: &Platform) -> Result<Vec<Content>, ContentError> {
    check(content, platform)?;
    let says_nothing = content.change == Some(Change::Delete);
    if platform.program || says_nothing || platform.takes_as_it_is(content) {
        return Ok(vec![content.clone()]);
    }
    let is_named = |name: &str| name.eq_ignore_ascii_case(&platform.name);
    let supports = |kind| platform.support(kind) == Some(Support::Native);
    if content.template.is_some() && supports(Kind::Template) {
        let mut content = content.clone();
        if let Some(template) = &mut content.template {
            platform.rules.adapt_template(template)?;
        }
        drop_invalid_quote(&mut content, platform);
        return Ok(vec![content]);
    }
    if let Some(native) = content.native.as_ref().filter(|native| is_named(&native.platform))
        && supports(Kind::Native)
    {
        if !native.json.is_object() {
            let (platform, value) = (platform.name.clone(), native.json.to_string());
            let (what, fix) = ("native payload", "pass a JSON object");
            return Err(ContentError::Invalid { platform, what, value, fix });
        }
        let mut content = content.clone();
        drop_invalid_quote(&mut content, platform);
        return Ok(vec![content]);
    }
    let links = content.runs.iter().filter_map(|run| run.link.as_ref());
    // A model's overlong URL must not cost the whole answer.
    let links = links.filter(|_| !content.is_markdown());
    let longest_url = links.max_by_key(|url| url.len()).cloned().unwrap_or_default();
    Fitting { platform, content: content.clone(), below: Vec::new(), longest_url }.fit()
}

impl Platform {
    /// Whether a content is one message there, without a look at more than its length.
    pub(crate) fn takes_as_it_is(&self, content: &Content) -> bool {
        let takes =
            |bound: Bound| content.text.len() <= bound.max && !self.rules.is_blank(&content.text);
        content.is_plain() && self.text.is_none_or(takes)
    }
}

impl Content {
    /// Renders the content as plain text, for consumers that support nothing else.
    pub fn to_text(&self) -> String {
        if self.is_plain() {
            return self.text.clone();
        }
        let platform = Platform::text_only("text");
        let parts = fit(self, &platform).unwrap_or_default();
        let text = parts.first().map_or_else(|| self.text.clone(), |part| part.text.clone());
        match &self.media {
            // A file without an address is at least named.
            Some(media) if text.is_empty() => media.file_name(),
            _ => text,
        }
    }
}

/// Removes a quote that the platform would reject, so that the rest of the message is sent.
fn drop_invalid_quote(content: &mut Content, platform: &Platform) {
    let quotes = platform.support(Kind::Quote) == Some(Support::Native);
    let is_valid = |id: &String| !id.trim().is_empty() && platform.rules.accepts_quote(id);
    content.quote = content.quote.take().filter(|id| quotes && is_valid(id));
}

struct Fitting<'a> {
    platform: &'a Platform,
    content: Content,
    /// Lines below the text, for what is not shown as what it is.
    below: Vec<Run>,
    /// The longest URL that the text links to or that was added to the text.
    longest_url: String,
}

impl Fitting<'_> {
    fn shows(&self, kind: Kind) -> bool {
        self.platform.support(kind) == Some(Support::Native)
    }

    fn unsupported(&self, kind: Kind, instead: &'static str) -> ContentError {
        ContentError::Unsupported { platform: self.platform.name.clone(), kind, instead }
    }

    fn fit(mut self) -> Result<Vec<Content>, ContentError> {
        for (there, kind) in [
            (self.content.template.take().is_some(), Kind::Template),
            (self.content.native.take().is_some(), Kind::Native),
        ] {
            if there && self.content.text.is_empty() {
                let instead = "add fallback text with .caption(..)";
                return Err(self.unsupported(kind, instead));
            }
        }
        drop_invalid_quote(&mut self.content, self.platform);
        let (marked, is_markdown) = (self.shows(Kind::Markup), self.content.is_markdown());
        if !marked && is_markdown {
            self.content.runs = markdown::with_urls(std::mem::take(&mut self.content.runs));
        } else if !marked {
            (self.content.runs, self.content.markdown) = (plain_runs(&self.content), None);
        }
        formatting::spell_out_links(&mut self.content, self.platform);
        if is_markdown {
            markdown::disarm_mentions(&mut self.content.runs, marked);
        }
        self.attachment()?;
        self.place_and_contact_as_text();
        self.tidy_list();
        self.links_as_text();
        self.choices();
        let (platform, url) = (self.platform, std::mem::take(&mut self.longest_url));
        let parts = self.parts()?;
        formatting::check_intact(&url, &parts, platform)?;
        Ok(parts)
    }

    /// Adds a link below the text.
    fn link_line(&mut self, title: Option<&str>, url: &str) {
        if url.len() > self.longest_url.len() {
            url.clone_into(&mut self.longest_url);
        }
        let line = title.map_or_else(|| url.to_owned(), |title| format!("{title}: {url}"));
        self.below.push(Run::plain(line));
    }

    fn place_and_contact_as_text(&mut self) {
        if let Some(place) = &mut self.content.location {
            // Platforms show an address only together with a name.
            let given = [place.name.take(), place.address.take()].into_iter().flatten();
            let mut given = given.filter(|text| !text.trim().is_empty());
            (place.name, place.address) = (given.next(), given.next());
        }
        if !self.shows(Kind::Location)
            && let Some(Location { latitude, longitude, name, address }) =
                self.content.location.take()
        {
            let map = format!(
                "https://www.openstreetmap.org/?mlat={latitude}&mlon={longitude}#map=17/{latitude}/{longitude}"
            );
            let lines: Vec<String> = name.into_iter().chain(address).chain([map]).collect();
            self.below.push(Run::plain(lines.join("\n")));
        }
        let shows_contacts = self.shows(Kind::Contact);
        let as_text = |contact: &mut Contact| {
            !shows_contacts || contact.name.trim().is_empty() || contact.phone.trim().is_empty()
        };
        if let Some(contact) = self.content.contact.take_if(as_text) {
            let both = [contact.name, contact.phone].map(|part| part.trim().to_owned());
            let said: Vec<String> = both.into_iter().filter(|part| !part.is_empty()).collect();
            self.below.push(Run::plain(said.join(": ")));
        }
    }

    /// The text with what stands below it.
    fn said(&mut self) -> Vec<Run> {
        let mut said = self.content.as_runs();
        said.retain(|run| !run.text.is_empty());
        for line in self.below.drain(..) {
            if !said.is_empty() {
                said.push(Run::plain("\n"));
            }
            said.push(line);
        }
        said
    }

    fn parts(mut self) -> Result<Vec<Content>, ContentError> {
        let marked = self.platform.support(Kind::Markup) == Some(Support::Native);
        // The Markdown describes a message only if nothing is added to it or split off.
        let is_whole = self.below.is_empty() && self.platform.text.is_none();
        let source = self.content.is_markdown().then(|| self.content.markdown.take());
        let source = source.map(|source| source.filter(|_| is_whole).unwrap_or_default());
        let entities_max = self.platform.rules.entities_max();
        let split = |runs: &[Run], bound, marked| match source {
            Some(_) => {
                let parts = split_markdown(runs, bound, marked, entities_max).into_iter();
                parts.map(markdown::trimmed).filter(|part| !part.is_empty()).collect()
            }
            None => split(runs, bound, marked),
        };
        let mut said = self.said();
        if !marked && source.is_none() {
            // There is nothing that it has to be kept from.
            said.iter_mut().for_each(|run| run.by_hand = true);
        }
        let Content { media, location, contact, buttons, list, quote, tag, change, .. } =
            self.content;
        let pressed = !buttons.is_empty() || list.is_some();
        let mut parts = Vec::new();
        if location.is_some() {
            parts.push(Content { location, ..Content::default() });
        }
        if contact.is_some() {
            parts.push(Content { contact, ..Content::default() });
        }
        let mut texts: Vec<Content> = match self.platform.text {
            _ if said.is_empty() => Vec::new(),
            None => vec![Content::runs(said)],
            Some(bound) => split(&said, bound, marked).into_iter().map(Content::runs).collect(),
        };
        if let (true, Some(bound), Some(last)) = (pressed, self.platform.pressed, texts.last()) {
            let last = split(&last.as_runs(), bound, marked);
            texts.truncate(texts.len() - 1);
            texts.extend(last.into_iter().map(Content::runs));
        }
        let mut texts = formatting::limit(texts, self.platform);
        if let Some(media) = media {
            let mut part = Content { media: Some(media), ..Content::default() };
            let takes = part.media.as_ref().map(|media| Kind::of(media.kind));
            let takes = takes.is_some_and(|kind| !self.platform.without_caption.contains(&kind));
            let short = match (&texts[..], self.platform.caption) {
                ([text], Some(bound)) => split(&text.as_runs(), bound, marked).len() == 1,
                (texts, None) => texts.len() <= 1,
                ([], _) => true,
                _ => false,
            };
            // A list stands alone, wherever there are any.
            let with_media = self.platform.buttons_with_media && list.is_none();
            let together = !pressed || with_media;
            if takes && short && together {
                let text = texts.pop().unwrap_or_default();
                part = Content { media: part.media, ..text };
                texts.push(part);
            } else {
                parts.push(part);
            }
        }
        parts.extend(texts);
        if let Some(source) = &source {
            parts.iter_mut().for_each(|part| markdown::finish(part, source, marked));
        }
        if pressed {
            // What is pressed hangs on a message that says something.
            let needs_text = self.platform.pressed.is_some() || list.is_some();
            let says =
                |part: &Content| !part.text.is_empty() || (part.media.is_some() && !needs_text);
            let Some(last) = parts.last_mut().filter(|last| says(last)) else {
                return Err(ContentError::Empty { platform: self.platform.name.clone() });
            };
            (last.buttons, last.list) = (buttons, list);
        }
        let Some(first) = parts.first_mut() else {
            return Err(ContentError::Empty { platform: self.platform.name.clone() });
        };
        (first.quote, first.tag, first.change) = (quote, tag, change);
        Ok(parts)
    }
}

/// The text of a platform without markup: links show where they lead.
fn plain_runs(content: &Content) -> Vec<Run> {
    let runs = content.as_runs();
    let mut shown = String::new();
    for (n, run) in runs.iter().enumerate() {
        shown += &run.text;
        // A link in several parts shows its address after the last.
        let ends = runs.get(n + 1).is_none_or(|next| next.link != run.link);
        if let Some(url) = run.link.as_ref().filter(|url| ends && !run.text.contains(*url)) {
            shown.extend([" (", url, ")"]);
        }
    }
    vec![Run::by_hand(shown)]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::content::{Button, MediaKind, Row, Section, Unit};

    fn chars(max: usize) -> Bound {
        Bound::new(max, Unit::Characters)
    }

    /// Three buttons, ten rows, captions, as WhatsApp has them.
    fn phone() -> Platform {
        Platform::text_only("Phone")
            .text_max(100, Unit::Characters)
            .caption_max(20, Unit::Characters)
            .native(&[Kind::Photo, Kind::Sticker, Kind::Location, Kind::Quote])
            .without_caption(&[Kind::Sticker])
            .buttons(3, chars(20))
            .rows(10, chars(24))
            .links(1)
            .buttons_apart_from_links()
    }

    fn parts(content: Content) -> Vec<Content> {
        fit(&content, &phone()).unwrap()
    }

    #[test]
    fn o2_choices_are_buttons_or_a_list_or_numbered() {
        let tea = ["Tea", "Coffee", "Water"];
        let [said] = &parts(Content::text("What?").buttons(tea))[..] else { panic!() };
        assert_eq!((said.buttons.len(), &*said.text), (3, "What?"));
        let [said] = &parts(Content::text("When?").buttons(["1", "2", "3", "4"]))[..] else {
            panic!()
        };
        let list = said.list.as_ref().unwrap();
        assert_eq!((list.sections[0].rows.len(), said.buttons.len()), (4, 0));
        let long = "A title that no button there has room for";
        let [said] = &parts(Content::text("Which?").buttons([long, "Other"]))[..] else { panic!() };
        assert_eq!(said.text, format!("Which?\n1. {long}\n2. Other"));
        let menu = Section::new("Drinks", [Row::new("t", "Tea").description("green")]);
        let said = Content::text("Menu").buttons(["Bill"]).list("Open", [menu]);
        assert_eq!(said.to_text(), "Menu\n1. Bill\nDrinks:\n2. Tea – green");
    }

    #[test]
    fn o2_a_caption_that_does_not_fit_follows_by_itself() {
        let photo = Content::photo("https://a.example/p.png");
        assert_eq!(parts(photo.clone().caption("The tables")).len(), 1);
        let two = parts(photo.clone().caption("The tables, and whatever else there is"));
        assert!(two[0].text.is_empty() && two[0].media.is_some() && two[1].media.is_none());
        let sticker = Content::sticker("https://a.example/p.webp").caption("Hi");
        assert_eq!(parts(sticker).len(), 2);
        // What the platform does not show is a link.
        let film = Content::video("https://a.example/f.mp4").caption("Look");
        assert_eq!(parts(film)[0].text, "Look\nhttps://a.example/f.mp4");
        let asked = parts(photo.caption("Which one?").buttons(["1", "2"]));
        assert!(asked.len() == 1 && asked[0].buttons.len() == 2 && asked[0].media.is_some());
    }

    #[test]
    fn o2_what_cannot_be_shown_is_refused_at_the_call() {
        let text = Content::text("x");
        for (content, wanted) in [
            (Content::default(), "Phone does not accept empty messages"),
            (Content::text("  \n"), "Phone does not accept empty messages"),
            (text.clone().buttons([" "]), "empty title in buttons"),
            (
                text.clone().buttons((0..11).map(|n| n.to_string())),
                "buttons: 11, but Phone allows 10",
            ),
            (text.clone().buttons(["a", "a"]), r#"have the id "a""#),
            (text.clone().buttons([Button::new("x".repeat(65), "a")]), "a choice's id is 65"),
            (text.clone().link("here", "shop"), "scheme is missing"),
            (text.clone().link("", "https://a.example"), "empty title in links"),
            (Content::photo("https://"), "host is missing"),
            (Content::photo("file:///etc/passwd"), "not http or https"),
            (Content::photo("https://a b"), "whitespace"),
            (Content::from_file_id(MediaKind::Video, "7"), "Phone does not support video"),
            (Content::location(91.0, 0.0), "invalid location 91, 0"),
            (Content::location(f64::NAN, 0.0), "invalid location"),
            (Content::template("hi", "en"), "Phone does not support template"),
            (Content::native("Telegram", json!({})), "Phone does not support native form"),
        ] {
            let error = fit(&content, &phone()).unwrap_err().to_string();
            assert!(error.contains(wanted), "{wanted:?}: {error}");
        }
    }

    #[test]
    fn o2_everything_can_be_said_as_text() {
        let said = Content::location(47.07, 15.44).place("Shop", "Ring 1").caption("Here:");
        assert!(said.to_text().starts_with("Here:\nShop\nRing 1\nhttps://www.openstreetmap.org/?"));
        assert_eq!(Content::contact("Ann", "+43 1").to_text(), "Ann: +43 1");
        let menu = crate::markup!("See [**the** menu](https://a.example), {}", "*you*");
        assert_eq!(menu.to_text(), "See the menu (https://a.example), *you*");
        assert_eq!(
            Content::text("x").link("Shop", "https://a.example").to_text(),
            "x\nShop: https://a.example"
        );
        assert_eq!(Content::template("hi", "en").caption("Hello").to_text(), "Hello");
    }

    #[test]
    fn o1_a_content_is_json_without_what_it_does_not_have() {
        let said = Content::text("What?").buttons(["Tea"]);
        let json = json!({ "text": "What?", "buttons": [{ "id": "Tea", "title": "Tea" }] });
        assert_eq!(serde_json::to_value(&said).unwrap(), json);
        assert_eq!(serde_json::from_value::<Content>(json).unwrap(), said);
    }
}
