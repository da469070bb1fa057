//! Validates the URLs of links and attachments.

/// Returns the host of an HTTP or HTTPS URL, or the reason that the URL is invalid.
pub(super) fn host(url: &str) -> Result<&str, &'static str> {
    let (scheme, rest) = url.split_once("://").ok_or("the scheme is missing")?;
    if !["http", "https"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return Err("the scheme is not http or https");
    }
    if url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return Err("it contains whitespace or control characters");
    }
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let address = authority.rsplit('@').next().unwrap_or_default();
    // The colons of an IPv6 address are inside its brackets.
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, port),
        _ => (address, ""),
    };
    if host.trim_matches('.').is_empty() {
        return Err("the host is missing");
    }
    let is_ipv6 = host.starts_with('[') && host.ends_with(']');
    if !is_ipv6 && host.contains(|c: char| c.is_ascii_punctuation() && !"-._%".contains(c)) {
        return Err("the host contains invalid characters");
    }
    if !port.is_empty() && !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err("the port is invalid");
    }
    Ok(host)
}

/// Returns `true` if `url` is valid and its host is not a bare name such as `localhost`.
pub fn has_qualified_host(url: &str) -> bool {
    host(url).is_ok_and(|host| host.trim_end_matches('.').contains(['.', ':']))
}

/// Returns the last segment of a URL's path.
pub(super) fn file_name(url: &str) -> Option<&str> {
    let (_, rest) = url.split(['?', '#']).next()?.split_once("://")?;
    rest.rsplit_once('/').map(|(_, name)| name)
}
