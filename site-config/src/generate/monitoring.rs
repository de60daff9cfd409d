//! Generates Prometheus's scrape settings and alert rules, and a Grafana dashboard.

use std::net::IpAddr;

use serde_json::{Value, json};

use crate::schema::SiteConfig;

/// The threshold of `forebay alerts` for space that is nearly full.
const NEARLY_FULL_PERCENT: u8 = 93;
/// The dashboard's panels: title, unit, legend and query. `{}` stands for the selector of the cluster.
const PANELS: [[&str; 4]; 17] = [
    ["Throughput of hosts", "Bps", "{{operation}}", "sum by (operation) (rate(forebay_host_io_bytes_total{}[2m]))"],
    ["Operations", "ops", "{{operation}}", "sum by (operation) (rate(forebay_host_latency_seconds_count{}[2m]))"],
    [
        "Latency, 99th percentile",
        "s",
        "{{operation}}",
        "histogram_quantile(0.99, sum by (operation, le) (rate(forebay_host_latency_seconds_bucket{}[2m])))",
    ],
    ["Throughput of clients", "Bps", "{{operation}}", "sum by (operation) (rate(forebay_client_io_bytes_total{}[2m]))"],
    [
        "Latency of clients, 99th percentile",
        "s",
        "{{operation}}",
        "histogram_quantile(0.99, sum by (operation, le) (rate(forebay_client_latency_seconds_bucket{}[2m])))",
    ],
    ["Jobs by bytes", "Bps", "{{slurm_job}}", "topk(10, sum by (slurm_job) (rate(forebay_job_io_bytes_total{}[2m])))"],
    [
        "Jobs by operations",
        "ops",
        "{{slurm_job}}",
        "topk(10, sum by (slurm_job) (rate(forebay_job_operations_total{}[2m])))",
    ],
    ["Hot data, with parity", "bytes", "used", "max(forebay_cluster_capacity_bytes{} - forebay_cluster_free_bytes{})"],
    ["Free space", "bytes", "{{class}}", "max by (class) (forebay_cluster_available_bytes{})"],
    ["Cold data", "bytes", "{{filesystem}}", "max by (filesystem) (forebay_cluster_cold_bytes{})"],
    ["Hosts down", "short", "down", "sum(1 - forebay_cluster_host_up{})"],
    ["Drives down", "short", "down", "sum(1 - forebay_cluster_drive_up{})"],
    ["Left to rebuild", "bytes", "left", "max(forebay_cluster_rebuild_remaining_bytes{})"],
    ["Jobs in the stager", "short", "{{phase}}", "sum by (phase) (forebay_stager_jobs{})"],
    ["Staged bytes", "Bps", "{{direction}}", "sum by (direction) (rate(forebay_stager_staged_bytes_total{}[2m]))"],
    ["Staged files", "ops", "{{direction}}", "sum by (direction) (rate(forebay_stager_staged_files_total{}[2m]))"],
    ["Left to stage", "bytes", "{{direction}}", "sum by (direction) (forebay_stager_remaining_bytes{})"],
];

/// Returns the names and contents of Prometheus's files.
pub fn prometheus(config: &SiteConfig) -> Vec<(String, String)> {
    let in_url = |host: &IpAddr| if host.is_ipv6() { format!("[{host}]") } else { host.to_string() };
    let gateways: Vec<String> = config.gateways.hosts.iter().map(in_url).collect();
    let gateways = gateways.iter().map(String::as_str).collect();
    let s3 = config.s3.address().map(|_| ("s3", config.s3.metrics_port, gateways));
    let metrics = &config.metrics;
    let mut hosts: Vec<&str> = config.storage.hosts.iter().map(|endpoint| endpoint.host.as_str()).collect();
    hosts.sort_unstable();
    hosts.dedup();
    let stager = config.remote.host.split(',').map(str::trim).filter(|host| *host != "auto").collect();
    let mut text = "\
# forebay-scrape.yml: scrape settings, by `forebay-site gen prometheus`. Merge them into prometheus.yml.
# List further targets in the files that file_sd_configs names, as in: [{targets: [\"node1:9441\"]}]
rule_files: [forebay-rules.yml]
scrape_configs:
"
    .to_owned();
    let daemons = [
        ("host", metrics.host_port, hosts),
        ("client", metrics.client_port, vec![]),
        ("stager", metrics.stager_port, stager),
    ];
    for (role, port, known) in daemons.into_iter().chain(s3) {
        // JSON is valid YAML, and quotes any name.
        let targets: Value = known.iter().map(|host| format!("{host}:{port}")).collect();
        let cluster = json!(config.cluster.name);
        text.push_str(&format!(
            "  - job_name: forebay-{role}
    scrape_interval: 15s
    static_configs:
      - targets: {targets}
    file_sd_configs:
      - files: [forebay-{role}-targets*.yml] # port {port}
    relabel_configs:
      - target_label: cluster
        replacement: {cluster}
"
        ));
    }
    // A healthy cache fills up to its high watermark.
    let full = (config.cache.high.0 + 1).clamp(NEARLY_FULL_PERCENT, 99).to_string();
    let rules = format!("---\n{}", include_str!("rules.yml").replace("FULL_PERCENT", &full));
    vec![("forebay-scrape.yml".to_owned(), text), ("forebay-rules.yml".to_owned(), rules)]
}

/// Returns a Grafana dashboard as JSON.
pub fn grafana(config: &SiteConfig) -> String {
    let selector = format!("{{cluster={}}}", json!(config.cluster.name));
    let panel = |(at, [title, unit, legend, query]): (usize, [&str; 4])| {
        json!({
            "id": at + 1, "type": "timeseries", "title": title,
            "datasource": { "type": "prometheus", "uid": "${source}" },
            "gridPos": { "x": at % 3 * 8, "y": at / 3 * 8, "w": 8, "h": 8 },
            "fieldConfig": { "defaults": { "unit": unit, "min": 0 }, "overrides": [] },
            "targets": [{ "refId": "A", "expr": query.replace("{}", &selector), "legendFormat": legend }],
        })
    };
    let dashboard = json!({
        "title": format!("Forebay {}", config.cluster.name), "schemaVersion": 36, "refresh": "30s",
        "time": { "from": "now-3h", "to": "now" },
        "templating": { "list": [{ "name": "source", "type": "datasource", "query": "prometheus" }] },
        "panels": PANELS.into_iter().enumerate().map(panel).collect::<Vec<_>>(),
    });
    format!("{dashboard:#}\n")
}
