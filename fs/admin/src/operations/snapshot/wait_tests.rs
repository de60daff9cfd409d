use forebay_testbed::{Plan, Testbed};

use super::*;
use crate::api::Request;
use crate::operations::exit;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_wait_says_why_and_that_the_work_goes_on() {
    let bed = Testbed::start(Plan::THREE).await;
    let (cluster, request) = (bed.cluster("admin"), Request::default());
    let (brief, endless) = (Wait { timeout: Some(0) }, Wait { timeout: None });

    let expired = brief.until_done(&cluster, "the restore", pending(), &request).await.unwrap_err();
    let text = expired.to_string();
    assert!(text.contains("the restore is waiting for the metadata shards") && text.contains("goes on"), "{text}");
    assert_eq!(exit::code(&expired), 7);

    let unreachable = async { Err(ClientError::TimedOut { timeout_ms: 1, reason: "no leader".into() }) };
    let lost = endless.until_done(&cluster, "the restore", unreachable, &request).await.unwrap_err();
    assert!(lost.to_string().contains("the restore has begun and goes on"), "{lost}");
    assert_eq!(exit::code(&lost), 8);

    let mut hosts = cluster.current_map().await.unwrap().hosts.clone();
    for host in &mut hosts {
        host.state = HostState::Up;
    }
    assert_eq!(describe(&hosts, None), "the metadata shards (all hosts are up)");
    assert_eq!(describe(&hosts, Some(&[])), "the nodes to store their writes (all hosts are up)");
    hosts[1].state = HostState::Down;
    let shards = format!("the metadata shards (hosts that are down: {}; see 'forebay status')", hosts[1].name);
    assert_eq!(describe(&hosts, Some(&[])), shards);
    assert_eq!(describe(&hosts, Some(&["n1".into()])), "the nodes to store their writes (silent nodes: n1)");
}

#[tokio::test]
async fn the_timeout_also_ends_the_requests_before_the_work() {
    let (wait, silence) = (Wait { timeout: Some(0) }, pending::<Result<(), ClientError>>);
    let (check, start) = tokio::join!(wait.limit_check(silence()), wait.limit_start(silence()));
    let check = check.unwrap_err();
    assert!(check.to_string().contains("nothing has begun") && exit::code(&check) == 8, "{check}");
    assert!(start.unwrap_err().to_string().contains("may still begin"));
}
