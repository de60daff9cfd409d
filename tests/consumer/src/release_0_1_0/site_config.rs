//! The exports of `forebay-site-config` in release 0.1.0.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use forebay_site_config::generate::Unit;
use forebay_site_config::{
    Backoff, Cluster, Commit, Difference, Endpoint, Fault, Flush, Gate, GateKind, Node, Notify, Paths, Retries,
    Seconds, SiteConfig, SiteError, Slurm, SlurmVersion, Socket, StageIn, StageOut, Storage, Store, differences,
    generate,
};
use serde::Serialize;

use crate::{Portable, Serde, Value, any};

fn use_backoff() {
    _ = Backoff { first: any::<Seconds>(), longest: any::<Seconds>() };
    implements!(Backoff: Serde + Value + Copy + TryFrom<(Seconds, Seconds), Error = String>);
    implements!((Seconds, Seconds): From<Backoff>);
    let _: fn(Backoff, u32) -> u64 = Backoff::wait_s;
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

fn use_node() {
    _ = Node { mount: any::<PathBuf>(), prolog_budget: any::<Seconds>() };
    implements!(Node: Serde + Value + Default);
}

fn use_notify() {
    // Release 0.2.0 added fields.
    _ = Notify { admin_comment: any::<bool>(), ..any() };
    implements!(Notify: Serde + Value + Default);
}

fn use_paths() {
    _ = Paths { libexec: any::<PathBuf>(), spank: any::<PathBuf>(), bin: any::<PathBuf>() };
    implements!(Paths: Serde + Value + Default);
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
    // Release 0.2.0 added fields.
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
        flush: any::<Flush>(),
        node: any::<Node>(),
        notify: any::<Notify>(),
        paths: any::<Paths>(),
        ..any()
    };
    implements!(SiteConfig: Serde + Value);
    const _: u32 = SiteConfig::SCHEMA;
    const _: &str = SiteConfig::DEFAULT_PATH;
    const _: &str = SiteConfig::PATH_VARIABLE;
    fn load(a: impl AsRef<Path>) -> Result<SiteConfig, SiteError> {
        SiteConfig::load(a)
    }
    let _: fn(&str, &Path) -> Result<SiteConfig, SiteError> = SiteConfig::parse;
    let _: fn() -> PathBuf = SiteConfig::default_path;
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

fn use_generate_unit() {
    _ = generate::Unit { name: any::<String>(), content: any::<String>(), hosts: any::<&'static str>() };
    implements!(Unit: Value + Serialize);
}

fn use_other_items() {
    let _: fn(&SiteConfig) -> Vec<Difference> = differences;
    let _: fn() -> String = generate::job_submit;
    let _: fn(&SiteConfig) -> String = generate::plugstack;
    let _: fn(&SiteConfig, SlurmVersion) -> String = generate::slurm_conf;
    let _: fn(&SiteConfig, &str) -> Vec<Unit> = generate::systemd;
}
