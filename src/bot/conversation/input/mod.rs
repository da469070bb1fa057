//! Answers as people type them: yes and no, numbers, dates and times.
//!
//! Problem: the same text means different things to different users. `1.000` is one or a thousand, and `03/04` is in
//! March or in April.
//! Idea: each reader lists the readings that the user's locale allows, and accepts an answer only if exactly one
//! remains. Otherwise it returns a `Problem`, whose text asks again with an example that has one reading.
//! Invariant: the readers are pure. The locale and the day on which the answer was sent are parameters, so a
//! replayed step gets the same result.

mod date;
mod date_words;
mod locale;
pub(super) mod number;
mod problem;
mod questions;
mod scan;
#[cfg(test)]
mod tests;
mod time;
mod units;
pub(super) mod yes_and_no;
