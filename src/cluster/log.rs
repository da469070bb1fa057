//! The log macros of this crate.
//!
//! Log filters name modules by their public paths, such as `botmesh::raft`. The macros of `tracing`
//! would use `botmesh_cluster::raft` as the target.

/// The public crate's name.
const PUBLIC: &str = "botmesh";
/// The number of bytes by which this crate's name is longer.
pub(crate) const SUFFIX_BYTES: usize = env!("CARGO_CRATE_NAME").len() - PUBLIC.len();

/// Returns a module's path in the public crate, which is `N` bytes long.
pub(crate) const fn public_path<const N: usize>(module: &str) -> [u8; N] {
    let mut path = *module.as_bytes().last_chunk().expect("the public path is shorter");
    path.split_at_mut(PUBLIC.len()).0.copy_from_slice(PUBLIC.as_bytes());
    path
}

macro_rules! log_target {
    () => {{
        const PATH: [u8; module_path!().len() - $crate::log::SUFFIX_BYTES] =
            $crate::log::public_path(module_path!());
        match std::str::from_utf8(&PATH) {
            Ok(path) => path,
            Err(_) => unreachable!(),
        }
    }};
}

macro_rules! event {
    ($level:ident, $($fields:tt)+) => {{
        const LOG_TARGET: &str = log_target!();
        tracing::event!(target: LOG_TARGET, tracing::Level::$level, $($fields)+)
    }};
}

macro_rules! debug {
    ($($fields:tt)+) => { event!(DEBUG, $($fields)+) };
}

macro_rules! info {
    ($($fields:tt)+) => { event!(INFO, $($fields)+) };
}

macro_rules! warn {
    ($($fields:tt)+) => { event!(WARN, $($fields)+) };
}

macro_rules! error {
    ($($fields:tt)+) => { event!(ERROR, $($fields)+) };
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_target_is_the_public_path() {
        assert_eq!(log_target!(), "botmesh::log::tests");
    }
}
