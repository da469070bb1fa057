//! From a leader's death to the next leader, without waiting for the election timer.
//!
//! | file | job |
//! |---|---|
//! | `leader_stream` | a stream to the leader that ends with its process |
//! | `leader_watch` | notices that the leader is gone; begins the campaign |
//! | `suspicion` | who suspects which leader |
//! | `exchange` | tells the other voters and asks them |
//! | `campaign` | elects the next leader, the one with the longest log first |

pub(crate) mod campaign;
pub(crate) mod exchange;
pub(crate) mod leader_stream;
pub(crate) mod leader_watch;
pub(crate) mod permits;
pub(crate) mod suspicion;
