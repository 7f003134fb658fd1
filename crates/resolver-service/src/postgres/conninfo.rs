//! A parser for libpq connection strings, in both URL and `key=value` form.
//!
//! The parser of `tokio-postgres` is not used, because it rejects parameters that its crate does not
//! implement, and because its errors can quote a password. The errors of this parser never contain a
//! parameter's value.

use percent_encoding::percent_decode_str;

const SCHEMES: [&str; 2] = ["postgres://", "postgresql://"];

/// A keyword and its value. A password or a socket's folder need not be UTF-8.
pub(super) type Parameter = (String, Vec<u8>);

/// Returns the text after the scheme, or `None` if `text` is not a PostgreSQL URL.
pub(super) fn strip_scheme(text: &str) -> Option<&str> {
    SCHEMES.iter().find_map(|scheme| text.strip_prefix(scheme))
}

/// Parses a URL without its scheme into parameters, in order. Each address yields a `host` and a `port`.
pub(super) fn parse_url(url: &str) -> Result<Vec<Parameter>, String> {
    let (server, query) = url.split_once('?').unwrap_or((url, ""));
    // Otherwise a part of the password would be taken for the host, and logged.
    if server.matches('@').count() > 1 || query.contains('@') {
        return Err("in a user name or password, write @ as %40 and ? as %3F".to_owned());
    }
    let mut parameters = Vec::new();
    let mut push = |key: &str, value: &str| {
        let key = percent_decode_str(key).decode_utf8_lossy().into_owned();
        parameters.push((key, percent_decode_str(value).collect()));
    };
    let (credentials, server) = server.split_once('@').unwrap_or(("", server));
    match credentials.split_once(':') {
        Some((user, password)) => {
            push("password", password);
            push("user", user);
        }
        None => push("user", credentials),
    }
    let (addresses, database) = server.split_once('/').unwrap_or((server, ""));
    for address in addresses.split(',').filter(|_| !addresses.is_empty()) {
        let (host, port) = match address.strip_prefix('[').map(|rest| rest.split_once(']')) {
            None => address.split_once(':').unwrap_or((address, "")),
            Some(Some((host, ""))) => (host, ""),
            Some(Some((host, port))) if port.starts_with(':') => (host, &port[1..]),
            Some(_) => return Err("an IPv6 host is written [ADDRESS]:PORT".to_owned()),
        };
        push("host", host);
        push("port", port);
    }
    push("dbname", database);
    for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
        let (key, value) =
            parameter.split_once('=').ok_or("a parameter has no =; in a value, write & as %26")?;
        push(key, value);
    }
    Ok(parameters)
}

/// Parses a `key=value` list into parameters, in order. For a repeated key, the last value wins.
pub(super) fn parse_list(text: &str) -> Result<Vec<Parameter>, String> {
    let mut parameters: Vec<Parameter> = Vec::new();
    let mut rest = text.trim_ascii_start();
    while !rest.is_empty() {
        let (key, after) = rest
            .split_once('=')
            .map(|(key, after)| (key.trim_ascii_end(), after.trim_ascii_start()))
            .filter(|(key, _)| !key.contains(char::is_whitespace))
            .ok_or("a parameter has no =; put a value with spaces in single quotes")?;
        let is_quoted = after.starts_with('\'');
        let mut characters = after[usize::from(is_quoted)..].chars();
        let mut value = String::new();
        loop {
            match characters.next() {
                None if is_quoted => return Err("a quoted value has no closing quote".to_owned()),
                None => break,
                Some('\'') if is_quoted => break,
                Some(space) if !is_quoted && space.is_ascii_whitespace() => break,
                Some('\\') => value.extend(characters.next()),
                Some(character) => value.push(character),
            }
        }
        parameters.retain(|(earlier, _)| earlier != key);
        parameters.push((key.to_owned(), value.into_bytes()));
        rest = characters.as_str().trim_ascii_start();
    }
    Ok(parameters)
}
