//! The `botmesh` binary: the demo bot and the subcommands that administer a cluster.

/// glibc's allocator costs an eighth of the processor under load.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    botmesh::cli::main()
}
