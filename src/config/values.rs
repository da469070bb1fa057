//! Parsers for the values of settings. Each error message describes the valid values.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use toml::de::DeValue;
use tracing::level_filters::LevelFilter;

use super::address::HostPort;
use super::error::Place;

/// An unparsed value and its source.
#[derive(Clone, Debug)]
pub(super) struct Given {
    pub(super) text: String,
    pub(super) place: Place,
}

/// Converts a TOML value to the text form that flags and variables use.
pub(super) fn plain(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        // TOML also has hexadecimal, octal and binary integers.
        DeValue::Integer(number) => {
            let digits = number.as_str().replace('_', "");
            i64::from_str_radix(&digits, number.radix()).ok().map(|number| number.to_string())
        }
        DeValue::Boolean(yes) => Some(yes.to_string()),
        DeValue::Array(items) => {
            let items: Option<Vec<String>> =
                items.iter().map(|item| item.get_ref().as_str().map(str::to_owned)).collect();
            items.map(|items| items.join(","))
        }
        _ => None,
    }
}

/// Returns whether a value still has its shell quotes. `docker --env-file` does not remove them.
pub(super) fn is_quoted(text: &str) -> bool {
    text.len() > 1
        && ['"', '\''].iter().any(|quote| text.starts_with(*quote) && text.ends_with(*quote))
}

/// A smaller number without a unit was most likely meant as megabytes or gigabytes.
const PLAIN_BYTES_MIN: u64 = 64 << 10;

/// Parses `1GiB`, `64MiB`, `500KiB`, `512B`, a large number of bytes without a unit, or `off`.
pub(crate) fn bytes(text: &str) -> Result<u64, String> {
    const UNITS: [(&str, u32); 4] = [("GiB", 30), ("MiB", 20), ("KiB", 10), ("B", 0)];
    if text == "off" {
        return Ok(0);
    }
    if let Ok(plain) = text.parse::<u64>() {
        if (1..PLAIN_BYTES_MIN).contains(&plain) {
            return Err(format!("add a unit, as in \"{plain}MiB\" or \"{plain}B\""));
        }
        return Ok(plain);
    }
    let size = UNITS.iter().find_map(|(unit, shift)| {
        text.strip_suffix(unit)?.trim().parse::<u64>().ok()?.checked_mul(1 << shift)
    });
    size.ok_or_else(|| "use a size such as \"64MiB\" or \"1GiB\", or \"off\"".to_owned())
}

/// Parses a count per period such as `120/1m` or `120/m`, or `off`.
pub(crate) fn rate(text: &str) -> Result<Option<(usize, Duration)>, String> {
    if text == "off" {
        return Ok(None);
    }
    let fix = "use a count and a period, such as \"120/1m\", or \"off\"";
    let (count, period) = text.split_once('/').ok_or(fix)?;
    let one = if period.trim().starts_with(char::is_alphabetic) { "1" } else { "" };
    let periods = Duration::from_secs(1)..=Duration::from_secs(86_400);
    let period = duration(&format!("{one}{}", period.trim()), &periods)?;
    Ok(Some((number(count.trim(), 1..=10_000)?, period)))
}

pub(super) fn name(text: &str) -> Result<String, String> {
    crate::types::check_name("name", text).map_err(|error| error.to_string())?;
    Ok(text.to_owned())
}

/// Parses a path and expands a leading `~/`, because no shell has seen a value in a file.
pub(super) fn path(text: &str) -> Result<PathBuf, String> {
    let home = || std::env::home_dir().ok_or("cannot expand ~ because there is no home directory");
    if text.starts_with('$') {
        return Err("variables are not expanded in paths; use the full path".to_owned());
    }
    match text.strip_prefix('~') {
        _ if text.is_empty() => Err("the path is empty".to_owned()),
        None => Ok(PathBuf::from(text)),
        Some("") => Ok(home()?),
        Some(rest) if rest.starts_with('/') => Ok(home()?.join(rest.trim_start_matches('/'))),
        Some(_) => Err("use the full path, or start it with ~/".to_owned()),
    }
}

/// Returns a path or a variable's name for an error, unless it looks like a secret in the wrong setting.
pub(super) fn unless_secret(name: &str) -> &str {
    let has = |word: &str, class: fn(&u8) -> bool| word.as_bytes().iter().any(class);
    let is_random = |word: &str| {
        word.len() >= 20
            && has(word, u8::is_ascii_lowercase)
            && (has(word, u8::is_ascii_uppercase) || has(word, u8::is_ascii_digit))
    };
    let mut words = name.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-');
    if words.any(is_random) { "*** (hidden, because the name looks like a secret)" } else { name }
}

pub(super) fn advertised(text: &str) -> Result<HostPort, String> {
    let address = HostPort::parse(text)?;
    if address.port == 0 || address.is_unspecified() {
        return Err("other nodes cannot connect to a wildcard address or to port 0".to_owned());
    }
    Ok(address)
}

pub(super) fn peers(text: &str) -> Result<Vec<HostPort>, String> {
    let list: Vec<HostPort> =
        text.split(',').map(|peer| advertised(peer.trim())).collect::<Result<_, _>>()?;
    let mut seen = std::collections::BTreeSet::new();
    match list.iter().find(|peer| !seen.insert(peer.to_string())) {
        Some(twice) => Err(format!("{twice} is listed twice")),
        None => Ok(list),
    }
}

/// Parses a list of `HOST:PORT` or `http(s)://HOST[:PORT]` into schemes and addresses.
pub(crate) fn origins(text: &str) -> Result<Vec<(&'static str, HostPort)>, String> {
    let origin = |text: &str| {
        let invalid = || "use HOST:PORT or https://HOST[:PORT], without a path".to_owned();
        let (scheme, port, rest) = match text.split_once("://") {
            Some(("https", rest)) => ("https", 443, rest),
            Some(("http", rest)) => ("http", 80, rest),
            Some(_) => return Err(invalid()),
            None => {
                let address = HostPort::parse(text).map_err(|_| invalid())?;
                return Ok((if address.port == 443 { "https" } else { "http" }, address));
            }
        };
        let rest = rest.strip_suffix('/').unwrap_or(rest);
        let address = HostPort::parse(rest).or_else(|_| HostPort::parse(&format!("{rest}:{port}")));
        Ok((scheme, address.map_err(|_| invalid())?))
    };
    text.split(',').map(str::trim).map(origin).collect()
}

pub(super) fn url(text: &str) -> Result<String, String> {
    match text.parse::<reqwest::Url>() {
        Ok(url) if url.scheme() == "http" && url.has_host() => Ok(text.to_owned()),
        Ok(_) => Err("use an http:// URL; for HTTPS, configure a `webhook` provider".to_owned()),
        Err(error) => Err(format!("not a valid URL: {error}")),
    }
}

pub(super) fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" | "yes" => Ok(true),
        "false" | "0" | "no" => Ok(false),
        _ => Err("use true or false".to_owned()),
    }
}

pub(super) fn number(text: &str, range: RangeInclusive<usize>) -> Result<usize, String> {
    let invalid = || format!("use a number from {} to {}", range.start(), range.end());
    text.parse().ok().filter(|number| range.contains(number)).ok_or_else(invalid)
}

/// Parses a log filter. `EnvFilter` reads any unknown word as a module name, so a misspelled level
/// would silence the log. In a filter without a default level, a bare word must clearly be a module.
pub(super) fn filter(text: &str) -> Result<String, String> {
    const HINT: &str =
        "use error, warn, info, debug or trace, or a filter such as \"info,my_bot=debug\"";
    let directives: Vec<&str> =
        text.split(',').map(str::trim).filter(|directive| !directive.is_empty()).collect();
    let has_level = directives.iter().any(|directive| directive.parse::<LevelFilter>().is_ok());
    let is_clear = |directive: &&str| {
        has_level
            || directive.contains(['=', '['])
            || directive.contains("::")
            || ["botmesh", "openraft"].contains(directive)
    };
    if directives.is_empty() || !directives.iter().all(is_clear) {
        return Err(HINT.to_owned());
    }
    let text = directives.join(",");
    match tracing_subscriber::EnvFilter::try_new(&text) {
        Ok(_) => Ok(text),
        Err(error) => Err(format!("{error}; {HINT}")),
    }
}

pub(super) fn duration(text: &str, range: &RangeInclusive<Duration>) -> Result<Duration, String> {
    let found = humantime::parse_duration(text)
        .map_err(|error| format!("{error}; use a duration such as \"15s\" or \"500ms\""))?;
    if range.contains(&found) {
        return Ok(found);
    }
    let [min, max] = [range.start(), range.end()].map(|limit| humantime::format_duration(*limit));
    Err(format!("use a duration from {min} to {max}"))
}
