//! Two users on a real Slurm: they are kept apart, hear of trouble, and can act on it from a compute node.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::time::Duration;

use forebay_tests::demo::cold::{self, ColdTier};
use forebay_tests::node::own_program;
use forebay_tests::site::{SITE_FILE, SiteSettings, cold_folder};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};

const SOON: Duration = Duration::from_secs(120);
const DIRECTORY: &str = "file:///run/lab/shared/tier";
const RULES: &str = "[[access]]\ntier = \"s3://cold\"\nread = [\"%u/\"]\nwrite = [\"%u/\"]\n";
const MAIL_PROGRAM: &str = "#!/bin/sh\n{ echo \"$2 to $3\"; cat; } >>/run/lab/shared/mail\n";

struct Stage {
    site: Site,
    cold: ColdTier,
    // Declared after the site, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

impl Stage {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).node(cold::NODE).start().unwrap();
        let cluster = Cluster::start(&lab, &ClusterSettings::small()).unwrap();
        let cold = ColdTier::start(&lab, true).unwrap();
        cold.attach(&cluster).unwrap();
        cold_folder(&lab.shared(), "tier").unwrap();
        let mailer = lab.shared().join("mailer");
        fs::write(&mailer, MAIL_PROGRAM).unwrap();
        fs::set_permissions(&mailer, fs::Permissions::from_mode(0o755)).unwrap();
        let more = SiteSettings {
            slurm_conf: "MailProg=/run/lab/shared/mailer\n".into(),
            site_toml: RULES.into(),
            ..Default::default()
        };
        Self { site: Site::start_with(&lab, &cluster, &more).unwrap(), cold, cluster, lab }
    }

    /// Runs `forebay` on the compute node. Returns its exit code and output.
    fn forebay(&self, user: &User, line: &str) -> (i32, String) {
        let command = own_program(&self.lab.node("n1"), "forebay").unwrap().args(["--site", SITE_FILE]);
        let output = command.args(line.split(' ')).user(user).deadline(SOON).output().unwrap();
        (output.status.code().unwrap(), output.stdout + &output.stderr)
    }

    #[track_caller]
    fn expect(&self, user: &User, line: &str, code: i32, text: &str) -> String {
        let (found, said) = self.forebay(user, line);
        assert!(found == code && said.contains(text), "forebay {line}: exit code {found}: {said}");
        said
    }

    fn submit(&self, user: &User, script: &str, args: &[&str]) -> u32 {
        let script = format!("#!/bin/bash\n#SBATCH -o /dev/null\n{script}\n");
        self.site.slurm.submit(user, &script, args).unwrap()
    }

    fn mail(&self) -> String {
        fs::read_to_string(self.lab.shared().join("mail")).unwrap_or_default()
    }
}

#[test]
fn users_are_kept_apart_and_can_act() {
    let mut at = Stage::start();
    let fs = at.cluster.filesystem().to_owned();
    at.expect(&User::root(), &format!("fs tier attach {fs} dir {DIRECTORY}"), 0, "has no access rules");
    let status = at.expect(&User::root(), "status", 0, &format!("{DIRECTORY} has no access rules"));
    assert!(!status.contains("s3://cold has no"), "{status}");
    at.expect(&User::alice(), &format!("fs tier list {fs}"), 0, DIRECTORY);
    at.expect(&User::root(), &format!("fs quota set {fs} --user bob --hard-limit 1GiB"), 0, "limited");
    assert!(!at.expect(&User::alice(), &format!("fs quota list {fs}"), 0, "user alice").contains("bob"));
    results_stay_private(&at);
    check_applies_patterns_and_rules(&at);
    a_parked_output_is_mailed_and_redirected(&at);
    an_interactive_job_hears_of_its_typo(&at);
    a_credential_serves_only_its_request(&at);
    the_network_shows_neither_request_nor_reply(&at);
    status_names_a_store_that_is_down(&mut at);
}

fn results_stay_private(at: &Stage) {
    let (alice, bob) = (User::alice(), User::bob());
    let script = format!(
        "#FOREBAY scratch\n#FOREBAY out work:r/ s3://cold/alice/r/\n#FOREBAY out work:r/ {DIRECTORY}/r/\n\
         umask 077; mkdir $FOREBAY_WORK/r; echo mine >$FOREBAY_WORK/r/a.txt; echo more >$FOREBAY_WORK/r/b.bin"
    );
    let job = at.submit(&alice, &script, &[]);
    at.expect(&alice, &format!("job wait {job} --for out"), 0, "committed");
    for (path, mode) in [("r", 0o700), ("r/a.txt", 0o600), ("r/_forebay_manifest.json", 0o600)] {
        let found = fs::metadata(at.lab.shared().join("tier").join(path)).unwrap();
        assert_eq!((found.mode() & 0o7777, found.uid()), (mode, alice.uid), "{path}");
    }
    at.expect(&bob, &format!("job status {job}"), 2, "E-JOB-UNKNOWN");
    for (directives, code) in [
        ("#FOREBAY in s3://cold/alice/r/".to_owned(), "E-IN-403"),
        (format!("#FOREBAY in {DIRECTORY}/r/"), "E-IN-403"),
        ("#FOREBAY scratch\n#FOREBAY out work: s3://cold/alice/r/ conflict=overwrite".to_owned(), "E-OUT-403"),
    ] {
        let job = at.submit(&bob, &format!("{directives}\ntrue"), &[]);
        at.expect(&bob, &format!("job wait {job}"), 5, code);
    }
}

fn check_applies_patterns_and_rules(at: &Stage) {
    let check = |lines: &[u8], code, text| {
        fs::write(at.lab.shared().join("job.sh"), [b"#!/bin/bash\n# caf\xe9\n".as_slice(), lines].concat()).unwrap();
        at.expect(&User::alice(), "job check /run/lab/shared/job.sh", code, text)
    };
    let said = check(b"#FOREBAY in s3://cold/%u/r/ include=*.txt,*.csv\n", 0, "'*.csv' matches no file");
    assert!(said.contains(" 1 files") && said.contains("5B needed"), "{said}");
    check(b"#FOREBAY in s3://cold/%u/r/ include=*.csv\n", 3, "E-IN-EMPTY");
    check(b"#FOREBAY scratch\n#FOREBAY out work: s3://cold/%u/%j/\n", 0, "no problems found");
    check(b"#FOREBAY scratch\n#FOREBAY out work: s3://cold/bob/%j/\n", 3, "E-OUT-403");
    check(b"#FOREBAY scratch\n# FOREBAY out work: s3://cold/%u/\n", 0, "warning: line 4, column 1: this directive is");
    check(b"#SBATCH --forebay='in s3://cold/%u/typo/'\n", 3, "E-IN-404");
    check(b"#FOREBAY scratch capacity=900TiB\n", 4, "E-IN-SIZE");
}

fn a_parked_output_is_mailed_and_redirected(at: &Stage) {
    let alice = User::alice();
    let script = format!("#FOREBAY scratch\n#FOREBAY out work: {DIRECTORY}/r/\necho other >$FOREBAY_WORK/a.txt");
    let array = at.submit(&alice, &script, &["--array=3,4", "--mail-user=a@example.org", "--mail-type=INVALID_DEPEND"]);
    for task in [3, 4] {
        at.expect(&alice, &format!("job wait {array}_{task} --for out"), 6, "E-OUT-EXISTS");
    }
    let mailed = "output parked (E-OUT-EXISTS) to a@example.org";
    assert!(wait::until_true("the mail", SOON, || at.mail().contains(mailed)).is_ok(), "{}", at.mail());
    at.expect(&alice, &format!("job status {array}"), 0, &format!("{array}_3"));
    at.expect(&User::bob(), &format!("job discard {array}_3"), 2, "E-JOB-UNKNOWN");
    at.expect(&alice, &format!("job keep {array}_3 --for 2400h"), 0, " days");
    at.expect(&alice, &format!("job redirect {array}_3 s3://cold/bob/x/"), 0, "s3://cold/bob/x/");
    at.expect(&alice, &format!("job wait {array}_3 --for out"), 6, "E-OUT-403");
    at.expect(&alice, &format!("job redirect {array}_3 s3://cold/alice/%a/"), 0, "s3://cold/alice/3/");
    at.expect(&alice, &format!("job wait {array}_3 --for out"), 0, "DONE");
    assert_eq!(fs::read_to_string(at.cold.objects.join("alice/3/a.txt")).unwrap(), "other\n");
    at.expect(&alice, &format!("job discard {array}_4"), 0, "E-OUT-DISCARDED");
    let closed = || at.forebay(&alice, &format!("job status {array}_4")).1.contains("CLOSED");
    wait::until_true("the discarded scratch is removed", SOON, closed).unwrap();
    assert_eq!(at.mail().matches(mailed).count(), 1, "an array gets one mail: {}", at.mail());
}

fn an_interactive_job_hears_of_its_typo(at: &Stage) {
    let log = at.lab.shared().join("srun.log");
    let srun = at.site.slurm.command(&User::alice(), "srun").args(["--forebay=in s3://cold/alice/typo/", "true"]);
    let srun = srun.spawn(&log).unwrap();
    let said = || fs::read_to_string(&log).unwrap();
    assert!(wait::until_true("srun shows it", SOON, || said().contains("E-IN-404")).is_ok(), "{}", said());
    srun.kill().unwrap();
}

/// The stager's greeting shows that the packets are seen.
fn the_network_shows_neither_request_nor_reply(at: &Stage) {
    let ask = format!("forebay --site {SITE_FILE} job status 98765432 2>&1 | grep E-JOB-UNKNOWN");
    let watch = format!("in_clear 'forebay-stagerd 98765432 E-JOB-UNKNOWN' bash -c '{ask}'");
    let shown = forebay_tests::script::run(&at.cluster, &at.lab.node("n1"), &watch, SOON);
    assert_eq!(shown.unwrap(), "forebay-stagerd\n");
}

/// A valid credential that was made for something else, such as another service, authenticates no request.
fn a_credential_serves_only_its_request(at: &Stage) {
    let script = format!(
        "exec 3<>/dev/tcp/{}/7439; read -r _ <&3
         {{ munge -s other; echo '{{\"version\":1,\"request\":\"ping\"}}'; }} >&3; head -n 2 <&3",
        at.lab.node("ctl").address()
    );
    let said = at.lab.node("n1").shell(&User::alice(), &script).unwrap();
    assert!(said.contains("made for another request") && !said.contains("pong"), "{said}");
}

fn status_names_a_store_that_is_down(at: &mut Stage) {
    let alice = User::alice();
    at.cold.server().unwrap().kill().unwrap();
    let job =
        at.submit(&alice, "#FOREBAY scratch\n#FOREBAY out work: s3://cold/alice/late/\necho >$FOREBAY_WORK/f", &[]);
    let said = || at.forebay(&alice, &format!("job status {job}")).1;
    let named = wait::until_true("the cause is shown", SOON, || said().contains("results waiting"));
    assert!(named.is_ok() && said().contains("E-INFRA-STORE"), "{}", said());
    at.cold.server().unwrap().restart().unwrap();
    at.expect(&alice, &format!("job wait {job} --for out"), 0, "committed");
}
