//! A site with Slurm accounting: a real `slurmdbd` on MariaDB shows users their undelivered outputs in `sacct`.

use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::process::Daemon;
use forebay_tests::site::cold_folder;
use forebay_tests::slurm_release::SlurmRelease;
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};

const SOON: Duration = Duration::from_secs(120);
const DATA: &str = "--datadir=/run/lab/disk/mariadb";
const SLURMDBD_CONF: &str = "AuthType=auth/munge\nDbdHost=localhost\nSlurmUser=root\nPidFile=/run/slurm/slurmdbd.pid\n\
    StorageType=accounting_storage/mysql\nStorageHost=127.0.0.1\nStorageUser=root\n";

/// Starts the database and `slurmdbd` on the controller's node, and restarts the controller with accounting.
fn start_accounting(lab: &Lab, site: &mut Site) -> [Daemon; 2] {
    let ctl = lab.node("ctl");
    let root = |script: &str| ctl.shell(&User::root(), script);
    // Without its grant tables, the server starts in an empty directory.
    root("mkdir /run/lab/disk/mariadb").unwrap();
    let database = Daemon::start(&ctl, "mariadbd", |node| {
        let options = ["--socket=/run/mariadb.sock", "--bind-address=127.0.0.1", "--skip-grant-tables"];
        Ok(node.command("mariadbd").args(["--no-defaults", "--user=root", DATA]).args(options))
    });
    let database = database.unwrap();
    database.wait_log("ready for connections", SOON).unwrap();
    root(&format!("umask 077; printf '{SLURMDBD_CONF}' >/etc/slurm/slurmdbd.conf")).unwrap();
    let slurmdbd = Daemon::start(&ctl, "slurmdbd", |node| Ok(node.command("slurmdbd").arg("-D"))).unwrap();
    root("sed -i s,accounting_storage/none,accounting_storage/slurmdbd, /etc/slurm/slurm.conf").unwrap();
    slurmdbd.wait_ready(SOON, || root("sacctmgr --immediate add cluster lab").is_ok()).unwrap();
    site.slurm.slurmctld().restart().unwrap();
    site.slurm.wait_idle(SOON).unwrap();
    [slurmdbd, database]
}

#[test]
fn long_parked_output_is_shown_by_sacct_until_it_is_delivered() {
    let lab = Lab::builder().slurm_release(SlurmRelease::installed()).slurm_nodes(1).storage_hosts(3).start().unwrap();
    let small = ClusterSettings { code: "1+1".into(), hosts: 3, shards: 1, drive_mib: 512, ..Default::default() };
    let cluster = Cluster::start(&lab, &small).unwrap();
    let cold = ColdTier::start(&lab, false).unwrap();
    cold.attach(&cluster).unwrap();
    let taken = cold_folder(&cold.objects, "it's-2").unwrap().join("f");
    cold_folder(&cold.objects, "it's-1").unwrap();
    std::fs::write(&taken, "old").unwrap();
    std::os::unix::fs::chown(&taken, Some(User::alice().uid), None).unwrap();
    let mut site = Site::start(&lab, &cluster).unwrap();
    let _daemons = start_accounting(&lab, &mut site);

    let directives = format!("#FOREBAY scratch\n#FOREBAY out work: \"{}/it's-%a/\"", cold.url);
    let script = format!("#!/bin/sh\n#SBATCH -o /dev/null\n{directives}\necho new >$FOREBAY_WORK/f\n");
    // The last task has the array's id, which must not make its comment that of all tasks.
    let array = site.slurm.submit(&User::alice(), &script, &["--array=1,2"]).unwrap();
    let job = format!("{array}_2");
    let comment_of = |job: &str| {
        let sacct = site.slurm.command(&User::alice(), "sacct").args(["-nXP", "-o", "SystemComment", "-j", job]);
        // sacctmgr stores the text in lower case.
        sacct.run().unwrap().to_uppercase()
    };
    let comment = || comment_of(&job);
    let shown = wait::until_true("sacct shows it", SOON, || comment().contains("E-OUT-EXISTS"));
    assert!(shown.is_ok(), "{}", comment());
    assert_eq!(comment_of(&format!("{array}_1")).trim(), "");

    std::fs::remove_file(&taken).unwrap();
    site.job(&User::alice(), &["retry", &job]).unwrap().run().unwrap();
    let cleared = wait::until_true("sacct shows the delivery", SOON, || !comment().contains("E-OUT-EXISTS"));
    assert!(cleared.is_ok(), "{}", comment());
    assert_eq!(std::fs::read_to_string(&taken).unwrap(), "new\n");
}
