//! Time that all nodes agree on, and how old messages are. No lease depends on a wall clock.

pub(crate) mod group_time;
pub(crate) mod renewal_age;
pub(crate) mod session_expiry;
