//! Finds a client's address behind the operator's proxies.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use super::WebhookRequest;
use super::limits::Warning;

/// The value of the `trusted_proxies` setting.
#[derive(Debug, Default)]
pub(crate) struct TrustedProxies {
    /// Each network's address and mask, with IPv4 mapped to IPv6.
    networks: Vec<(u128, u128)>,
    warning: Warning,
}

impl TrustedProxies {
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text == "direct" {
            return Ok(Self::default());
        }
        let networks = text.split(',').map(|one| network(one.trim())).collect::<Option<_>>();
        let fix = "use IP addresses or networks such as \"10.0.0.0/8\", separated by commas, or \
                   \"direct\" if there is no proxy";
        Ok(Self { networks: networks.ok_or(fix)?, ..Self::default() })
    }

    fn contains(&self, address: IpAddr) -> bool {
        self.networks.iter().any(|(network, mask)| (bits(address) ^ network) & mask == 0)
    }

    /// Returns the client's IPv4 address or IPv6 /64 network, or `None` if the proxies do not report one.
    pub(crate) fn client(&self, peer: IpAddr, request: &WebhookRequest) -> Option<IpAddr> {
        let headers = request.headers.iter().filter(|(name, _)| name == "x-forwarded-for");
        // Each proxy appends its own peer. Everything before the last untrusted address can be forged.
        let hops = headers.flat_map(|(_, list)| list.split(',')).rev().map(hop);
        let mut hops = std::iter::once(Some(peer)).chain(hops);
        let client = hops.find(|hop| hop.is_none_or(|address| !self.contains(address))).flatten();
        if client.is_none() && self.warning.is_due().is_some() {
            tracing::warn!(
                %peer,
                "`webchat_identity_limit` does not apply to a request that has no client address \
                 outside `trusted_proxies`; make the proxy set X-Forwarded-For"
            );
        }
        Some(match client?.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            address => address,
        })
    }
}

fn hop(text: &str) -> Option<IpAddr> {
    let with_port = text.trim().parse().map(|address: SocketAddr| address.ip());
    with_port.or_else(|_| text.trim().trim_matches(['[', ']']).parse()).ok()
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped().to_bits(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn network(text: &str) -> Option<(u128, u128)> {
    let Some((address, length)) = text.split_once('/') else {
        return Some((bits(text.parse().ok()?), u128::MAX));
    };
    let address: IpAddr = address.parse().ok()?;
    let width = if address.is_ipv4() { 32 } else { 128 };
    // If every address were a proxy, no request would have a client.
    let length: u32 = length.parse().ok().filter(|length| (1..=width).contains(length))?;
    Some((bits(address), u128::MAX << (width - length)))
}
