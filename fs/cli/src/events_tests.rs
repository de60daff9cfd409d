use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::time::Duration;

use forebay_admin::webhook::Webhook;
use forebay_client::{ClientOptions, Cluster};
use forebay_net::{ClusterKey, Role};
use forebay_testbed::{Plan, Testbed};
use serde_json::Value;

use super::*;

#[test]
fn since_takes_an_age_a_date_or_a_time() {
    assert_eq!(parse_since("2h", 10_000), Ok(2_800));
    assert_eq!(parse_since("1970-01-02", 0), Ok(86_400));
    assert_eq!(parse_since("1970-01-01T03:00:00+02:00", 0), Ok(3_600));
    assert!(parse_since("yesterday", 0).unwrap_err().contains("such as 2h"));
}

/// Answers the second POST with 503 and all others with 200, until a body contains `last`. Returns the bodies.
fn receive(listener: &TcpListener, last: &str) -> Vec<Value> {
    let mut bodies: Vec<Value> = Vec::new();
    loop {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let head: Vec<String> = (&mut stream).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
        assert_eq!(head[0], "POST /SECRET HTTP/1.1");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        let mut body = vec![0; length.parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        bodies.push(serde_json::from_slice(&body).unwrap());
        let status = if bodies.len() == 2 { "503 Busy" } else { "200 OK" };
        let reply = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
        stream.get_mut().write_all(reply.as_bytes()).unwrap();
        if bodies[bodies.len() - 1]["text"].as_str().unwrap().starts_with(last) {
            return bodies;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_resumes_in_order_after_a_refusal_and_a_restart() {
    let (world, dir) = (Testbed::start(Plan::THREE).await, tempfile::tempdir().unwrap());
    let cluster = world.cluster("admin");
    for message in ["first", "second", "last"] {
        events::record(&cluster, "ann@login1", Category::Job, Severity::Info, message).await.unwrap();
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/SECRET", listener.local_addr().unwrap());
    let receiver = std::thread::spawn(move || receive(&listener, "last"));
    let restarted = || Webhook::new(&url, dir.path().join("cursor.json")).unwrap();
    let refused = restarted().deliver(&cluster).await.unwrap_err().to_string();
    assert!(refused.contains("event 2 with 503"), "{refused}");
    // The receiver stops after "last", so an event of the cluster itself that follows would fail.
    let _ = restarted().deliver(&cluster).await;
    let bodies = receiver.join().unwrap();
    let numbers: Vec<u64> = bodies.iter().map(|body| body["sequence"].as_u64().unwrap()).collect();
    assert_eq!(numbers[..5], [1, 2, 2, 3, 4]);
    let last = &bodies[bodies.len() - 1];
    assert!(last["actor"] == "ann@login1" && last["category"] == "job" && last["missed"] == 0, "{last}");
    assert!(Webhook::new("ftp://127.0.0.1/SECRET", "unused").is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_error_does_not_show_the_url() {
    let (world, dir) = (Testbed::start(Plan::THREE).await, tempfile::tempdir().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/SECRET", listener.local_addr().unwrap());
    std::thread::spawn(move || drop(listener.accept()));
    let webhook = Webhook::new(&url, dir.path().join("cursor.json")).unwrap();
    let error = webhook.deliver(&world.cluster("admin")).await.unwrap_err().to_string();
    assert!(error.contains("cannot post") && !error.contains("SECRET"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failing_webhook_reports_why_until_it_delivers() {
    let (world, dir) = (Testbed::start(Plan::THREE).await, tempfile::tempdir().unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook =
        Webhook::new(&format!("http://{}/SECRET", listener.local_addr().unwrap()), dir.path().join("cursor")).unwrap();
    let (mut failure, cluster) = (webhook.failure(), world.cluster("admin"));
    events::record(&cluster, "ann", Category::Job, Severity::Info, "first").await.unwrap();
    tokio::spawn(webhook.run_with(cluster, Duration::ZERO));
    let listener = tokio::task::spawn_blocking(move || {
        drop(listener.accept());
        listener
    })
    .await
    .unwrap();
    let error = failure.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(error.contains("cannot post") && !error.contains("SECRET"), "{error}");
    std::thread::spawn(move || receive(&listener, "no event has this text"));
    failure.wait_for(Option::is_none).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_tells_of_a_cluster_that_is_down() {
    let (dir, silent_host) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let seeds = vec![silent_host.local_addr().unwrap().to_string()];
    let options = ClientOptions { timeout: Duration::from_millis(200), ..ClientOptions::default() };
    let cluster = Cluster::new(seeds, ClusterKey::from_bytes([1; 32]), Role::Client, "admin", options);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let webhook = Webhook::new(&format!("http://{}/SECRET", listener.local_addr().unwrap()), dir.path().join("cursor"));
    tokio::spawn(webhook.unwrap().run_with(cluster, Duration::ZERO));
    let bodies = tokio::task::spawn_blocking(move || receive(&listener, "the cluster does not respond")).await.unwrap();
    assert!(bodies.len() == 1 && bodies[0]["severity"] == "critical" && bodies[0]["sequence"] == 0, "{bodies:?}");
}

#[test]
fn webhook_url_comes_from_a_private_file_however_it_was_saved() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("webhook.url");
    let read = |text: &[u8], mode: u32| {
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
        Webhook::from_file(&path, "unused").err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!(read(b"\xef\xbb\xbfhttp://127.0.0.1/SECRET\r\n\r\n", 0o640), "");
    for (text, mode, cause) in [
        (&b"http://127.0.0.1/SECRET"[..], 0o644, "chmod 600"),
        (b"http://127.0.0.1/SECRET\nhttp://127.0.0.1/other", 0o600, "no HTTP URL"),
        (b"h\0t\0", 0o600, "UTF-8"),
        (&[b'h'; 9000], 0o600, "at most"),
    ] {
        let error = read(text, mode);
        assert!(error.contains(cause) && error.contains("webhook.url") && !error.contains("SECRET"), "{error}");
    }
}
