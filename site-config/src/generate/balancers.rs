//! Generates the settings of HAProxy and keepalived, which put several gateways behind one address.

use std::net::SocketAddr;

use crate::{Additions, Share, SiteConfig};

/// The servers of the shares, as systemd names them.
pub(super) fn share_services(shares: &[Share]) -> Vec<&'static str> {
    let all = [(shares.iter().any(Share::has_nfs), "nfs-server"), (shares.iter().any(Share::has_smb), "smbd")];
    all.into_iter().filter_map(|(is_needed, name)| is_needed.then_some(name)).collect()
}

/// `haproxy.cfg` for the S3 gateways. The error names the setting that is missing.
pub fn haproxy(site: &Additions) -> Result<String, &'static str> {
    let port = site.s3.address().ok_or("there is no S3 gateway: set [s3] listen")?.port();
    if site.gateways.hosts.is_empty() {
        return Err("no gateway is listed: set [gateways] hosts");
    }
    // With TLS it passes connections through, so that it needs no key and sees no data.
    let (mode, tls) = if site.s3.plain_http { ("http", "") } else { ("tcp", " check-ssl verify none") };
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
        site.s3.balancer_port,
        site.gateways.hosts.iter().copied().enumerate().map(server).collect::<String>()
    ))
}

/// `keepalived.conf`, the same on every gateway. The error names the setting that is missing.
pub fn keepalived(config: &SiteConfig, site: &Additions) -> Result<String, &'static str> {
    let (address, interface) = (&site.gateways.address, &site.gateways.interface);
    let (services, s3) = (share_services(&site.share).join(" "), site.s3.address());
    if address.is_empty() || site.gateways.hosts.is_empty() {
        return Err("the gateways share no address: set [gateways] hosts, address and interface");
    }
    if s3.is_none() && services.is_empty() {
        return Err("the gateways serve nothing: set [s3] listen, or add a [[share]]");
    }
    let mut text = "# keepalived.conf, by `forebay-site gen keepalived`: moves the gateways' address to one that works.
global_defs {
    enable_script_security
    script_user root
}
"
    .to_owned();
    let mut of_shares = String::new();
    if !services.is_empty() {
        let check = format!("{}/forebay local status", config.paths.bin.display());
        text += &format!(
            "\nvrrp_script forebay_mount {{\n    script \"{check}\"\n    interval 2\n    timeout 10\n    fall 3\n}}\n"
        );
        // The servers run only where the address is, so that NFS clients get a grace period to reclaim their locks.
        of_shares = "    track_script {\n        forebay_mount\n    }\n".to_owned();
        for (state, verb) in [("master", "restart"), ("backup", "stop"), ("fault", "stop"), ("stop", "stop")] {
            of_shares += &format!("    notify_{state} \"/usr/bin/systemctl {verb} {services}\"\n");
        }
    }
    // Two sites on one network need different ids.
    let id = address.bytes().fold(0, |id: u32, byte| (id * 31 + u32::from(byte)) % 255) + 1;
    text += &format!(
        "
vrrp_instance forebay {{
    interface {interface}
    virtual_router_id {id}
    state BACKUP
    nopreempt
    virtual_ipaddress {{
        {address}
    }}
{of_shares}}}
"
    );
    if let Some(port) = s3.map(|listen| listen.port()) {
        let check = if site.s3.plain_http { "HTTP_GET" } else { "SSL_GET" };
        let server = |host| {
            let url = "url {\n                path /-/ready\n                status_code 200\n            }";
            format!("    real_server {host} {port} {{\n        {check} {{\n            {url}\n        }}\n    }}\n")
        };
        text += &format!(
            "
# LVS with tunnelling: replies go straight to the clients. Each gateway needs {address} on tunl0.
virtual_server {address} {port} {{
    protocol TCP
    lvs_sched lc
    lvs_method TUN
    delay_loop 2
{}}}
",
            site.gateways.hosts.iter().map(server).collect::<String>()
        );
    }
    Ok(text)
}
