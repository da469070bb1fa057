//! Conversations: flows of questions that survive the replica that asks them.
//!
//! Problem: a dialogue is easiest to write as code that waits for each answer, but the process that
//! waits may die, or the answer may reach another one.
//! Idea: the unit is the *step*, an async function over a typed state. Where the same replica gets
//! the next message, the suspended step goes on in memory, in place. Where another does, the step is
//! run again from the state at its entry: up to its first question silently when it waited there,
//! since that was asked, and the message is the answer. A persistent flow also stores a `log` of the step's
//! waits, so its replay continues to any later question, sleep or signal wait.

pub(crate) mod ask;
mod asking;
pub(crate) mod checkpoint;
pub(crate) mod code;
pub(crate) mod convo;
pub(crate) mod core;
pub(crate) mod fingerprint;
pub(crate) mod flow;
pub(crate) mod flow_id;
pub(crate) mod identity;
mod idle;
mod input;
pub(crate) mod lent_turn;
pub(crate) mod log;
pub(crate) mod operator;
pub(crate) mod pages;
pub(crate) mod position;
pub(crate) mod recorder;
pub(crate) mod script;
pub(crate) mod shown;
pub(crate) mod signals;
pub(crate) mod steps;
pub(crate) mod timeouts;
pub(crate) mod trail;
pub(crate) mod waiting;

pub use ask::{Ask, OrSignal, Verify, Within};
pub use asking::First;
pub use convo::Convo;
pub use core::Idle;
pub use flow::Flow;
pub use flow_id::{FlowId, State};
pub use script::{Dialogue, Script};
pub use steps::{Next, Steps};
pub use waiting::{WaitFor, WaitWithin};
