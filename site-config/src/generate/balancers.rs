//! Generates the settings of HAProxy and keepalived, which put several gateways behind one name.

use std::net::{IpAddr, SocketAddr};

use crate::{Gateways, SiteConfig};

/// SELinux confines the programs that keepalived runs, unless they are in this directory.
pub const FAILOVER_WRAPPER: &str = "/usr/libexec/keepalived/forebay-failover";

/// `haproxy.cfg` for the S3 gateways. The error names the setting that is missing.
pub fn haproxy(config: &SiteConfig) -> Result<String, &'static str> {
    let port = config.s3.address().ok_or("there is no S3 gateway: set [s3] listen")?.port();
    if config.gateways.hosts.is_empty() {
        return Err("no gateway is listed: set [gateways] hosts");
    }
    // With TLS it passes connections through, so that it needs no key and sees no data.
    let (mode, tls) = if config.s3.plain_http { ("http", "") } else { ("tcp", " check-ssl verify none") };
    // Without an address, HAProxy listens only on IPv4.
    let has_ipv6 = config.gateways.address.contains(':') || config.gateways.hosts.iter().any(IpAddr::is_ipv6);
    let (any, both) = if has_ipv6 { ("::", " v4v6") } else { ("", "") };
    let server = |(at, host)| format!("    server gateway{} {}\n", at + 1, SocketAddr::new(host, port));
    Ok(format!(
        "\
# haproxy.cfg, by `forebay-site gen haproxy`: spreads S3 clients over the gateways that are ready.
defaults forebay
    mode {mode}
    retries 3
    option redispatch 1
    timeout connect 5s
    timeout queue 60s
    # A read of cold data waits for its recall.
    timeout client 15m
    timeout server 15m

listen forebay-s3 from forebay
    bind {any}:{}{both}
    balance leastconn
    option httpchk GET /-/ready
    # A gateway accepts 256 connections from one address.
    default-server check{tls} inter 1s fall 2 rise 1 maxconn 240
{}",
        config.s3.balancer_port,
        config.gateways.hosts.iter().copied().enumerate().map(server).collect::<String>()
    ))
}

/// The script at [`FAILOVER_WRAPPER`].
pub fn failover_wrapper(config: &SiteConfig) -> String {
    let bin = config.paths.bin.display();
    format!(
        "#!/bin/sh\n# By `forebay-site install`. SELinux does not confine it.\nexec \"{bin}/forebay-site\" failover \"$@\"\n"
    )
}

/// `keepalived.conf` for the gateway whose address `is_own`. Without `s3_addresses`, it is the same on every gateway.
/// The error names the setting that is missing.
pub fn keepalived(
    config: &SiteConfig,
    has_wrapper: bool,
    is_own: impl Fn(IpAddr) -> bool,
) -> Result<String, &'static str> {
    let Gateways { hosts, address, s3_addresses, interface } = &config.gateways;
    if (address.is_empty() && s3_addresses.is_empty()) || hosts.is_empty() {
        return Err("the gateways share no address: set [gateways] hosts, interface, and address or s3_addresses");
    }
    if config.s3.address().is_none() && config.share.is_empty() {
        return Err("the gateways serve nothing: set [s3] listen, or add a [[share]]");
    }
    let direct = format!("{}/forebay-site failover", config.paths.bin.display());
    let program = if has_wrapper { FAILOVER_WRAPPER } else { &direct };
    // Two sites on one network need different ids.
    let first = s3_addresses.first().filter(|_| address.is_empty()).map_or(address.clone(), IpAddr::to_string);
    let id = first.bytes().fold(0, |id: usize, byte| (id * 31 + usize::from(byte)) % 255);
    let mut text = "\
# keepalived.conf, by `forebay-site gen keepalived`: moves the gateways' addresses to those that work.
global_defs {
    enable_script_security
    script_user root
}
"
    .to_owned();
    if !address.is_empty() {
        text += &shared_address(&config.gateways, program, id + 1);
    }
    if s3_addresses.is_empty() {
        return Ok(text);
    }
    if !s3_addresses.iter().all(|address| config.s3.listens_at(*address)) {
        return Err(
            "the gateways would not answer at [gateways] s3_addresses: set [s3] listen to 0.0.0.0:PORT, or [::]:PORT for IPv6",
        );
    }
    let own = hosts.iter().position(|host| is_own(*host));
    let own =
        own.ok_or("this machine has no address of [gateways] hosts: with s3_addresses, run this on each gateway")?;
    text += &format!(
        "
vrrp_script forebay_check_s3 {{
    script \"{program} check-s3\"
    interval 2
    timeout 10
    fall 2
}}
"
    );
    for (at, floating) in s3_addresses.iter().enumerate() {
        // The next gateway in the list takes it, so that the addresses of two failed ones usually go to two others.
        let priority = 254 - (own + hosts.len() - at) % hosts.len();
        let (number, id) = (at + 1, (id + at + 1) % 255 + 1);
        text += &format!(
            "
vrrp_instance forebay_s3_{number} {{
    interface {interface}
    virtual_router_id {id}
    state BACKUP
    priority {priority}
    virtual_ipaddress {{
        {floating}
    }}
    track_script {{
        forebay_check_s3
    }}
}}
"
        );
    }
    Ok(text)
}

/// The settings for the address that one gateway has at a time.
fn shared_address(Gateways { address, interface, .. }: &Gateways, program: &str, id: usize) -> String {
    let [check, start, stop] = ["check", "start", "stop"].map(|step| format!("\"{program} {step}\""));
    format!(
        "
vrrp_script forebay_check {{
    script {check}
    interval 2
    timeout 10
    fall 3
}}

vrrp_instance forebay {{
    interface {interface}
    virtual_router_id {id}
    state BACKUP
    nopreempt
    virtual_ipaddress {{
        {address}
    }}
    track_script {{
        forebay_check
    }}
    # The shares' servers run only where the address is, so that NFS clients get a grace period to reclaim their locks.
    notify_master {start}
    notify_backup {stop}
    notify_fault {stop}
    notify_stop {stop}
}}
"
    )
}
