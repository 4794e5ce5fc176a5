//! Ranges of IP addresses, and the check for public addresses.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// An IP address, or all addresses with the same first bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AddressRange(IpNet);

impl AddressRange {
    /// Parses `ADDRESS` or `ADDRESS/BITS`. Returns `None` for any other text.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        // `IpNet::from_str` refuses lengths such as `/008`, which existing settings may have.
        let range = match text.split_once('/') {
            Some((address, bits)) => IpNet::new(address.parse().ok()?, bits.parse().ok()?).ok()?,
            None => text.parse::<IpAddr>().ok()?.into(),
        };
        // An IPv4 address in IPv6 notation is compared as IPv4.
        match embedded_ipv4(range.addr()).zip(range.prefix_len().checked_sub(96)) {
            Some((inner, bits)) => IpNet::new(inner, bits).ok().map(Self),
            None => Some(Self(range)),
        }
    }

    /// True if the range contains an address.
    pub(crate) fn has(self, address: IpAddr) -> bool {
        self.0.contains(&plain(address))
    }
}

/// The IPv4 address that an IPv6 address contains. It is mapped (`::ffff:0:0/96`), or the network translates
/// it (`64:ff9b::/96`, RFC 6052).
fn embedded_ipv4(address: IpAddr) -> Option<IpAddr> {
    let IpAddr::V6(address) = address else { return None };
    let [a, b, 0, 0, 0, c, high, low] = address.segments() else { return None };
    let is_embedded = matches!((a, b, c), (0, 0, 0xffff) | (0x64, 0xff9b, 0));
    let bits = u32::from(high) << 16 | u32::from(low);
    is_embedded.then(|| Ipv4Addr::from_bits(bits).into())
}

/// The form in which an address is compared: IPv4 if it leads to an IPv4 address.
pub(crate) fn plain(address: IpAddr) -> IpAddr {
    embedded_ipv4(address).unwrap_or(address)
}

/// True if an address belongs to the public internet, where anybody could call it. The addresses that IANA
/// reserves for special purposes do not: <https://www.iana.org/assignments/iana-ipv4-special-registry> and
/// `iana-ipv6-special-registry`.
pub(crate) fn is_public(address: IpAddr) -> bool {
    match plain(address) {
        IpAddr::V4(address) => is_public_v4(address),
        IpAddr::V6(address) => is_public_v6(address),
    }
}

fn is_public_v4(address: Ipv4Addr) -> bool {
    let [a, b, c, d] = address.octets();
    let is_special = match a {
        // "This network"; private; loopback; multicast, reserved and broadcast.
        0 | 10 | 127 | 224.. => true,
        // Carrier-grade NAT.
        100 => (64..128).contains(&b),
        // An internal service of Azure for its machines, in a range that is otherwise public.
        168 => (b, c, d) == (63, 129, 16),
        // Link-local: clouds serve their metadata there.
        169 => b == 254,
        172 => (16..32).contains(&b),
        // Protocol assignments, documentation, 6to4 relays, private.
        192 => matches!((b, c), (0, 0 | 2) | (88, 99) | (168, _)),
        // Benchmarks, documentation.
        198 => matches!((b, c), (18 | 19, _) | (51, 100)),
        203 => (b, c) == (0, 113),
        _ => false,
    };
    !is_special
}

fn is_public_v6(address: Ipv6Addr) -> bool {
    let [a, b, ..] = address.segments();
    // All public addresses are in 2000::/3.
    let is_global = a & 0xe000 == 0x2000;
    let is_special = match a {
        // Protocol assignments, Teredo among them; documentation.
        0x2001 => b < 0x200 || b == 0xdb8,
        // 6to4 leads to IPv4 addresses.
        0x2002 => true,
        // Documentation.
        0x3fff => b < 0x1000,
        _ => false,
    };
    is_global && !is_special
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn special_addresses_are_not_public() {
        for address in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "100.127.255.255",
            "127.0.0.1",
            "127.9.9.9",
            "168.63.129.16",
            "169.254.1.1",
            "172.16.0.1",
            "172.31.255.255",
            "192.0.0.8",
            "192.0.2.1",
            "192.88.99.1",
            "192.168.0.1",
            "198.18.0.1",
            "198.19.255.255",
            "198.51.100.1",
            "203.0.113.1",
            "224.0.0.1",
            "240.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::7f00:1",
            "::ffff:127.0.0.1",
            "::ffff:10.0.0.1",
            "64:ff9b::10.0.0.1",
            "64:ff9b:1::1",
            "100::1",
            "2001::1",
            "2001:db8::1",
            "2002:7f00:1::",
            "3fff::1",
            "5f00::1",
            "fc00::1",
            "fd12::1",
            "fe80::1",
            "fec0::1",
            "ff02::1",
        ] {
            assert!(!is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn addresses_outside_special_ranges_are_public() {
        for address in [
            "1.0.0.1",
            "9.255.255.255",
            "100.63.0.1",
            "100.128.0.1",
            "172.15.0.1",
            "172.32.0.1",
            "192.0.1.1",
            "198.17.0.1",
            "198.20.0.1",
            "223.255.255.255",
            "::ffff:1.0.0.1",
            "64:ff9b::1.0.0.1",
            "2001:200::1",
            "2600::1",
            "3ffe::1",
        ] {
            assert!(is_public(address.parse().unwrap()), "{address}");
        }
    }

    #[test]
    fn address_range_contains_addresses_with_its_prefix() {
        let has = |range: &str, address: &str| {
            AddressRange::parse(range).unwrap().has(address.parse().unwrap())
        };
        assert!(has("10.0.0.0/8", "10.255.0.1") && !has("10.0.0.0/8", "11.0.0.0"));
        assert!(has("10.0.0.1", "10.0.0.1") && !has("10.0.0.1", "10.0.0.2"));
        assert!(has("0.0.0.0/0", "1.2.3.4") && !has("0.0.0.0/0", "::1"));
        assert!(has("::/0", "fd00::1") && !has("::/0", "1.2.3.4"));
        assert!(has("fd00::/8", "fdff::1") && !has("fd00::/8", "fc00::1"));
        assert!(has("10.1.2.3/008", "10.0.0.1") && has("10.0.0.0/+8", "10.0.0.1"));
        // In any notation of an IPv4 address.
        assert!(has("10.0.0.0/8", "::ffff:10.1.1.1") && has("::ffff:10.0.0.0/104", "10.1.1.1"));
    }

    #[test]
    fn malformed_address_range_is_rejected() {
        for text in ["", "10.0.0", "10.0.0.0/33", "::/129", "10.0.0.0/x", "example.com", "10.0.*"] {
            assert_eq!(AddressRange::parse(text), None, "{text}");
        }
    }
}
