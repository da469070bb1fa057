//! Reserves loopback ports, so that tests that run in parallel never choose the same one.
//!
//! Binding a port is not enough: a node that a test has killed must find its port free when it
//! restarts. So a reservation is an abstract Unix socket named after the port. It is visible to
//! every process in the network namespace and ends with the test's process.

use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixListener};

/// Below the ports of outgoing connections, and below those that `botmesh bench` chooses.
const PORTS: Range<u16> = 10_000..14_000;

/// Reserves `count` consecutive free ports until this process exits, and returns the first.
pub fn free_ports(count: u16) -> u16 {
    for _ in 0..10_000 {
        let first = rand::random_range(PORTS.start..PORTS.end - count);
        if let Some(held) = (first..first + count).map(reserve).collect::<Option<Vec<_>>>() {
            std::mem::forget(held);
            return first;
        }
    }
    panic!("no {count} consecutive ports are free in {PORTS:?}");
}

/// Reserves one port and returns its loopback address.
pub fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_ports(1)))
}

fn reserve(port: u16) -> Option<UnixListener> {
    let name = net::SocketAddr::from_abstract_name(format!("botmesh-test-port-{port}")).ok()?;
    let reservation = UnixListener::bind_addr(&name).ok()?;
    TcpListener::bind(("127.0.0.1", port)).ok()?;
    Some(reservation)
}
