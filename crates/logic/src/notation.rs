//! Parses durations, sizes and addresses as people write them, on the command line and in the configuration.

use core::net::Ipv6Addr;

/// Parses a duration such as `250ms`, `1.5s`, `5 min` or `1h30m`, and returns it in milliseconds.
pub fn parse_ms(text: &str) -> Result<u64, String> {
    let invalid =
        || format!("{text:?} is not a duration; write a number and a unit: 250ms, 30s, 5m, 1h30m or 1d");
    // The library counts milliseconds in nanoseconds, which limits them.
    if let Some(Ok(ms)) = text.strip_suffix("ms").map(str::parse) {
        return Ok(ms);
    }
    // It would read `5M` as five months, and `1 5s` as 15 s.
    let is_months = text.split(|c: char| !c.is_alphabetic()).any(|unit| unit == "M");
    let words: Vec<&str> = text.split_whitespace().collect();
    let is_digit = |c: char| c.is_ascii_digit() || c == '.';
    if is_months || words.windows(2).any(|pair| pair[0].ends_with(is_digit) && pair[1].starts_with(is_digit))
    {
        return Err(invalid());
    }
    let duration = humantime::parse_duration(text).map_err(|_| invalid())?;
    if duration.subsec_nanos() % 1_000_000 != 0 {
        return Err(format!("{text:?} is not a whole number of milliseconds"));
    }
    u64::try_from(duration.as_millis()).map_err(|_| invalid())
}

/// Parses a size in bytes, such as `7`, `64M`, `1.5 GB` or `1GiB`. All units are powers of 1024.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let size = || {
        let text = text.trim();
        let (number, unit) =
            text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        let shift = match unit.trim_start().to_ascii_uppercase().as_str() {
            "" | "B" if !number.contains('.') => 0,
            "K" | "KB" | "KIB" => 10,
            "M" | "MB" | "MIB" => 20,
            "G" | "GB" | "GIB" => 30,
            "T" | "TB" | "TIB" => 40,
            _ => return None,
        };
        let (whole, decimals) = number.split_once('.').unwrap_or((number, ""));
        let digits: u128 = format!("{whole}{decimals}").parse().ok()?;
        let divisor = 10_u128.checked_pow(decimals.len().try_into().ok()?)?;
        u64::try_from(digits.checked_mul(1 << shift)? / divisor).ok()
    };
    size().ok_or_else(|| {
        format!("{text:?} is not a size; write a number and an optional unit: 64K, 256M or 1.5G")
    })
}

/// Parses the address of a node, and returns it as `host:port`. It may be written as a URL without a path. A host name
/// is resolved only when it is used.
pub fn parse_endpoint(text: &str) -> Result<String, String> {
    let problem = |what: &str| format!("{text:?} {what}; write host:port, such as \"127.0.0.1:7101\"");
    let address = match text.trim().split_once("://") {
        None => text.trim(),
        Some((scheme, rest)) if ["http", "https", "tcp", "quorate"].contains(&&*scheme.to_lowercase()) => {
            rest
        }
        Some(_) => return Err(problem("has an unknown scheme")),
    };
    let (host, port) =
        address.trim_end_matches('/').rsplit_once(':').ok_or_else(|| problem("has no port"))?;
    let is_ipv6 = |host: &str| host.split('%').next().is_some_and(|host| host.parse::<Ipv6Addr>().is_ok());
    let is_valid = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(host) => is_ipv6(host),
        // No name looks like this. The resolver completes shorter forms, such as 127.1.
        None if host.split('.').count() >= 4 && host.chars().all(|c| c.is_ascii_digit() || c == '.') => {
            host.split('.').count() == 4 && host.split('.').all(|part| part.parse::<u8>().is_ok())
        }
        None => {
            is_ipv6(host)
                || !host.is_empty() && host.chars().all(|c| c.is_alphanumeric() || "._-".contains(c))
        }
    };
    if !is_valid {
        return Err(problem("has no valid host"));
    }
    if !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(problem("has no port between 1 and 65535"));
    }
    Ok(if host.parse::<Ipv6Addr>().is_ok() { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations() {
        for (text, ms) in [
            ("0ms", 0),
            ("250ms", 250),
            ("030s", 30_000),
            ("5m", 300_000),
            ("2h", 7_200_000),
            ("1d", 86_400_000),
            ("1h30m", 5_400_000),
            ("1h 30m", 5_400_000),
            ("1.5s", 1500),
            (" 5 s\r", 5000),
            ("5min", 300_000),
            ("18446744073709551615ms", u64::MAX),
        ] {
            assert_eq!(parse_ms(text), Ok(ms), "{text}");
        }
        for bad in
            ["", "5", "s", "-1s", "1,5s", "1 5s", "5M", "1h30", "1:30", "10us", "18446744073709551615s"]
        {
            assert!(parse_ms(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn sizes() {
        for (text, size) in [
            ("0", 0),
            ("7B", 7),
            ("64k", 65_536),
            ("256M", 1 << 28),
            ("1GiB", 1 << 30),
            ("1GB", 1 << 30),
            (" 1.5 GB ", 3 << 29),
            ("18446744073709551615", u64::MAX),
        ] {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        for bad in ["", "M", ".M", "1.5", "1.000", "1,5G", "1.2.3G", "1 0M", "-1", "1X", "99999999T"] {
            assert!(parse_size(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn endpoints() {
        for same in
            ["127.0.0.1:7101", "db_1.example.org.:1", "[::1]:65535", "127.1:1", "fe80::1%eth0:1", "1.2.3.a:1"]
        {
            assert_eq!(parse_endpoint(same).as_deref(), Ok(same));
        }
        for (text, plain) in
            [(" a:1\r", "a:1"), ("http://a:1/", "a:1"), ("TCP://a:1", "a:1"), ("::1:7", "[::1]:7")]
        {
            assert_eq!(parse_endpoint(text).as_deref(), Ok(plain));
        }
        for bad in
            ["", "a", "a:0", ":1", "10.0.0.300:1", "1.2.3.4.5:1", "a:1 b:2", "http://a", "a:1/x", "ftp://a:1"]
        {
            assert!(parse_endpoint(bad).is_err(), "{bad}");
        }
    }
}
