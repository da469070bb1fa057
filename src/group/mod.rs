//! The cluster crate's [`Group`] trait, and the in-memory hub that implements it.

mod memory;

pub use botmesh_cluster::group::*;
pub use memory::MemoryHub;
