//! The exports that `forebay-site-config` gained in release 0.3.0.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};

use forebay_site_config::{
    Additions, Admin, Difference, Gateways, IoLimit, Ldap, LdapRole, Protocol, S3, Seconds, Share, SiteConfig,
    SiteError, Size, Workspaces, generate,
};

use crate::{Serde, Value, any};

fn use_additions() {
    let _: Workspaces = any::<Additions>().workspace;
    let _: Ldap = any::<Additions>().ldap;
    let _: Vec<LdapRole> = any::<Additions>().ldap_role;
    let _: Vec<IoLimit> = any::<Additions>().io_limit;
    let _: S3 = any::<Additions>().s3;
    let _: Vec<Share> = any::<Additions>().share;
    let _: Gateways = any::<Additions>().gateways;
    implements!(Additions: Value + Default + Serde);
    fn load(a: impl AsRef<Path>) -> Result<Additions, SiteError> {
        Additions::load(a)
    }
    let _: for<'a> fn(&'a Additions, &str) -> Option<&'a IoLimit> = Additions::io_limit_of;
    let _: fn(&Additions) -> Vec<Difference> = Additions::differences;
}

fn use_admin() {
    let _: fn(&Admin) -> Option<&Path> = Admin::webhook_file;
    let _: fn(&Admin) -> Option<String> = Admin::webhook_warning;
}

fn use_gateways() {
    let _: Vec<IpAddr> = any::<Gateways>().hosts;
    let _: String = any::<Gateways>().address;
    let _: String = any::<Gateways>().interface;
    implements!(Gateways: Value + Default + Serde);
}

fn use_io_limit() {
    let _: Vec<String> = any::<IoLimit>().partitions;
    let _: Option<Size> = any::<IoLimit>().bandwidth;
    let _: Option<u64> = any::<IoLimit>().operations;
    implements!(IoLimit: Value + Default + Serde);
}

fn use_ldap() {
    let _: String = any::<Ldap>().url;
    let _: PathBuf = any::<Ldap>().ca_file;
    let _: String = any::<Ldap>().bind_dn;
    let _: PathBuf = any::<Ldap>().bind_password_file;
    let _: String = any::<Ldap>().user_base;
    let _: String = any::<Ldap>().user_filter;
    let _: String = any::<Ldap>().group_filter;
    implements!(Ldap: Value + Serde + Default);
}

fn use_ldap_role() {
    let _: String = any::<LdapRole>().group;
    let _: String = any::<LdapRole>().role;
    let _: String = any::<LdapRole>().organization;
    implements!(LdapRole: Value + Serde);
}

fn use_protocol() {
    _ = [Protocol::Nfs, Protocol::Nfs3, Protocol::Smb];
    implements!(Protocol: Value + Copy + Serde);
}

fn use_s3() {
    let _: String = any::<S3>().listen;
    let _: PathBuf = any::<S3>().certificate;
    let _: PathBuf = any::<S3>().private_key;
    let _: bool = any::<S3>().plain_http;
    let _: String = any::<S3>().domain;
    let _: String = any::<S3>().new_buckets;
    let _: String = any::<S3>().umask;
    let _: NonZeroU16 = any::<S3>().metrics_port;
    let _: NonZeroU16 = any::<S3>().balancer_port;
    implements!(S3: Value + Serde + Default);
    let _: fn(&S3) -> Option<SocketAddr> = S3::address;
    let _: fn(&S3) -> Option<(&str, &str)> = S3::place_of_new_buckets;
    let _: fn(&S3) -> Option<u16> = S3::umask_bits;
    let _: fn(&S3) -> Option<(&'static str, &'static str, &'static str)> = S3::impossible;
}

fn use_share() {
    let _: String = any::<Share>().name;
    let _: String = any::<Share>().path;
    let _: Vec<Protocol> = any::<Share>().protocols;
    let _: Vec<String> = any::<Share>().clients;
    let _: bool = any::<Share>().read_only;
    let _: bool = any::<Share>().root_squash;
    let _: String = any::<Share>().security;
    implements!(Share: Value + Serde + Default);
    let _: fn(&Share) -> bool = Share::has_nfs;
    let _: fn(&Share) -> bool = Share::has_smb;
}

fn use_size() {
    _ = Size(any::<u64>());
    implements!(Size: Value + Copy + Serde);
    implements!(Size: TryFrom<String, Error = String>);
    implements!(String: From<Size>);
}

fn use_workspaces() {
    let _: u32 = any::<Workspaces>().per_user;
    let _: Size = any::<Workspaces>().max_size;
    let _: Seconds = any::<Workspaces>().lifetime;
    let _: Seconds = any::<Workspaces>().max_lifetime;
    let _: Seconds = any::<Workspaces>().remind;
    let _: Seconds = any::<Workspaces>().grace;
    implements!(Workspaces: Value + Serde + Default);
}

fn use_generate() {
    let _: fn() -> String = generate::burst_buffer_conf;
    let _: fn(&Additions) -> Result<String, &'static str> = generate::haproxy;
    let _: fn(&SiteConfig, &Additions) -> Result<String, &'static str> = generate::keepalived;
    let _: fn(&SiteConfig) -> String = generate::helm_values;
    let _: fn(&SiteConfig) -> String = generate::burst_buffer;
    let _: fn(&SiteConfig, &Additions) -> Vec<(String, String)> = generate::prometheus_with_gateways;
    let _: fn(&SiteConfig, &[Share]) -> String = generate::exports;
    let _: fn(&SiteConfig, &[Share]) -> String = generate::nfs_conf;
    let _: fn() -> String = generate::nfs_sysctl;
    let _: fn(&SiteConfig, &[Share]) -> String = generate::smb_conf;
    let _: fn(&SiteConfig, &Additions, &str) -> Vec<generate::Unit> = generate::gateway_units;
    let _: fn(&SiteConfig) -> generate::Unit = generate::block_unit;
}
