//! The exports of `forebay-site-config` in release 0.2.0.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use forebay_directive::{ExpandError, Uri};
use forebay_site_config::generate::{Change, Merged, SitePolicy, SlurmSettings, Unit};
use forebay_site_config::{
    AccessRule, Admin, Backoff, Breaker, Bypass, Cache, Cluster, Commit, DatasetMount, Difference, Endpoint, Fault,
    Flush, Gate, GateKind, Limits, Metrics, Mount, Node, Notify, PathRule, Paths, Percent, Prestage, Rdma, Remote,
    Retries, Seconds, SiteConfig, SiteError, Slurm, SlurmVersion, Socket, StageIn, StageOut, Storage, Store,
    differences, generate, open_tier_warning,
};
use serde::Serialize;

use crate::{Portable, Serde, Value, any};

fn use_access_rule() {
    _ = AccessRule {
        tier: any::<String>(),
        users: any::<Vec<String>>(),
        groups: any::<Vec<String>>(),
        read: any::<Vec<String>>(),
        write: any::<Vec<String>>(),
    };
    implements!(AccessRule: Serde + Value + Default);
    let _: fn(&AccessRule) -> String = AccessRule::root;
}

fn use_admin() {
    _ = Admin {
        listen: any::<String>(),
        certificate: any::<PathBuf>(),
        key: any::<PathBuf>(),
        tokens: any::<PathBuf>(),
        state: any::<PathBuf>(),
        webhook: any::<String>(),
        requests_per_minute: any::<u32>(),
    };
    implements!(Admin: Serde + Value + Default);
    let _: fn(&Admin) -> bool = Admin::is_on;
    let _: fn(&Admin) -> Option<SocketAddr> = Admin::address;
}

fn use_backoff() {
    _ = Backoff { first: any::<Seconds>(), longest: any::<Seconds>() };
    implements!(Backoff: Serde + Value + Copy + TryFrom<(Seconds, Seconds), Error = String>);
    implements!((Seconds, Seconds): From<Backoff>);
    let _: fn(Backoff, u32) -> u64 = Backoff::wait_s;
}

fn use_breaker() {
    _ = Breaker { window: any::<Seconds>(), max_drains: any::<u32>(), same_cause: any::<u32>() };
    implements!(Breaker: Serde + Value + Default);
}

fn use_bypass() {
    _ = Bypass {
        preload: any::<bool>(),
        library: any::<PathBuf>(),
        dataset_mount: any::<DatasetMount>(),
        rdma: any::<Rdma>(),
    };
    implements!(Bypass: Serde + Value + Default);
}

fn use_cache() {
    _ = Cache {
        high: any::<Percent>(),
        low: any::<Percent>(),
        pin_horizon: any::<Seconds>(),
        keep_names: any::<Seconds>(),
    };
    implements!(Cache: Serde + Value + Default);
}

fn use_cluster() {
    _ = Cluster { name: any::<String>(), slurm: any::<SlurmVersion>() };
    implements!(Cluster: Serde + Value);
}

fn use_commit() {
    match any::<Commit>() {
        Commit::ManifestLast => {}
    }
    _ = any::<Commit>() as isize;
    implements!(Commit: Serde + Value + Copy);
}

fn use_dataset_mount() {
    match any::<DatasetMount>() {
        DatasetMount::Auto | DatasetMount::Off | DatasetMount::At(..) => {}
    }
    _ = DatasetMount::At(any::<PathBuf>());
    implements!(DatasetMount: Serde + Value + TryFrom<String, Error = String>);
    implements!(String: From<DatasetMount>);
}

fn use_difference() {
    _ = Difference { key: any::<String>(), default: any::<serde_json::Value>(), value: any::<serde_json::Value>() };
    implements!(Difference: Portable + Clone + PartialEq + Debug + Serialize);
}

fn use_endpoint() {
    _ = Endpoint { host: any::<String>(), port: any::<u16>() };
    implements!(Endpoint: Serde + Value + FromStr<Err = String> + TryFrom<String, Error = String> + Display);
    implements!(String: From<Endpoint>);
}

fn use_fault() {
    _ = Fault {
        line: any::<u32>(),
        column: any::<u32>(),
        key: any::<String>(),
        text: any::<String>(),
        remedy: any::<String>(),
    };
    implements!(Fault: Value + Error + Display + Serialize);
}

fn use_flush() {
    _ = Flush { epilog_budget: any::<Seconds>() };
    implements!(Flush: Serde + Value + Default);
}

fn use_gate() {
    _ = Gate { default: any::<GateKind>(), hold_max: any::<Seconds>() };
    implements!(Gate: Serde + Value + Default);
}

fn use_gate_kind() {
    match any::<GateKind>() {
        GateKind::Auto | GateKind::Hold | GateKind::Lazy => {}
    }
    _ = any::<GateKind>() as isize;
    implements!(GateKind: Serde + Value + Copy);
}

fn use_limits() {
    _ = Limits { pinned_per_user: any::<Percent>() };
    implements!(Limits: Serde + Value + Default);
}

fn use_metrics() {
    _ = Metrics {
        enabled: any::<bool>(),
        address: any::<IpAddr>(),
        host_port: any::<NonZeroU16>(),
        client_port: any::<NonZeroU16>(),
        stager_port: any::<NonZeroU16>(),
    };
    implements!(Metrics: Serde + Value + Default);
    let _: fn(&Metrics, NonZeroU16) -> Option<SocketAddr> = Metrics::at;
}

fn use_mount() {
    _ = Mount { auto: any::<bool>(), required: any::<bool>(), unmount_idle: any::<bool>(), options: any::<String>() };
    implements!(Mount: Serde + Value + Default);
}

fn use_node() {
    _ = Node { mount: any::<PathBuf>(), prolog_budget: any::<Seconds>() };
    implements!(Node: Serde + Value + Default);
}

fn use_notify() {
    _ = Notify { admin_comment: any::<bool>(), mail: any::<bool>(), accounting: any::<bool>() };
    implements!(Notify: Serde + Value + Default);
}

fn use_path_rule() {
    implements!(PathRule: Serde + Value);
    let _: fn(&PathRule, u32, &str) -> Result<String, ExpandError> = PathRule::path;
    let _: fn(&PathRule) -> bool = PathRule::recalls;
    let _: fn(&PathRule) -> Option<Uri> = PathRule::export;
    let _: fn(&PathRule) -> bool = PathRule::overwrites;
    let _: fn(&PathRule) -> Option<&str> = PathRule::evict;
}

fn use_paths() {
    _ = Paths { libexec: any::<PathBuf>(), spank: any::<PathBuf>(), bin: any::<PathBuf>() };
    implements!(Paths: Serde + Value + Default);
}

fn use_percent() {
    _ = Percent(any::<u8>());
    implements!(Percent: Serde + Value + Copy + PartialOrd + Ord + TryFrom<f64, Error = String>);
    implements!(f64: From<Percent>);
}

fn use_prestage() {
    _ = Prestage {
        source: any::<String>(),
        include: any::<Vec<String>>(),
        exclude: any::<Vec<String>>(),
        refresh: any::<Seconds>(),
        user: any::<String>(),
    };
    implements!(Prestage: Serde + Value + Default);
}

fn use_rdma() {
    match any::<Rdma>() {
        Rdma::Auto | Rdma::Off | Rdma::Require => {}
    }
    _ = any::<Rdma>() as isize;
    implements!(Rdma: Serde + Value + Copy);
}

fn use_remote() {
    _ = Remote { enabled: any::<bool>(), host: any::<String>(), port: any::<u16>(), munge: any::<PathBuf>() };
    implements!(Remote: Serde + Value + Default);
}

fn use_retries() {
    match any::<Retries>() {
        Retries::Forever | Retries::AtMost(..) => {}
    }
    _ = Retries::AtMost(any::<u32>());
    implements!(Retries: Serde + Value + Copy);
}

fn use_seconds() {
    _ = Seconds(any::<u64>());
    implements!(Seconds: Serde + Value + Copy + PartialOrd + Ord + TryFrom<String, Error = String> + Display);
    implements!(String: From<Seconds>);
    let _: fn(Seconds) -> Duration = Seconds::duration;
}

fn use_site_config() {
    _ = SiteConfig {
        schema: any::<u32>(),
        cluster: any::<Cluster>(),
        storage: any::<Storage>(),
        socket: any::<Socket>(),
        store: any::<Store>(),
        slurm: any::<Slurm>(),
        gate: any::<Gate>(),
        stage_in: any::<StageIn>(),
        stage_out: any::<StageOut>(),
        cache: any::<Cache>(),
        limits: any::<Limits>(),
        prestage: any::<Vec<Prestage>>(),
        flush: any::<Flush>(),
        node: any::<Node>(),
        notify: any::<Notify>(),
        paths: any::<Paths>(),
        bypass: any::<Bypass>(),
        remote: any::<Remote>(),
        access: any::<Vec<AccessRule>>(),
        mount: any::<Mount>(),
        admin: any::<Admin>(),
        metrics: any::<Metrics>(),
        breaker: any::<Breaker>(),
        path_rule: any::<Vec<PathRule>>(),
    };
    implements!(SiteConfig: Serde + Value);
    let _: fn(&SiteConfig) -> Vec<String> = SiteConfig::access_warnings;
    let _: fn(&SiteConfig, &str) -> Option<String> = SiteConfig::open_tier_warning;
    let _: fn(&SiteConfig) -> String = SiteConfig::mount_source;
    let _: fn(&SiteConfig) -> String = SiteConfig::mount_options;
    const _: u32 = SiteConfig::SCHEMA;
    const _: u64 = SiteConfig::MAX_MIB;
    const _: &str = SiteConfig::DEFAULT_PATH;
    const _: &str = SiteConfig::PATH_VARIABLE;
    fn load(a: impl AsRef<Path>) -> Result<SiteConfig, SiteError> {
        SiteConfig::load(a)
    }
    let _: fn(&str, &Path) -> Result<SiteConfig, SiteError> = SiteConfig::parse;
    let _: fn() -> PathBuf = SiteConfig::default_path;
    let _: fn(&SiteConfig) -> Option<PathBuf> = SiteConfig::dataset_mount;
}

fn use_site_error() {
    match any::<SiteError>() {
        SiteError::Unreadable { .. } | SiteError::Refused { .. } => {}
    }
    _ = SiteError::Unreadable { path: any::<PathBuf>(), reason: any::<std::io::Error>() };
    _ = SiteError::Refused { path: any::<PathBuf>(), faults: any::<Vec<Fault>>() };
    implements!(SiteError: Portable + Debug + Error + Display);
}

fn use_slurm() {
    _ = Slurm {
        poll: any::<Seconds>(),
        comment_min_interval: any::<Seconds>(),
        squeue: any::<PathBuf>(),
        scontrol: any::<PathBuf>(),
        conf: any::<PathBuf>(),
    };
    implements!(Slurm: Serde + Value + Default);
}

fn use_slurm_version() {
    match any::<SlurmVersion>() {
        SlurmVersion::Auto | SlurmVersion::Release(..) => {}
    }
    _ = SlurmVersion::Release(any::<u16>(), any::<u16>());
    implements!(SlurmVersion: Serde + Value + Copy + PartialOrd + Ord + Default + TryFrom<String, Error = String>);
    implements!(SlurmVersion: Display);
    implements!(String: From<SlurmVersion>);
    const _: SlurmVersion = SlurmVersion::OLDEST;
    let _: fn(&str) -> Option<SlurmVersion> = SlurmVersion::find_in;
}

fn use_socket() {
    _ = Socket { stagerd: any::<PathBuf>(), node: any::<PathBuf>() };
    implements!(Socket: Serde + Value + Default);
}

fn use_stage_in() {
    _ = StageIn {
        max_transfers: any::<u32>(),
        retries: any::<Retries>(),
        backoff: any::<Backoff>(),
        give_up: any::<Seconds>(),
    };
    implements!(StageIn: Serde + Value + Default);
}

fn use_stage_out() {
    _ = StageOut {
        retries: any::<Retries>(),
        backoff: any::<Backoff>(),
        park_after: any::<Seconds>(),
        keep_parked: any::<Seconds>(),
        commit: any::<Commit>(),
    };
    implements!(StageOut: Serde + Value + Default);
}

fn use_storage() {
    _ = Storage { hosts: any::<Vec<Endpoint>>(), filesystem: any::<String>(), key_file: any::<PathBuf>() };
    implements!(Storage: Serde + Value);
}

fn use_store() {
    _ = Store { journal: any::<PathBuf>() };
    implements!(Store: Serde + Value + Default);
}

fn use_generate_change() {
    _ = generate::Change { key: any::<String>(), value: any::<String>(), required: any::<bool>() };
    implements!(Change: Value);
}

fn use_generate_merged() {
    _ = generate::Merged {
        text: any::<String>(),
        changes: any::<Vec<Change>>(),
        manual_steps: any::<Vec<String>>(),
        notes: any::<Vec<String>>(),
    };
    implements!(Merged: Value + Default);
}

fn use_generate_site_policy() {
    match any::<generate::SitePolicy>() {
        generate::SitePolicy::Extend | generate::SitePolicy::Keep => {}
    }
    _ = any::<generate::SitePolicy>() as isize;
    implements!(SitePolicy: Value + Copy);
}

fn use_generate_slurm_settings() {
    implements!(SlurmSettings: Value + Default);
    let _: fn(&str) -> SlurmSettings = generate::SlurmSettings::parse;
    let _: for<'s> fn(&'s SlurmSettings, &str) -> &'s [String] = generate::SlurmSettings::all;
    let _: for<'s> fn(&'s SlurmSettings, &str) -> Option<&'s str> = generate::SlurmSettings::get;
    let _: fn(&SlurmSettings) -> Option<SlurmVersion> = generate::SlurmSettings::version;
}

fn use_generate_unit() {
    _ = generate::Unit { name: any::<String>(), content: any::<String>(), hosts: any::<&'static str>() };
    implements!(Unit: Value + Serialize);
}

fn use_other_items() {
    let _: fn(&SiteConfig) -> Vec<Difference> = differences;
    let _: fn(&SiteConfig) -> String = generate::apptainer;
    let _: fn(&SiteConfig) -> String = generate::enroot;
    let _: fn(&SiteConfig) -> String = generate::grafana;
    let _: fn() -> String = generate::job_submit;
    let _: fn() -> String = generate::job_submit_module;
    let _: fn(&SiteConfig, SlurmVersion, &SlurmSettings, SitePolicy, &dyn Fn(&str, &str) -> bool) -> Merged =
        generate::merge_slurm_conf;
    let _: fn(&SiteConfig) -> String = generate::plugstack;
    let _: fn(&SiteConfig) -> Vec<(String, String)> = generate::prometheus;
    let _: fn(&SiteConfig, SlurmVersion) -> String = generate::slurm_conf;
    let _: fn(&SiteConfig, &str) -> Vec<Unit> = generate::systemd;
    let _: fn(&str) -> String = open_tier_warning;
}
