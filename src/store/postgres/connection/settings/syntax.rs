//! Connection string parser: splits a string in libpq's URL or `key=value` form into options.
//!
//! Errors never quote the string, because any part of a malformed string may be the password.

use std::iter::{Peekable, from_fn};
use std::str::Chars;

use percent_encoding::percent_decode_str;

use super::keywords::Keyword;
use crate::store::url::DatabaseUrl;

/// An option as written. The value is bytes because a password need not be UTF-8.
pub(super) struct Pair {
    pub(super) key: String,
    pub(super) value: Vec<u8>,
}

/// Returns the options of a connection string. A later option overrides an earlier option.
pub(super) fn parse(string: &str) -> Result<Vec<Pair>, &'static str> {
    let string = match DatabaseUrl::parse(string) {
        DatabaseUrl::Postgres(rest) => return parse_url(rest),
        DatabaseUrl::File(_) => return Err(UNKNOWN_FORM),
        DatabaseUrl::Other(string) => string,
    };
    let before_url = string.split("://").next().unwrap_or_default();
    if !string.is_empty() && !before_url.contains('=') {
        return Err(UNKNOWN_FORM);
    }
    parse_pairs(string).map(join_repeated_hosts)
}

impl Pair {
    pub(super) fn new(key: &str, value: impl Into<Vec<u8>>) -> Self {
        Self { key: key.to_owned(), value: value.into() }
    }

    fn decoded(key: &str, value: &str) -> Self {
        Self::new(key, percent_decode_str(value).collect::<Vec<_>>())
    }
}

/// Parses the part of a URL after `postgres://`.
fn parse_url(url: &str) -> Result<Vec<Pair>, &'static str> {
    let (credentials, rest) = split_credentials(url)?;
    let (location, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (servers, database) = location.split_once('/').unwrap_or((location, ""));
    let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));
    if password.is_empty() && percent_decode_str(user).any(|byte| b":;/".contains(&byte)) {
        return Err(
            "separate the user and the password with a plain `:`, or pass the name as `user=`",
        );
    }
    let servers = servers.split(',').map(split_port).collect::<Result<Vec<_>, _>>()?;
    let (hosts, ports): (Vec<_>, Vec<_>) = servers.into_iter().unzip();
    let mut pairs = vec![
        Pair::decoded("user", user),
        Pair::decoded("password", password),
        Pair::decoded("host", &hosts.join(",")),
        Pair::decoded("port", &ports.join(",")),
        Pair::decoded("dbname", database),
    ];
    pairs.retain(|pair| !pair.value.is_empty());
    pairs.extend(join_repeated_hosts(parse_query(query)?));
    Ok(pairs)
}

/// Splits a URL at the `@` before the host.
///
/// Unlike libpq, this accepts an unescaped `@` or `/` in the password, so the separator is the last
/// `@` before the options. The options start at the first `?` that is followed by a known keyword.
fn split_credentials(url: &str) -> Result<(&str, &str), &'static str> {
    let first_at = url.split('/').next().and_then(|start| start.find('@')).unwrap_or(0);
    let starts_options = |index: &usize| {
        let key = url[index + 1..].split_once('=').map(|(key, _)| key);
        *index >= first_at && key.is_some_and(|key| key == "ssl" || Keyword::find(key).is_some())
    };
    let end = url.match_indices('?').map(|(index, _)| index).find(starts_options);
    let Some(at) = url[..end.unwrap_or(url.len())].rfind('@') else { return Ok(("", url)) };
    let credentials = &url[..at];
    // In these cases, the end of a password could be mistaken for the host and appear in errors.
    let is_in_option = credentials.to_ascii_lowercase().replace('?', "&").contains("&password=");
    let is_ambiguous =
        credentials.split_once('@').is_some_and(|(_, rest)| rest.contains(['/', '?']));
    if is_in_option || is_ambiguous {
        return Err("write every `@` except the one before the host as `%40`");
    }
    Ok((credentials, &url[at + 1..]))
}

/// Splits `host:port` or `[address]:port`. The port may be absent.
fn split_port(server: &str) -> Result<(&str, &str), &'static str> {
    let Some(bracketed) = server.strip_prefix('[') else {
        return Ok(server.split_once(':').unwrap_or((server, "")));
    };
    if let Some(address_and_port) = bracketed.split_once("]:") {
        return Ok(address_and_port);
    }
    let address =
        bracketed.strip_suffix(']').ok_or("an IPv6 address is missing its closing `]`")?;
    Ok((address, ""))
}

fn parse_query(query: &str) -> Result<Vec<Pair>, &'static str> {
    let parse = |option: &str| match option.split_once('=') {
        // libpq accepts this spelling from JDBC URLs.
        Some(("ssl", "true")) => Ok(Pair::new("sslmode", "require")),
        Some((key, value)) => {
            Ok(Pair::decoded(&percent_decode_str(key).decode_utf8_lossy(), value))
        }
        None => Err("an option is missing `=`; write `&` in a value as `%26`"),
    };
    query.split('&').filter(|option| !option.is_empty()).map(parse).collect()
}

fn parse_pairs(string: &str) -> Result<Vec<Pair>, &'static str> {
    let mut chars = string.chars().peekable();
    let mut pairs = Vec::new();
    loop {
        skip_whitespace(&mut chars);
        if chars.peek().is_none() {
            return Ok(pairs);
        }
        let key = from_fn(|| chars.next_if(|char| *char != '=' && !char.is_whitespace())).collect();
        skip_whitespace(&mut chars);
        chars.next_if_eq(&'=').ok_or("an option is missing `=`; put a value with spaces in `'`")?;
        skip_whitespace(&mut chars);
        pairs.push(Pair { key, value: parse_value(&mut chars)?.into() });
    }
}

fn parse_value(chars: &mut Peekable<Chars<'_>>) -> Result<String, &'static str> {
    let is_quoted = chars.next_if_eq(&'\'').is_some();
    let mut value = String::new();
    while let Some(char) = chars.next() {
        match char {
            '\\' => value.extend(chars.next()),
            '\'' if is_quoted => return Ok(value),
            _ if char.is_whitespace() && !is_quoted => break,
            _ => value.push(char),
        }
    }
    if is_quoted { Err("a quoted value is missing its closing `'`") } else { Ok(value) }
}

fn skip_whitespace(chars: &mut Peekable<Chars<'_>>) {
    while chars.next_if(|char| char.is_whitespace()).is_some() {}
}

/// Converts `host=a host=b` to `host=a,b`, and joins the ports of such hosts in the same way.
///
/// libpq keeps only the last host. tokio-postgres treats repeated hosts as a failover list, and
/// deployed connection strings may depend on that behavior.
fn join_repeated_hosts(mut pairs: Vec<Pair>) -> Vec<Pair> {
    let is_repeated = |key: &str| pairs.iter().filter(|pair| pair.key == key).count() > 1;
    if is_repeated("host") || is_repeated("hostaddr") {
        for key in ["host", "hostaddr", "port"] {
            let values = pairs.iter().filter(|pair| pair.key == key);
            let values: Vec<_> = values.map(|pair| pair.value.clone()).collect();
            if values.len() > 1 {
                pairs.push(Pair::new(key, values.join(&b',')));
            }
        }
    }
    pairs
}

const UNKNOWN_FORM: &str = "expected a URL that starts with `postgres://`, or `key=value` pairs";
