//! Normalization of addresses entered by users; see [`tidy`].

use std::net::Ipv4Addr;

/// Normalizes a user-supplied address or endpoint, where the intended meaning is unambiguous.
///
/// Removes surrounding whitespace and quotes, trailing slashes, the final dot of a fully qualified
/// host name and brackets around an IPv4 address, and converts the scheme to lower case. Any other
/// mistake is left for the parser to report. Addresses received from peers are not normalized.
pub fn tidy(text: &str) -> String {
    let is_padding = |c: char| c.is_whitespace() || matches!(c, '"' | '\'');
    let text = text.trim_matches(is_padding).trim_end_matches('/');
    let Some((scheme, host_port)) = text.split_once("://") else { return text.to_owned() };
    let (host, port) = host_port.rsplit_once(':').unwrap_or((host_port, ""));
    let colon = if port.is_empty() { "" } else { ":" };
    let host = host.strip_suffix('.').unwrap_or(host);
    // A template for both IP versions, such as `[$(POD_IP)]`, always has brackets.
    let bracketed = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
    let host = bracketed.filter(|ip| ip.parse::<Ipv4Addr>().is_ok()).unwrap_or(host);
    format!("{}://{host}{colon}{port}", scheme.to_ascii_lowercase())
}

/// Prepends `scheme` if `text` is a bare `host:port`, and otherwise returns `text` unchanged.
pub fn with_scheme(text: &str, scheme: &str) -> String {
    let is_host_port = !text.contains("://") && !text.contains('@') && text.contains(':');
    if is_host_port { format!("{scheme}://{text}") } else { text.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::tidy;
    use crate::address::{Address, Endpoint};

    #[test]
    fn user_input_is_normalized_to_canonical_form() {
        let same = [
            "tcp://web-1.shop:2551",
            " TCP://Web-1.Shop:2551/\r\n",
            "tcp://web-1.shop.:2551",
            "\"tcp://web-1.shop:2551\"",
        ];
        for text in same {
            let endpoint = tidy(text).parse::<Endpoint>();
            assert_eq!(endpoint.unwrap().as_str(), "tcp://web-1.shop:2551", "{text:?}");
        }
        assert_eq!(tidy("tcp://[10.0.0.7]:2551"), "tcp://10.0.0.7:2551");
        let address = tidy("TCP://Shop@[2001:DB8::1]:2551/").parse::<Address>().unwrap();
        assert_eq!(address.as_str(), "tcp://Shop@[2001:db8::1]:2551");
    }

    #[test]
    fn ambiguous_input_remains_invalid() {
        for text in ["", "web-1", "web-1:2551", "tcp://web-1", "tcp://web-1:", "tcp://a..:1"] {
            assert!(tidy(text).parse::<Endpoint>().is_err(), "{text:?}");
        }
        assert!(tidy("tcp://web-1:2551/path").parse::<Endpoint>().is_err());
    }
}
