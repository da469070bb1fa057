//! A turn, from the message to its one commit. Read this first.
//!
//! `turn_loop` starts a turn, `dispatch` runs the work for its `kind`, and that work collects `effects`. Then `finish`
//! drops them, or passes them to `commit`.
//!
//! Problem: a message's effect is several things (a checkpoint, replies, the message's own record,
//! the turn), and a process may die between any two of them.
//! Idea: gather them all and make one commit, accepted only while this turn is held.
//! Invariants:
//! 1. Nothing of a turn is written after it was lost: every write is fenced, and a step is cut by
//!    dropping it, with what it could say (guarantee C10).
//! 2. A chat's conversation is resumed in memory only where the stored checkpoint is the very one this
//!    memory left; or, where none is stored, where this incarnation held the turn before (guarantee C2).
//! 3. A message that had no effect is not acknowledged: it returns to its place and is tried again,
//!    until it becomes a dead letter (guarantee C9).
//!
//! Each message allocates and copies this future, so the branches that few messages take are boxed.
//!
//! | file | job |
//! |---|---|
//! | `scope` | the message, the right to act, and what was said so far |
//! | `state` | what a turn works with, and the ways it can end |
//! | `resume` | continues a conversation that another replica, or an earlier life, has stored |
//! | `give_on` | gives the message to a replica that knows the conversation |
//! | `inbound` | gives a user's message to a human, the conversation or a route |
//! | `enter` | begins a flow for a `BotHandle` |
//! | `people` | access rules, first contacts and reminders |
//! | `addressing` | ignores group messages that are not meant for the bot |
//! | `taps` | gives a tap to its question, to a route, or to nobody |
//! | `fragments` | counts an album or a split text once |
//! | `gather` | gathers several messages into one run of a handler |
//! | `stop` | finds and consumes the stops that wait behind a turn |
//! | `recent` | stores what `taps` and `fragments` need to know about earlier messages |
//! | `handoff` | pauses a conversation for a human handoff, and resumes it |
//! | `replay` | replays a step's log up to its wait, and decides what happens to a step that has diverged |
//! | `hold` | holds a conversation that its code cannot continue, and resumes it |
//! | `late` | messages that are older than their question, and timeouts that a dead letter precedes |
//! | `cleanup` | runs the cleanup code of a conversation that is canceled or times out |
//! | `command` | ends, restarts or checks a conversation for an operator |
//! | `leftovers` | stores the calls, signals and messages that a conversation could not use |
//! | `stored` | reads and writes a checkpoint together with its pages |
//! | `wake` | handles a timer, a deadline or a signal |
//! | `converse` | feeds, cancels and switches conversations |
//! | `failures` | reports a failed reply, and interrupts the question that it contained |
//! | `run_step` | runs the author's code until it ends, waits or runs out of time |
//! | `early_commit` | commits inside a long step |
//! | `calls` | connects recorded calls to the turn |
//! | `stream` | streamed answers |
//! | `failure_notice` | notifies a user whose message was abandoned |
//! | `forward` | forwards the messages that a stopping replica will not start |
//! | `convo_context` | gives a step the handle, history, message and attempt of its turn |
//! | `runtime` | the routes, hooks and flows that a turn runs |
//! | `turn_loop` | takes granted turns and has them worked on |
//! | `interrupted` | messages whose process ended are handled apart |
//! | `postpone` | retries a message without using an attempt, after a service has failed |
//! | `placement` | moves a message to a healthier replica |
//! | `blame`, `suspects` | find the message that has hung or crashed a handler |
//! | `outages` | paces the messages that wait for a service |
//! | `timers` | ends waits that take too long |
//! | `step_timer` | stops steps that block their thread |

mod addressing;
mod blame;
mod calls;
mod cleanup;
mod command;
pub(crate) mod commit;
pub(crate) mod converse;
mod convo_context;
mod dispatch;
pub(crate) mod early_commit;
mod effects;
mod enter;
pub(crate) mod failure_notice;
mod failures;
mod finish;
pub(crate) mod forward;
mod fragments;
mod gather;
pub(crate) mod give_on;
pub(crate) mod handoff;
mod hold;
mod inbound;
pub(crate) mod interrupted;
mod kind;
mod last_attempt;
mod late;
mod leftovers;
pub(crate) mod outages;
pub(crate) mod people;
mod placement;
pub(crate) mod postpone;
mod recent;
mod replay;
pub(crate) mod resume;
pub(crate) mod run_step;
pub(crate) mod runtime;
pub(crate) mod scope;
pub(crate) mod state;
pub(crate) mod step_timer;
pub(crate) mod stop;
mod stored;
pub(crate) mod stream;
mod suspects;
mod taps;
pub(crate) mod timers;
pub(crate) mod turn_loop;
mod wake;
