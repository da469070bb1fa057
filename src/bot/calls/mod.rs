//! Recorded calls and state updates, which take effect once although a handler, step or job runs again
//! (guarantees DC1 to DC8).
//!
//! | file | job |
//! |---|---|
//! | `once`, `error` | the public API |
//! | `run`, `tally` | one run of a handler, step or job: numbers its calls, and makes or replays each one |
//! | `matching` | finds a call's record, and decides whether the code still agrees with the records |
//! | `overlap` | distinguishes concurrent calls from a call and its retry |
//! | `failure` | records an error so that a replay can rebuild it |
//! | `handled` | stores the failures that a step has acted on |
//! | `spill` | stores a result outside a full row |
//! | `running` | lists the calls that are running on this replica |
//! | `update` | records an update of user state or shared state in the update's own commit |
//! | `ledger` | the row that holds the records, and which of them a turn's commit deletes |
//! | `record` | the stored format |
//! | `key` | idempotency keys |
//! | `position` | identifies the visit of a step across replicas |

mod error;
pub(crate) mod failure;
pub(crate) mod handled;
mod key;
pub(crate) mod ledger;
pub(crate) mod matching;
pub(crate) mod once;
pub(crate) mod open_calls;
mod overlap;
pub(crate) mod position;
pub(crate) mod record;
pub(crate) mod run;
pub(crate) mod running;
mod spill;
pub(crate) mod tally;
pub(crate) mod update;

pub use error::CallError;
pub use once::{AtMostOnce, Call, Once};
pub use running::RunningCall;
