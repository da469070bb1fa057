//! The questions for numbers, dates and times.

use std::str::FromStr;

use jiff::civil::{Date, Time};

use super::date::{self, Today};
use super::locale::Locale;
use super::problem::Problem;
use super::{number, time};
use crate::bot::conversation::ask::Ask;
use crate::types::Message;

impl<'c, S> Ask<'c, S, String> {
    /// Parses the answer as a number, using the conventions of the user's language.
    ///
    /// `T` is an integer or floating-point type, or any other type whose [`FromStr`] accepts
    /// `-1234.5`. The answer may use the digits of any script, grouping separators, and one unit or
    /// currency: `1,5`, `1.000,50 €` and `4 people` are all accepted. The unit is ignored.
    ///
    /// If the answer is ambiguous, is not a single number or does not fit into `T`, the bot explains
    /// the problem and waits for another answer. Use [`Ask::otherwise`] to change the explanation.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// # async fn step(c: &mut Convo<()>) -> Result<(), ConvoError> {
    /// let guests: u32 = c.ask("How many guests?").number().attempts(3).await?;
    /// let kilos = c.ask("How many kilos?").number::<f64>().await?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("integer", "float", "amount"))]
    pub fn number<T: FromStr + Send + 'static>(self) -> Ask<'c, S, T> {
        self.localized(|text, locale, _| number::read(text, locale))
    }

    /// Parses the answer as a date, such as `2027-04-03`, `3.4.`, `April 3rd` or `tomorrow`.
    ///
    /// The user's language and region decide the order of day and month. Weekdays and words such as
    /// "tomorrow" are relative to the day on which the answer was sent. They are accepted only if
    /// you set the bot's [time zone](crate::BotBuilder::time_zone).
    ///
    /// If the answer is ambiguous or is not a valid date, the bot explains the problem and waits for
    /// another answer. Use [`Ask::otherwise`] to change the explanation.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// use botmesh::jiff::civil::{Date, Weekday};
    ///
    /// # async fn step(c: &mut Convo<Date>) -> Result<(), ConvoError> {
    /// let is_open = |day: &Date| match day.weekday() {
    ///     Weekday::Monday => Err("We are closed on Mondays. Which other day?"),
    ///     _ => Ok(()),
    /// };
    /// c.state = c.ask("Which day?").buttons(["Today", "Tomorrow"]).date().check(is_open).await?;
    /// # Ok(()) }
    /// ```
    pub fn date(mut self) -> Ask<'c, S, Date> {
        self.depend_on_day();
        let calendar = self.convo().core().scope().map(|scope| scope.calendar());
        self.localized(move |text, locale, message| {
            // A title such as "1 March" may omit the year that the button's id has.
            if let Some(choice) = message.choice()
                && let Ok(date) = choice.id.parse::<Date>()
                && date.to_string() == choice.id
            {
                return Ok(date);
            }
            // Without a turn, the question fails before it reads an answer.
            let Ok(calendar) = &calendar else { return Err(Problem::NotDate(String::new())) };
            let today = Today { date: calendar.day_of(message), is_exact: calendar.has_zone() };
            date::read(text, locale, today).or_else(|problem| {
                // The title of a button may be in English, whatever the user's language is.
                let title = message.choice().map(|_| date::read(text, &Locale::new(None), today));
                title.and_then(Result::ok).ok_or(problem)
            })
        })
    }

    /// Parses the answer as a time of day, such as `19:30`, `7pm`, `19h30` or `noon`.
    ///
    /// `7` is always ambiguous. `7:30` is ambiguous unless the user's locale uses a 24-hour clock or
    /// the answer matches the title of one of the question's [buttons](Ask::buttons).
    ///
    /// If the answer is ambiguous or is not a valid time, the bot explains the problem and waits for
    /// another answer. Use [`Ask::otherwise`] to change the explanation.
    ///
    /// ```no_run
    /// # use botmesh::bot::{Convo, ConvoError};
    /// # async fn step(c: &mut Convo<botmesh::jiff::civil::Time>) -> Result<(), ConvoError> {
    /// c.state = c.ask("What time?").buttons(["18:00", "19:00"]).time().await?;
    /// # Ok(()) }
    /// ```
    pub fn time(self) -> Ask<'c, S, Time> {
        self.localized(|text, locale, message| {
            let may_use_12_hours = message.choice().is_none() && locale.may_use_12_hours();
            time::read(text, &locale.language, may_use_12_hours)
        })
    }

    /// Adds a stage that reads the answer in the user's locale.
    fn localized<T: Send + 'static>(
        self,
        read: impl Fn(&str, &Locale, &Message) -> Result<T, Problem> + Send + Sync + 'static,
    ) -> Ask<'c, S, T> {
        // Discord reports the language with a command or a tap, but not with a typed message.
        let earlier = self.convo().lang();
        self.then_with_message(move |text, message| {
            let locale = Locale::new(message.lang.as_deref().or(earlier.as_deref()));
            read(&text, &locale, message).map_err(|problem| Some(problem.text(&locale.language)))
        })
    }
}
