//! Shows choices and links as buttons, as a list or as text, depending on the platform's limits.

use std::collections::HashSet;

use super::Fitting;
use crate::content::positions::numbering_is_ambiguous;
use crate::content::{Bound, Button, List, Row, Run, Section};

/// What opens a list that was made of buttons: no word, which would be in one language.
const OPENER: &str = "☰";

impl Fitting<'_> {
    /// Removes the empty elements of a list, which platforms reject.
    pub(super) fn tidy_list(&mut self) {
        let Some(list) = &mut self.content.list else { return };
        list.sections.retain(|section| !section.rows.is_empty());
        for section in &mut list.sections {
            section.title = section.title.trim().to_owned();
            for row in &mut section.rows {
                row.description.take_if(|text| text.trim().is_empty());
            }
        }
        if list.opener.trim().is_empty() {
            OPENER.clone_into(&mut list.opener);
        }
        self.content.list.take_if(|list| list.sections.is_empty());
    }

    /// Moves the links that cannot be buttons into the text.
    pub(super) fn links_as_text(&mut self) {
        let rules = self.platform.rules;
        self.move_links(|url| !rules.accepts_link_button(url));
        let all = self.as_buttons();
        let links = all.iter().filter(|button| button.url.is_some()).count();
        let (max, title) = self.platform.buttons;
        let together = links == all.len() || (self.platform.buttons_with_links && all.len() <= max);
        let fits = |button: &Button| title.is_none_or(|title| title.holds(&button.title));
        let accepted = all.iter().all(fits) && rules.accepts_buttons(&all);
        if links > self.platform.links || !together || !accepted {
            self.move_links(|_| true);
        }
    }

    fn move_links(&mut self, moves: impl Fn(&str) -> bool) {
        for button in std::mem::take(&mut self.content.buttons) {
            match &button.url {
                Some(url) if moves(url) => self.link_line(Some(&button.title), url),
                _ => self.content.buttons.push(button),
            }
        }
    }

    /// Choices as buttons, as a list, or by number: the first that the platform has for them.
    pub(super) fn choices(&mut self) {
        let choices = self.content.choices();
        if choices.is_empty() {
            return;
        }
        let fit = |(max, title): (usize, Option<Bound>)| {
            let holds = |(id, text): &(&str, &str)| {
                !id.is_empty() && title.is_none_or(|title| title.holds(text))
            };
            choices.len() <= max && choices.iter().all(holds)
        };
        let (rules, has_list) = (self.platform.rules, self.content.list.is_some());
        // Buttons have no sections or descriptions to tell rows with the same title apart.
        let titles: HashSet<&str> = choices.iter().map(|choice| choice.1).collect();
        let is_ambiguous = has_list && titles.len() < choices.len();
        let buttons = (fit(self.platform.buttons) && !is_ambiguous).then(|| self.as_buttons());
        let buttons = buttons.filter(|buttons| rules.accepts_buttons(buttons));
        let wants_list = has_list || buttons.is_none();
        let list = (wants_list && fit(self.platform.rows)).then(|| self.as_list());
        if let Some(list) = list.filter(|list| rules.accepts_list(list)) {
            self.content.buttons.retain(|button| button.url.is_some());
            self.content.list = Some(list);
        } else if let Some(buttons) = buttons {
            (self.content.buttons, self.content.list) = (buttons, None);
        } else {
            self.numbered();
        }
    }

    /// Returns the buttons, followed by one button for each row of the list.
    fn as_buttons(&self) -> Vec<Button> {
        let rows = self.content.list.iter().flat_map(|list| &list.sections);
        let rows = rows.flat_map(|section| &section.rows);
        let rows = rows.map(|row| Button::new(&row.id, &row.title));
        self.content.buttons.iter().cloned().chain(rows).collect()
    }

    /// Returns the list, preceded by a section with one row for each button that is not a link.
    fn as_list(&self) -> List {
        let empty = || List { opener: OPENER.to_owned(), sections: Vec::new() };
        let mut list = self.content.list.clone().unwrap_or_else(empty);
        let buttons = self.content.buttons.iter().filter(|button| button.url.is_none());
        let rows: Vec<Row> = buttons.map(|button| Row::new(&button.id, &button.title)).collect();
        if !rows.is_empty() {
            list.sections.insert(0, Section { title: String::new(), rows });
        }
        // If there are several sections, each needs a title.
        if list.sections.len() > 1 {
            for section in list.sections.iter_mut().filter(|section| section.title.is_empty()) {
                OPENER.clone_into(&mut section.title);
            }
        }
        list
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
