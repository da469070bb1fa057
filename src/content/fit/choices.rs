//! Shows choices and links as buttons, as a list or as text, depending on the platform's limits.

use super::Fitting;
use crate::content::positions::numbering_is_ambiguous;
use crate::content::{Bound, Button, List, Row, Run, Section};

/// What opens a list that was made of buttons: no word, which would be in one language.
const OPENER: &str = "☰";

impl Fitting<'_> {
    pub(super) fn links_as_text(&mut self) {
        let links = self.content.buttons.iter().filter(|button| button.url.is_some()).count();
        let alone = links == self.content.buttons.len() && self.content.list.is_none();
        let count = self.content.buttons.len();
        let together =
            alone || (self.platform.buttons_with_links && count <= self.platform.buttons.0);
        let titled = self.platform.buttons.1;
        let fits = |button: &Button| titled.is_none_or(|title| title.holds(&button.title));
        if links <= self.platform.links && together && self.content.buttons.iter().all(fits) {
            return;
        }
        for Button { title, url, .. } in &self.content.buttons {
            if let Some(url) = url {
                self.below.push(Run::plain(format!("{title}: {url}")));
            }
        }
        self.content.buttons.retain(|button| button.url.is_none());
    }

    /// Choices as buttons, as a list, or by number: the first that the platform has for them.
    pub(super) fn choices(&mut self) {
        let choices = self.content.choices();
        if choices.is_empty() {
            return;
        }
        let count = choices.len();
        let fit = |(max, title): (usize, Option<Bound>)| {
            let holds = |bound: Bound| choices.iter().all(|choice| bound.holds(choice.1));
            count <= max && title.is_none_or(holds)
        };
        let (as_buttons, as_rows) = (fit(self.platform.buttons), fit(self.platform.rows));
        let list = self.content.list.is_some();
        if as_rows && (list || !as_buttons) {
            let (links, buttons) =
                self.content.buttons.drain(..).partition(|button| button.url.is_some());
            self.content.buttons = links;
            self.list_of(buttons);
        } else if as_buttons {
            let rows = self.content.list.take().into_iter().flat_map(|list| list.sections);
            let rows = rows.flat_map(|section| section.rows);
            self.content.buttons.extend(rows.map(|row| Button::new(row.id, row.title)));
        } else {
            self.numbered();
        }
    }

    fn list_of(&mut self, buttons: Vec<Button>) {
        let opener = OPENER.to_owned();
        let list = self.content.list.get_or_insert(List { opener, sections: Vec::new() });
        if !buttons.is_empty() {
            let rows = buttons.into_iter().map(|button| Row::new(button.id, button.title));
            // Where there are several, each has to have one.
            let title = if list.sections.is_empty() { "" } else { OPENER };
            list.sections.insert(0, Section { title: title.to_owned(), rows: rows.collect() });
        }
    }

    /// Numbered as [`Content::choices`] has them.
    fn numbered(&mut self) {
        let titles: Vec<&str> = self.content.choices().iter().map(|choice| choice.1).collect();
        let bullets = numbering_is_ambiguous(&titles);
        let mark = |n: usize| if bullets { "•".to_owned() } else { format!("{n}.") };
        let mut lines = Vec::new();
        let (links, buttons): (Vec<_>, Vec<_>) =
            self.content.buttons.drain(..).partition(|button| button.url.is_some());
        self.content.buttons = links;
        for (n, button) in (1..).zip(&buttons) {
            lines.push(format!("{} {}", mark(n), button.title));
        }
        let mut number = buttons.len();
        for section in self.content.list.take().into_iter().flat_map(|list| list.sections) {
            if !section.title.is_empty() {
                lines.push(format!("{}:", section.title));
            }
            for row in section.rows {
                number += 1;
                let more = row.description.map(|text| format!(" – {text}")).unwrap_or_default();
                lines.push(format!("{} {}{more}", mark(number), row.title));
            }
        }
        self.below.push(Run::plain(lines.join("\n")));
    }
}
