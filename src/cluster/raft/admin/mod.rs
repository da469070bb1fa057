//! What operators and supervisors see and ask for: `/cluster/*`.

pub(crate) mod api;
pub(crate) mod death_report;
pub(crate) mod describe;
pub(crate) mod messages;
#[doc(hidden)]
pub mod query;
#[doc(hidden)]
pub mod report;
pub(crate) mod status;
#[doc(hidden)]
pub mod upgrade;
