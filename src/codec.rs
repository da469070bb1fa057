//! Re-exports the cluster crate's codec, and shares its test helpers with this crate's unit tests.

pub use botmesh_cluster::codec::*;

#[cfg(test)]
#[allow(dead_code, reason = "the cluster crate's tests use the rest")]
#[path = "cluster/codec/golden.rs"]
pub(crate) mod golden;

#[cfg(test)]
#[allow(dead_code, reason = "the cluster crate's tests use the rest")]
#[path = "cluster/codec/hostile.rs"]
pub(crate) mod hostile;
