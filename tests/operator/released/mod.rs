//! What was released keeps working: programs written against the released version compile, what it stored
//! opens whole, and what operators and programs in other languages use has its old names. The released
//! version is commit d375bf3; what it wrote and said stands in `tests/data/released/`.

mod aliases;
mod api;
mod data;
mod in_doubt;
mod names;
mod own;
mod paths;
mod variants;
