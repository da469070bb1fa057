//! The listener's end of a link: TLS or plain HTTP, by the first byte.

use std::io;

use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use super::stream::Stream;
use super::{Mode, Tls};

/// The first byte of a TLS handshake. No request begins with it.
const HANDSHAKE: u8 = 0x16;

/// How a request came; each carries it among its extensions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub struct Channel {
    /// Whether the connection was encrypted.
    pub encrypted: bool,
    /// Whether its other end has shown a certificate of the group.
    pub certified: bool,
    /// Whether that is on this machine.
    pub local: bool,
}

/// Finds out what the other end of a new connection speaks, and encrypts it where that is TLS.
#[doc(hidden)]
pub async fn accept(tls: &Tls, stream: TcpStream) -> io::Result<(Stream, Channel)> {
    let local = stream.peer_addr().is_ok_and(|peer| peer.ip().to_canonical().is_loopback());
    let plain = Channel { encrypted: false, certified: false, local };
    let Some(ends) = tls.ends().filter(|_| tls.mode() != Mode::Off) else {
        return Ok((Stream::Plain(stream), plain));
    };
    let mut first = [0];
    if stream.peek(&mut first).await? == 0 || first != [HANDSHAKE] {
        return Ok((Stream::Plain(stream), plain));
    }
    let stream = TlsAcceptor::from(ends.server).accept(stream).await?;
    let certified = stream.get_ref().1.peer_certificates().is_some();
    let channel = Channel { encrypted: true, certified, local };
    Ok((Stream::Encrypted(Box::new(stream.into())), channel))
}
