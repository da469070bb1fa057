//! What operators and supervisors see and ask for: `/cluster/*`.

pub(crate) mod api;
pub(crate) mod death_report;
pub(crate) mod describe;
pub(crate) mod messages;
pub(crate) mod query;
pub(crate) mod report;
pub(crate) mod status;
pub(crate) mod upgrade;
