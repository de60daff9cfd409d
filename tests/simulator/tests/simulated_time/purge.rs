//! Purging goes on through failovers, and no wrong clock hastens it.

use std::time::Duration;

use forebay_client::Filesystem;
use forebay_purge::requests;
use forebay_purge::store::Store;
use forebay_testbed::directories::{directory, directory_of, leader, make, names, read};
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, Testbed};
use forebay_types::{ByteRange, Cred, ShardId};
use forebay_wire::meta::{RenameHow, SetAttr, XattrWhen};
use forebay_wire::purge::{PurgePolicy, Selection, XATTR};
use tokio::time::{Instant, sleep};

use crate::growth::{assert_sound, wait_for};

const ROOT: Cred = Cred::ROOT;
const YEAR_S: i64 = 365 * 86_400;

async fn set_policy(fs: &Filesystem, after_s: u64) {
    set_terms(fs, after_s, 600, false).await;
}

async fn set_terms(fs: &Filesystem, after_s: u64, grace_s: u64, sends_mail: bool) {
    let (exempt_paths, exempt_uids, exempt_gids) = Default::default();
    let (paths, notice_s) = (vec!["/".to_owned()], 20);
    let policy = PurgePolicy { paths, after_s, notice_s, grace_s, sends_mail, exempt_paths, exempt_uids, exempt_gids };
    let value = serde_json::to_vec(&policy).unwrap();
    fs.setxattr(&ROOT, fs.root(), XATTR.as_bytes(), &value, XattrWhen::Always).await.unwrap();
}

async fn purged(fs: &Filesystem) -> u64 {
    requests::purged(fs, &ROOT, &Selection::default()).await.unwrap().total.files
}

#[test]
fn clocks_that_jump_purge_and_remove_nothing_early() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let (fs, began) = (bed.mount("writer").await, Instant::now());
        let dir = directory_of(&fs, ShardId(1)).await;
        make(&fs, dir, "f", pattern(100, 1)).await;
        set_policy(&fs, 150).await;
        for host in 0..3 {
            // Time for a pass with each clock.
            sleep(Duration::from_secs(30)).await;
            bed.step_clock(host, YEAR_S);
        }
        wait_for("the purge", 300, async || purged(&fs).await == 1).await;
        assert!(began.elapsed().as_secs() >= 150, "{:?}", began.elapsed());
        (0..3).for_each(|host| bed.step_clock(host, 2 * YEAR_S));
        // Nothing announces that the file has not been removed.
        sleep(Duration::from_secs(60)).await;
        assert_eq!(purged(&fs).await, 1);
    });
}

#[test]
fn a_copy_is_a_use_that_outlasts_a_failover() {
    crate::simulate(async || {
        let mut bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        let dir = directory_of(&fs, ShardId(1)).await;
        let used = make(&fs, dir, "used", pattern(1 << 20, 1)).await;
        make(&fs, dir, "idle", pattern(100, 2)).await;
        set_policy(&fs, 200).await;
        sleep(Duration::from_secs(100)).await;
        let copy = make(&fs, dir, "copy", pattern(1, 3)).await;
        fs.open(&ROOT, used, true, false).await.unwrap();
        fs.open(&ROOT, copy, false, true).await.unwrap();
        assert_eq!(fs.copy_range(used, ByteRange::new(0, 1 << 20), (copy, 0), false).await.unwrap(), 1 << 20);
        for ino in [used, copy] {
            fs.release(ino).await.unwrap();
        }
        // The client may defer the close for a minute.
        sleep(Duration::from_secs(70)).await;
        let (host, _) = leader(&fs, ShardId(1)).await;
        bed.kill(host);
        bed.restart(host).await;
        wait_for("the purge", 200, async || purged(&fs).await > 0).await;
        assert_eq!(purged(&fs).await, 1);
        fs.lookup(&ROOT, dir, b"used").await.unwrap();
    });
}

#[test]
fn an_exemption_follows_renames_until_it_ends() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        let (top, kept) = (directory(&fs, b"top").await, directory(&fs, b"kept").await);
        make(&fs, kept, "f", pattern(100, 1)).await;
        make(&fs, top, "single", pattern(100, 2)).await;
        make(&fs, top, "idle", pattern(100, 3)).await;
        set_policy(&fs, 86_400).await;
        let mut policy = forebay_purge::store::policy(&fs).await.unwrap().unwrap();
        (policy.after_s, policy.exempt_paths) = (25, vec!["/kept".to_owned(), "/top/single".to_owned()]);
        let value = serde_json::to_vec(&policy).unwrap();
        fs.setxattr(&ROOT, fs.root(), XATTR.as_bytes(), &value, XattrWhen::Always).await.unwrap();
        wait_for("the purge", 200, async || purged(&fs).await == 1).await;

        for (from, to) in [((fs.root(), "kept"), "moved"), ((top, "single"), "renamed")] {
            fs.rename(&ROOT, (from.0, from.1.as_bytes()), (top, to.as_bytes()), RenameHow::NoReplace).await.unwrap();
        }
        // Several passes.
        sleep(Duration::from_secs(150)).await;
        assert_eq!(purged(&fs).await, 1);
        set_policy(&fs, 25).await;
        wait_for("the end of the exemption", 200, async || purged(&fs).await == 3).await;
    });
}

#[test]
fn a_changed_grace_period_applies_to_purged_files() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        let dir = directory_of(&fs, ShardId(1)).await;
        let purge_one = async |grace_s| {
            make(&fs, dir, "f", pattern(100, 1)).await;
            set_terms(&fs, 25, grace_s, false).await;
            wait_for("the purge", 200, async || purged(&fs).await == 1).await;
        };
        let stays = async |seconds| {
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(purged(&fs).await, 1);
        };
        purge_one(30).await;
        set_terms(&fs, 25, 3_600, false).await;
        stays(60).await;
        set_terms(&fs, 25, 30, false).await;
        wait_for("the removal", 30, async || purged(&fs).await == 0).await;

        // With mails, neither a wait that began without one counts, nor a shorter one than was mailed.
        purge_one(3_600).await;
        let store = Store::open(&fs).await.unwrap();
        for mailed_s in [3_600, 30] {
            set_terms(&fs, 25, 30, true).await;
            stays(45).await;
            let batches = store.batches(None).await.unwrap();
            assert_eq!((batches.len(), batches[0].is_untold(), batches[0].record.wait_s), (1, true, mailed_s));
            store.set_told(&batches[0], true).await.unwrap();
        }
        stays(20).await;
        wait_for("the removal", 60, async || purged(&fs).await == 0).await;
    });
}

#[test]
fn root_restores_files_whose_names_and_parents_are_in_the_way() {
    crate::simulate(async || {
        let bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        let give = async |ino, uid| fs.set(&ROOT, ino, SetAttr { uid: Some(uid), ..SetAttr::default() }).await.unwrap();
        let top = fs.mkdir(&ROOT, fs.root(), b"users", 0o755).await.unwrap().ino;
        for name in [&b"odd\xff"[..], b"planted", b"replaced"] {
            let dir = fs.mkdir(&ROOT, top, name, 0o700).await.unwrap().ino;
            give(make(&fs, dir, "f", pattern(100, 1)).await, 1000).await;
        }
        set_policy(&fs, 25).await;
        wait_for("the purge", 200, async || purged(&fs).await == 3).await;
        set_policy(&fs, 86_400).await;
        for name in [&b"odd\xff"[..], b"planted", b"replaced"] {
            fs.rmdir(&ROOT, top, name).await.unwrap();
        }
        give(fs.mkdir(&ROOT, top, b"planted", 0o755).await.unwrap().ino, 1001).await;
        make(&fs, top, "replaced", pattern(1, 2)).await;

        let restore = async |path: &str, below| {
            let done = requests::restore(&fs, &ROOT, &Selection { paths: vec![path.into()], uid: None }, below).await;
            done.map(|done| (done.restored.files, done.failed.files)).unwrap()
        };
        assert_eq!(restore("/users/odd\u{fffd}/f", "").await, (1, 0));
        let made = fs.lookup(&ROOT, top, b"odd\xff").await.unwrap();
        assert_eq!((made.uid, made.mode), (1000, 0o700));
        assert_eq!((restore("/", "").await, restore("/", "/found").await), ((0, 2), (2, 0)));
        for dir in ["/found/users/planted", "/found/users/replaced"] {
            assert!(read(&fs, fs.resolve(&ROOT, dir).await.unwrap().ino, "f").await == pattern(100, 1));
        }
    });
}

#[test]
fn long_failovers_during_a_pass_lose_no_file() {
    crate::simulate(async || {
        const FILES: u32 = 1200;
        let mut bed = Testbed::start(Plan::THREE).await;
        let fs = bed.mount("writer").await;
        let dir = directory_of(&fs, ShardId(1)).await;
        for n in 0..FILES {
            make(&fs, dir, &n.to_string(), pattern(100, n)).await;
        }
        set_policy(&fs, 25).await;
        for shard in [0, 1] {
            let before = names(&fs, dir).await.len();
            while before > 0 && fs.readdir(&ROOT, dir, 0, 4096, false).await.unwrap().0.len() >= before {
                // Nothing announces a pass.
                sleep(Duration::from_millis(100)).await;
            }
            let (host, _) = leader(&fs, ShardId(shard)).await;
            bed.kill(host);
            bed.restart(host).await;
        }
        wait_for("the purge", 300, async || names(&fs, dir).await.is_empty()).await;
        set_policy(&fs, 86_400).await;
        let done = requests::restore(&fs, &ROOT, &Selection::default(), "").await.unwrap();
        assert_eq!((done.restored.files, done.errors), (FILES.into(), Vec::new()));
        for n in 0..FILES {
            assert!(read(&fs, dir, &n.to_string()).await == pattern(100, n));
        }
        assert_sound(&fs).await;
    });
}
