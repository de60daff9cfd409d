//! The loss of the stager's host, with its disk.

use forebay_tests::{Site, SiteSettings, User};

use super::{DEADLINE, Workflows};

const BEFORE: &str = r#"
mkdir set; echo v1 >set/f
job() { printf '#FOREBAY in %s as=s\n#FOREBAY scratch\n#FOREBAY out work: %s\n%s\n' $U/set/ $U/$1/ "$2" | submit alice; }
parked=$(job parked 'echo new >$FOREBAY_WORK/f; mkdir parked; echo old >parked/f')
ended=$(job ended 'until [ -e go1 ]; do sleep 1; done; echo x >$FOREBAY_WORK/f')
running=$(job running 'until [ -e go2 ]; do sleep 1; done; cp $FOREBAY_IN_S/f $FOREBAY_WORK')
reaches $parked PARKED; reaches $ended RUNNING; reaches $running RUNNING
as_user alice forebay workspace create kept --size 1G
"#;

const AFTER: &str = r#"
read -r parked ended running < <(xargs <jobs)
echo v2 >set/f; touch go1
new=$(printf '#FOREBAY in %s as=s\ncat $FOREBAY_IN_S/f\n' $U/set/ | submit bob)
completes $new; same "$(<$new.log)" v2
delivers $ended; same "$(<ended/f)" x
touch go2; delivers $running; same "$(<running/f)" v1
is_in $parked PARKED; rm parked/f; as_user alice forebay job retry $parked; delivers $parked; same "$(<parked/f)" new
says kept as_user alice forebay workspace list
is_free() { ! getfattr -m forebay.hold $M/.forebay/datasets/* 2>/dev/null | grep -q hold; }
within 60 is_free
"#;

/// The settings of a site whose second compute node stands in for the backup controller.
pub fn with_standby() -> SiteSettings {
    SiteSettings { site_toml: "[remote]\nhost = \"ctl,n2\"\n".into(), ..SiteSettings::default() }
}

/// Kills the active stager, and removes everything that it has stored on its host.
pub fn destroy_active_stager(at: &mut Workflows) {
    at.site.stagerd.kill().unwrap();
    at.lab.node("ctl").shell(&User::root(), "rm -r /run/lab/disk/stagerd*").unwrap();
}

#[test]
fn a_standby_takes_over_every_job_when_the_stagers_host_is_lost() {
    let mut at = Workflows::start(&with_standby());
    let standby = Site::start_stagerd(&at.lab.node("n2")).unwrap();
    standby.wait_log("stagerd@lab/ctl is active", DEADLINE).unwrap();
    at.run("lost", BEFORE);
    destroy_active_stager(&mut at);
    at.run("lost", AFTER);
    at.site.stagerd.restart().unwrap();
    at.site.stagerd.wait_log("stagerd@lab/n2 is active", DEADLINE).unwrap();
    let report = at.lab.node("ctl").shell(&User::root(), "forebay-site doctor").unwrap();
    assert!(report.contains("it stands by"), "{report}");
}
