//! Per-job I/O, from a process on a mount to `forebay top`.

use std::time::Duration;

use forebay_tests::cluster::MOUNT;
use forebay_tests::{ClusterSettings, Mounted, User, wait};

#[test]
fn top_shows_the_bytes_of_each_job_and_user_on_all_nodes() {
    let at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.client(0).shell(&User::root(), &format!("install -d -m 777 {MOUNT}/all")).unwrap();
    let write_in_job = |place, user: User, arguments: &str| {
        // The shell outlives its command, as a job script does.
        let script = format!("dd if=/dev/zero status=none {arguments} && sleep 0.5; exit $?");
        let shell = at.client(place).command("/bin/bash").args(["-c", &script]).env("SLURM_JOB_ID", "41");
        shell.user(&user).run().unwrap();
    };
    write_in_job(0, User::alice(), &format!("of={MOUNT}/all/a bs=1M count=3"));
    write_in_job(1, User::alice(), &format!("of={MOUNT}/all/b bs=1M count=2"));
    write_in_job(0, User::bob(), &format!("of={MOUNT}/all/c bs=4k count=10"));
    let mut top = serde_json::Value::Null;
    let seen = wait::until_true("the job's writes in top", Duration::from_secs(60), || {
        top = at.cluster.ask(&["top"]).unwrap();
        let has = |nodes: u32, bytes: u64| {
            let mut rows = top["rows"].as_array().unwrap().iter();
            rows.any(|row| row["job"] == 41 && row["nodes"] == nodes && row["written_bytes"] == bytes)
        };
        has(2, 5 << 20) && has(1, 40 << 10)
    });
    assert!(seen.is_ok(), "{top}");
    let filesystems = at.cluster.ask(&["top", "--by", "filesystem"]).unwrap();
    assert_eq!(filesystems["rows"][0]["written_bytes"], (5 << 20) + (40 << 10), "{filesystems}");
}
