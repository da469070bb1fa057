//! Binds listeners, and says who is in the way when a port is taken.
//!
//! "Address already in use" sends people searching, so the error names the process that owns the
//! port, if the operating system reveals it.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};
use std::time::{Duration, Instant};

use crate::config::HostPort;
use crate::platform::{self, PortOwner};

use super::failure::Failure;

/// How long a taken port that nobody visible holds is waited for, at start only.
const OWNERLESS_WAIT: Duration = Duration::from_secs(2);

/// Listens there. `what` names the listener in the error.
pub(crate) fn bind(what: &str, address: &HostPort) -> Result<TcpListener, Failure> {
    let resolved = (address.host.as_str(), address.port)
        .to_socket_addrs()
        .ok()
        .and_then(|mut found| found.next())
        .ok_or_else(|| {
            Failure::Usage(format!("{what} {address}: cannot resolve the host {:?}", address.host))
        })?;
    let until = Instant::now() + OWNERLESS_WAIT;
    loop {
        match TcpListener::bind(resolved) {
            // A killed process shows no descriptors before the kernel has closed its last socket.
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse
                    && platform::current().port_owner(resolved.port()).is_none()
                    && Instant::now() < until =>
            {
                std::thread::sleep(Duration::from_millis(20));
            }
            bound => return bound.map_err(|error| refused(what, address, resolved, &error)),
        }
    }
}

/// Fails if two of these named listeners need the same port. Resolves no host name.
pub(crate) fn check_distinct(listeners: &[(&str, &HostPort)]) -> Result<(), Failure> {
    for (index, (what, address)) in listeners.iter().enumerate() {
        if let Some((other, _)) = listeners[..index].iter().find(|(_, at)| overlap(at, address)) {
            return Err(Failure::PortTaken(format!(
                "{what} {address}: port {} is also the port of the {other}; choose another address",
                address.port
            )));
        }
    }
    Ok(())
}

/// Returns whether listeners on the two addresses would conflict.
pub(crate) fn overlap(a: &HostPort, b: &HostPort) -> bool {
    let is_same_host = match (a.host.parse::<IpAddr>(), b.host.parse::<IpAddr>()) {
        (Ok(a), Ok(b)) => {
            a == b || (a.is_ipv4() == b.is_ipv4() && (a.is_unspecified() || b.is_unspecified()))
        }
        _ => a.host.eq_ignore_ascii_case(&b.host),
    };
    a.port != 0 && a.port == b.port && is_same_host
}

fn refused(what: &str, address: &HostPort, resolved: SocketAddr, error: &io::Error) -> Failure {
    if error.kind() != io::ErrorKind::AddrInUse {
        return Failure::Usage(format!("{what} {address}: cannot listen on this address: {error}"));
    }
    let (system, port) = (platform::current(), resolved.port());
    let by = match system.port_owner(port) {
        Some(PortOwner { pid, name }) => format!("by pid {pid} ({name}); stop it"),
        None => format!("by another process ({}); stop it", system.unknown_owner_note(port)),
    };
    Failure::PortTaken(format!(
        "{what} {address}: port {port} is in use {by} or choose another address"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a5_a_taken_port_names_its_owner() {
        let held = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = held.local_addr().unwrap().port();
        let address = HostPort::parse(&format!("127.0.0.1:{port}")).unwrap();
        let Err(Failure::PortTaken(text)) = bind("public listener", &address) else {
            panic!("the port is taken")
        };
        assert!(text.contains(&format!("port {port}")), "{text}");
        assert!(text.contains(&format!("pid {}", std::process::id())), "{text}");
        drop(held);
        assert!(platform::current().port_owner(port).is_none());
        bind("public listener", &address).unwrap();
    }

    #[test]
    fn a_host_without_address_is_named() {
        let address = HostPort::parse("no-such-host.invalid:1").unwrap();
        let error = bind("cluster listener", &address).unwrap_err().to_string();
        assert!(error.contains("no-such-host.invalid"), "{error}");
    }
}
