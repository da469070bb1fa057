//! Models of the protocols, checked by exploring every state they can reach.

mod check;
mod few;
mod lease;
mod takeover;
mod turns;
