//! The REST API over TLS, against `forebay dev`.

use std::time::Duration;

use forebay_tests::node::own_program;
use forebay_tests::{Daemon, Lab, Node, wait};
use serde_json::{Value, json};

pub const SOON: Duration = Duration::from_secs(90);
pub const ADMIN: &str = "/run/lab/disk/dev/admin";

/// Sends a request that verifies the certificate, and returns the status and the body of the reply.
pub fn call(node: &Node, token: &str, method: &str, url: &str, body: &str) -> (u16, Value) {
    let curl = node.command("curl").args(["-sS", "--cacert", &format!("{ADMIN}/admin.crt"), "-X", method, url]);
    let curl = curl.args(["-w", "\n%{http_code}", "-H", &format!("Authorization: Bearer {token}")]);
    let said = if body.is_empty() { curl } else { curl.args(["--data-binary", "@-"]).input(body) }.run().unwrap();
    let (body, status) = said.trim_end().rsplit_once('\n').unwrap();
    (status.parse().unwrap(), serde_json::from_str(body).unwrap())
}

/// Whether a value has the types and exactly the fields that a schema of the document describes.
fn fits(document: &Value, schema: &Value, value: &Value) -> bool {
    if let Some(path) = schema["$ref"].as_str() {
        return fits(document, document.pointer(&path[1..]).unwrap(), value);
    }
    if let Some(choices) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        return choices.iter().any(|choice| fits(document, choice, value));
    }
    let is =
        |kind: &str| schema["type"] == kind || schema["type"].as_array().is_some_and(|all| all.contains(&kind.into()));
    match value {
        Value::Null => is("null"),
        Value::Bool(_) => is("boolean"),
        Value::Number(number) => is("number") || (is("integer") && !number.is_f64()),
        Value::String(_) => is("string"),
        Value::Array(items) => is("array") && items.iter().all(|item| fits(document, &schema["items"], item)),
        Value::Object(fields) => {
            let field = |name: &str| schema["properties"].get(name).unwrap_or(&schema["additionalProperties"]);
            schema["required"].as_array().into_iter().flatten().all(|name| fields.contains_key(name.as_str().unwrap()))
                && fields.iter().all(|(name, value)| fits(document, field(name), value))
        }
    }
}

/// Waits for the daemon's line that starts with `start`, and returns the rest of it.
pub fn printed(daemon: &Daemon, start: &str) -> String {
    daemon.wait_log(start, SOON).unwrap();
    daemon.log_text().lines().find_map(|line| line.strip_prefix(start)).unwrap().to_owned()
}

#[test]
fn tokens_read_and_change_the_cluster_within_their_roles_and_limits() {
    let lab = Lab::builder().node("a").start().unwrap();
    let a = lab.node("a");
    a.command("mkdir").args(["-p", "/mnt/dev"]).run().unwrap();
    let dev = Daemon::start(&a, "forebayd-dev", |node: &Node| {
        let forebay = own_program(node, "forebay")?.args(["dev", "--drive-mib", "256"]);
        Ok(forebay.args(["--dir", "/run/lab/disk/dev", "--mount", "/mnt/dev"]))
    })
    .unwrap();
    let dashboard = printed(&dev, "dashboard: ");
    let (base, reader) = dashboard.split_once("#token=").unwrap();
    let token = |args: &[&str]| {
        let forebay = own_program(&a, "forebay").unwrap().args(["admin", "token"]).args(args);
        forebay.args(["--tokens", &format!("{ADMIN}/tokens.json")]).run().unwrap().trim().to_owned()
    };
    let admin = token(&["create", "ci", "--role", "admin"]);
    let api = |token: &str, method: &str, path: &str, body: &str| {
        call(&a, token, method, &format!("{base}api/v1/{path}"), body)
    };

    assert_eq!(api("wrong", "GET", "status", "").0, 401);
    assert_eq!(api(reader, "GET", "status", "").1["hosts"].as_array().unwrap().len(), 6);
    for path in ["alerts", "jobs/io", "drives", "scrub", "settings", "filesystems/dev/quotas?all=true"] {
        let (status, reply) = api(reader, "GET", path, "");
        assert_eq!(status, 200, "{path}: {reply}");
    }
    let document = api("none", "GET", "openapi.json", "").1;
    assert!(document["paths"]["/api/v1/filesystems"]["post"]["requestBody"].is_object(), "{document}");
    assert!(document["components"]["schemas"]["Status"].is_object(), "{document}");
    let snapshots = "filesystems/dev/snapshots";
    assert_eq!(api(&admin, "POST", snapshots, r#"{"name":"first"}"#).0, 200);
    assert_eq!(api(&admin, "PUT", "filesystems/dev/quotas", r#"{"user":"7","hard_limit":"1GiB"}"#).0, 200);
    assert_eq!(api(&admin, "DELETE", &format!("{snapshots}/none"), "").0, 404);
    for (path, methods) in document["paths"].as_object().unwrap() {
        let schema = |route: &Value| route["responses"]["200"]["content"]["application/json"]["schema"].clone();
        let is_typed = |route| ["$ref", "items", "anyOf"].iter().any(|key| schema(route).get(key).is_some());
        assert!(methods.as_object().unwrap().values().all(is_typed), "{path}");
        let path = path.replace("/api/v1/", "").replace("{fs}", "dev");
        // The other routes need a stager, or another name.
        if methods["get"].is_object()
            && !path.contains('{')
            && !["jobs", "datasets", "links", "workspaces"].contains(&path.as_str())
        {
            let (status, reply) = api(reader, "GET", &path, "");
            assert!(status == 200 && fits(&document, &schema(&methods["get"]), &reply), "{path}: {reply}");
        }
    }

    assert_eq!(api(reader, "POST", "filesystems", r#"{"name":"second"}"#).0, 403);
    assert_eq!(api(&admin, "POST", "filesystems", r#"{"name":"second"}"#).0, 200);
    assert!(api(reader, "GET", "filesystems", "").1.to_string().contains("\"second\""));
    assert_eq!(api(&admin, "PATCH", "settings", r#"{"rebuild_delay":"7m"}"#).1["rebuild_delay_ms"], 420_000);
    let (status, refusal) = api(&admin, "PUT", "hosts/absent/drain", "");
    assert!(status == 404 && refusal["error"].as_str().unwrap().contains("absent"), "{refusal}");
    for path in ["filesystems/absent", "filesystems/absent/quotas", "filesystems/absent/tiers"] {
        assert_eq!(api(reader, "GET", path, "").0, 404, "{path}");
    }
    let events = api(reader, "GET", "events?category=access", "").1.to_string();
    for text in ["token:ci", "requested: fs create second", "failed: cluster host drain absent"] {
        assert!(events.contains(text), "{text}: {events}");
    }

    let credentials = "credential_process = /bin/true";
    let tier =
        json!({ "name": "t", "url": "s3://b", "endpoint": [base], "credentials": credentials, "no_check": true });
    let (status, refusal) = api(&admin, "POST", "filesystems/dev/tiers", &tier.to_string());
    assert!(status == 400 && refusal.to_string().contains("credential_process"), "{refusal}");
    assert_eq!(api(&admin, "POST", "filesystems", &" ".repeat((64 << 10) + 1)).0, 413);
    let has_rates = || api(reader, "GET", "history", "").1["rates"][0].is_object();
    wait::until_true("the history has a rate", SOON, has_rates).unwrap();
    token(&["revoke", "ci"]);
    assert_eq!(api(&admin, "GET", "status", "").0, 401);

    let site = format!(
        "schema = 1\n[cluster]\nname = 'c'\n[storage]\nhosts = ['127.0.0.1:7440']\nfilesystem = 'dev'\n\
         key_file = '{ADMIN}/../cluster.key'\n[admin]\nlisten = '127.0.0.1:0'\ncertificate = '{ADMIN}/admin.crt'\n\
         key = '{ADMIN}/admin.key'\ntokens = '{ADMIN}/tokens.json'\nstate = '{ADMIN}/second'\nrequests_per_minute = 1\n"
    );
    a.command("tee").arg("/run/lab/disk/site.toml").input(site).run().unwrap();
    let served = Daemon::start(&a, "forebay-admin", |node: &Node| {
        Ok(own_program(node, "forebay")?.args(["--site", "/run/lab/disk/site.toml", "admin", "serve"]))
    })
    .unwrap();
    let url = printed(&served, "serving ") + "api/v1/history";
    assert_eq!([(); 2].map(|()| call(&a, reader, "GET", &url, "").0), [200, 429]);
    assert!(served.stop(SOON).unwrap().success());
}
