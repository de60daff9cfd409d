//! The addresses of storage hosts, as users write them.

/// Port for a host that is given without one.
pub const DEFAULT_PORT: u16 = 7440;
const MAX_RAILS: usize = 8;

/// Normalises a host to `host:port`, with [`DEFAULT_PORT`] if it has none and an IPv6 address in brackets. Several
/// [rails](crate::rails) are joined by `+`. Returns `None` if it is invalid.
pub fn host_address(host: &str) -> Option<String> {
    let all: Vec<String> = crate::rails(host).map(rail_address).collect::<Option<_>>()?;
    let is_repeated = (1..all.len()).any(|n| all[..n].contains(&all[n]));
    (!is_repeated && all.len() <= MAX_RAILS).then(|| all.join("+"))
}

fn rail_address(host: &str) -> Option<String> {
    let bare_v6 = !host.starts_with('[') && host.matches(':').count() > 1;
    let (name, port) = match host.rsplit_once(':') {
        Some((name, port)) if !bare_v6 && !port.ends_with(']') => (name, port.parse().ok().filter(|port| *port != 0)?),
        _ => (host, DEFAULT_PORT),
    };
    let legal = |c: char| c.is_ascii_alphanumeric() || "._-:[]%".contains(c);
    if name.is_empty() || !name.chars().all(legal) {
        return None;
    }
    Some(if bare_v6 { format!("[{name}]:{port}") } else { format!("{name}:{port}") })
}
