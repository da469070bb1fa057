//! Who belongs to the group, who votes, and what all of them agreed on.

pub(crate) mod autopilot;
pub(crate) mod bounds;
pub(crate) mod change;
pub(crate) mod claim;
pub(crate) mod claim_outcome;
pub(crate) mod condition;
pub(crate) mod levels;
pub(crate) mod liveness;
pub(crate) mod replace;
pub(crate) mod stopping;
pub(crate) mod tolerance;
pub(crate) mod versions;
