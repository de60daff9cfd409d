use std::time::Duration;

use forebay_wire::metrics::{CLIENT_DIRTY_BYTES, HOST_LATENCY_SECONDS};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

#[test]
fn label_values_stay_text() {
    let mut page = Page::default();
    page.add(CLIENT_DIRTY_BYTES, &[("filesystem", "a\"} 1\n\\\r")], 7);
    assert_eq!(page.into_text().lines().nth(2), Some(r#"forebay_client_dirty_bytes{filesystem="a\"} 1\n\\\\r"} 7"#));
}

#[test]
fn buckets_are_inclusive_and_cumulative() {
    let (histogram, mut page) = (Histogram::default(), Page::default());
    for us in [50, 51, 11_000_000] {
        histogram.record(Duration::from_micros(us));
    }
    page.add_latencies(HOST_LATENCY_SECONDS, &[], &histogram.latencies());
    let text = page.into_text();
    for end in ["\"0.00005\"} 1\n", "\"0.0001\"} 2\n", "\"10\"} 2\n", "\"+Inf\"} 3\n", "_sum 11.000101\n", "_count 3\n"]
    {
        assert!(text.contains(end), "{end} in {text}");
    }
}

#[tokio::test]
async fn only_get_metrics_is_served() {
    let listener = MetricsListener::bind(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.address().unwrap();
    assert!(MetricsListener::bind(address).await.unwrap_err().to_string().contains(&address.to_string()));
    tokio::spawn(listener.serve(|| async { Page::default() }));
    for (request, status) in [("GET /metrics", 200), ("GET /", 404), ("POST /metrics", 405)] {
        let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
        stream.write_all(format!("{request} HTTP/1.1\r\nHost: test\r\n\r\n").as_bytes()).await.unwrap();
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.unwrap();
        assert!(reply.starts_with(&format!("HTTP/1.1 {status} ")), "{request}: {reply}");
    }
}
