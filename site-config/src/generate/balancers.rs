//! Generates the settings of HAProxy and keepalived, which put several gateways behind one address.

use std::net::SocketAddr;

use crate::SiteConfig;

/// `haproxy.cfg` for the S3 gateways. The error names the setting that is missing.
pub fn haproxy(config: &SiteConfig) -> Result<String, &'static str> {
    let port = config.s3.address().ok_or("there is no S3 gateway: set [s3] listen")?.port();
    if config.gateways.hosts.is_empty() {
        return Err("no gateway is listed: set [gateways] hosts");
    }
    // With TLS it passes connections through, so that it needs no key and sees no data.
    let (mode, tls) = if config.s3.plain_http { ("http", "") } else { ("tcp", " check-ssl verify none") };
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
    bind :{}
    balance leastconn
    option httpchk GET /-/ready
    # A gateway accepts 256 connections from one address.
    default-server check{tls} inter 1s fall 2 rise 1 maxconn 240
{}",
        config.s3.balancer_port,
        config.gateways.hosts.iter().copied().enumerate().map(server).collect::<String>()
    ))
}

/// `keepalived.conf`, the same on every gateway. The error names the setting that is missing.
pub fn keepalived(config: &SiteConfig) -> Result<String, &'static str> {
    let (address, interface) = (&config.gateways.address, &config.gateways.interface);
    if address.is_empty() || config.gateways.hosts.is_empty() {
        return Err("the gateways share no address: set [gateways] hosts, address and interface");
    }
    if config.s3.address().is_none() && config.share.is_empty() {
        return Err("the gateways serve nothing: set [s3] listen, or add a [[share]]");
    }
    let command = |step| format!("\"{}/forebay-site failover {step}\"", config.paths.bin.display());
    let (check, start, stop) = (command("check"), command("start"), command("stop"));
    // Two sites on one network need different ids.
    let id = address.bytes().fold(0, |id: u32, byte| (id * 31 + u32::from(byte)) % 255) + 1;
    Ok(format!(
        "\
# keepalived.conf, by `forebay-site gen keepalived`: moves the gateways' address to one that works.
global_defs {{
    enable_script_security
    script_user root
}}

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
    ))
}
