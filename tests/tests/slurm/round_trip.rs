//! What a job delivers comes back the same, what is left out is named, and odd names have a remedy.
//!
//! All checks share one site with a real Slurm, an S3 tier and a directory tier.

use std::fs;
use std::time::Duration;

use forebay_tests::demo::cold::{self, ColdTier};
use forebay_tests::node::own_program;
use forebay_tests::site::{SITE_FILE, SiteSettings, cold_folder};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(180);
const ROOT: &str = "/run/lab/cold/dir";
const DIR: &str = "file:///run/lab/cold/dir";
const S3: &str = "s3://cold/results";
const RULES: &str = "[[access]]\ntier = \"file:///run/lab/cold/dir/ruled\"\nread = [\"%u/\"]\n";
/// Lists a tree: each entry's type, owner's execute bit, time and link text.
const SHOW: &str =
    "show() { (cd $1; find . -mindepth 1 -printf '%p %y %T@ %l' -perm -100 -printf ' x\\n' -o -printf '\\n' |
    LC_ALL=C sort); }";

struct Stage {
    site: Site,
    _s3: ColdTier,
    // Declared after the site, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

impl Stage {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(2).storage_hosts(3).node(cold::NODE).start().unwrap();
        let settings = ClusterSettings { shards: 2, ..ClusterSettings::small() };
        let cluster = Cluster::start(&lab, &settings).unwrap();
        let s3 = ColdTier::start(&lab, true).unwrap();
        s3.attach(&cluster).unwrap();
        cold_folder(&lab.cold(), "dir").unwrap();
        cluster.ask(&["fs", "tier", "attach", "demo", "dir", DIR]).unwrap();
        cluster.ask(&["fs", "update", "demo", "--dedup", "user"]).unwrap();
        let more = SiteSettings { site_toml: RULES.into(), ..Default::default() };
        Self { site: Site::start_with(&lab, &cluster, &more).unwrap(), _s3: s3, cluster, lab }
    }

    /// Runs a script in the directory tier.
    fn in_tier(&self, user: &User, script: &str) -> String {
        self.cluster.hosts()[0].shell(user, &format!("{SHOW}; umask 022; cd {ROOT}; {script}")).unwrap()
    }

    fn on_mount(&self, script: &str) -> String {
        self.lab.node("n1").shell(&User::root(), &format!("{SHOW}; cd /mnt/forebay; {script}")).unwrap()
    }

    fn submit(&self, directives: &[String], body: &str, options: &[&str]) -> u32 {
        let lines: String = directives.iter().map(|line| format!("#FOREBAY {line}\n")).collect();
        let script = format!("#!/bin/bash -e\n#SBATCH -o /run/lab/shared/%j.out\n{lines}{SHOW}\n{body}\necho end\n");
        self.site.slurm.submit(&User::alice(), &script, options).unwrap()
    }

    /// Waits for a job that must succeed. Returns what it printed, and its status.
    fn finished(&self, job: u32) -> (String, Value) {
        self.site.wait_phase(job, &["DONE", "CLOSED", "PARKED", "WAIT_USER"], SOON).unwrap();
        let status = self.site.status(job).unwrap();
        let said = fs::read_to_string(self.lab.shared().join(format!("{job}.out"))).unwrap_or_default();
        assert!(said.ends_with("end\n") && status["problem"].is_null(), "{said}\n{status}");
        (said.trim_end_matches("end\n").to_owned(), status)
    }

    /// Runs `forebay` on a compute node. Returns its exit code and output.
    fn forebay(&self, user: &User, line: &str) -> (i32, String) {
        let command = own_program(&self.lab.node("n1"), "forebay").unwrap().args(["--site", SITE_FILE]);
        let output = command.args(line.split(' ')).user(user).deadline(SOON).output().unwrap();
        (output.status.code().unwrap(), output.stdout + &output.stderr)
    }

    fn check(&self, directive: &str) -> (i32, String) {
        fs::write(self.lab.shared().join("job.sh"), format!("#!/bin/bash\n#FOREBAY {directive}\n")).unwrap();
        self.forebay(&User::alice(), "job check /run/lab/shared/job.sh")
    }
}

fn left_out(reason: &str, names: &[&str]) -> Value {
    json!({ "reason": reason, "count": names.len(), "names": names })
}

#[test]
fn what_goes_out_comes_back() {
    let at = Stage::start();
    a_tree_survives_both_tiers(&at);
    links_are_followed_only_to_what_the_user_may_stage(&at);
    odd_names_have_a_remedy(&at);
    an_export_is_imported_again(&at);
    a_directory_tier_survives_a_restore(&at);
    a_source_that_is_a_link_obeys_the_access_rules(&at);
    the_report_shows_what_deduplication_saved(&at);
    at.site.assert_none_drained().unwrap();
}

fn the_report_shows_what_deduplication_saved(at: &Stage) {
    let dd = "dd if=<(seq 1000000) bs=1M count=4 iflag=fullblock conv=fsync status=none";
    let blocks = || at.cluster.ask(&["fs", "show", "demo"]).unwrap()["indexed_blocks"].as_u64().unwrap();
    // The directory is not a job's own, so the first copy outlives its job.
    at.on_mount("install -d -o alice copies");
    let write = |name| at.submit(&[], &format!("{dd} of=/mnt/forebay/copies/{name}"), &[]);
    let before = blocks();
    write("first");
    forebay_tests::wait::until_true("four hints", SOON, || blocks() >= before + 4).unwrap();
    let job = write("second");
    let report = || at.forebay(&User::alice(), &format!("job report {job}")).1;
    let is_shown = forebay_tests::wait::until_true("the saving", SOON, || report().contains("saved 4.0M of 4.0M"));
    assert!(is_shown.is_ok(), "{}", report());
}

/// Checks that the owner of a job that used the mount sees its I/O, and that another user does not.
fn only_the_owner_sees_io(at: &Stage, job: u32) {
    let has_io = |user: User| at.forebay(&user, &format!("job report {job}")).1.contains(" other requests, ");
    forebay_tests::wait::until_true("I/O in the job's report", SOON, || has_io(User::alice())).unwrap();
    assert!(!has_io(User::bob()));
}

fn a_tree_survives_both_tiers(at: &Stage) {
    let plain = at.submit(&[], "test ! -e /mnt/forebay/missing-$$; sleep 1", &[]);
    let directives = [
        "scratch".to_owned(),
        format!("out work:env/ {S3}/7/env/ exclude=tmp/,*.o marker=DONE"),
        format!("out work:env/ {DIR}/7/env/ exclude=tmp/,*.o"),
        format!("out work:env/ {DIR}/latest/ include=/bin/tool"),
    ];
    let body = "cd $FOREBAY_WORK; mkdir -p env/{bin,empty,tmp,A}; cd env; mkfifo pipe; chmod 0 tmp
        printf '#!/bin/sh\\necho ran\\n' | tee bin/tool3 A/plain >a.o; chmod 4755 bin/tool3; echo x >_FOREBAY_SUCCESS.txt
        ln -s tool3 bin/tool; ln -s $PWD/A/plain absolute; ln -s /usr/bin/env system; ln -s A folder
        find . -path ./tmp -prune -o -exec touch -hd @1500000000.25 {} +";
    let job = at.submit(&directives, body, &[]);
    let expected = json!([left_out("special", &["pipe"]), left_out("excluded", &["a.o", "tmp/"])]);
    assert_eq!(at.finished(job).1["outputs"][0]["left_out"], expected);
    let report = at.forebay(&User::alice(), &format!("job report {job}")).1;
    assert!(report.contains(r#"left out 2 (not selected by the patterns): "a.o", "tmp/""#), "{report}");
    only_the_owner_sees_io(at, job);
    only_the_owner_sees_io(at, plain);
    assert_eq!(
        at.in_tier(&User::alice(), "7/env/bin/tool; stat -c '%a %F' latest/bin/tool"),
        "ran\n755 regular file\n"
    );

    let tree = "./A d T  x\n./A/plain f T \n./_FOREBAY_SUCCESS.txt f T \n./absolute l T A/plain x\n./bin d T  x
./bin/tool l T tool3 x\n./bin/tool3 f T  x\n./empty d T  x\n./folder l T A x\n./system l T /usr/bin/env x\n";
    let tree = tree.replace(" T ", " 1500000000.2500000000 ");
    let body = "show $FOREBAY_IN_ENV; show $FOREBAY_IN_ALL/env; $FOREBAY_IN_BIN/tool; $FOREBAY_IN_ONE
        stat -c %a $FOREBAY_IN_ENV/{bin/tool3,A/plain}
        srun test ! -x $FOREBAY_IN_ENV/A/plain; chmod +x $FOREBAY_IN_ENV/A/plain; srun $FOREBAY_IN_ENV/absolute";
    let jobs = [S3, DIR].map(|tier| {
        let sources = ["7/env/", "7/ as=all", "7/env/bin/", "7/env/bin/tool as=one"];
        at.submit(&sources.map(|source| format!("in {tier}/{source}")), body, &["-N2"])
    });
    for (job, marker) in jobs.into_iter().zip(["DONE", "_FOREBAY_SUCCESS"]) {
        let (said, status) = at.finished(job);
        assert_eq!(said, format!("{tree}{tree}ran\nran\n750\n640\nran\nran\n"));
        let expected =
            [left_out("link_target", &["system"]), left_out("manifest", &[marker, "_forebay_manifest.json"])];
        assert_eq!((&status["inputs"][0]["files"], &status["inputs"][0]["left_out"]), (&json!(3), &json!(expected)));
    }
    let datasets = at.forebay(&User::alice(), "dataset list").1;
    assert!(datasets.contains(r#"symlinks that lead out of the source): "system""#), "{datasets}");
}

fn links_are_followed_only_to_what_the_user_may_stage(at: &Stage) {
    at.in_tier(
        &User::bob(),
        "mkdir -p ruled/bob bobs; echo secret | tee ruled/bob/f bobs/f >bobs-file; chmod 700 bobs; chmod 600 bobs-file",
    );
    at.in_tier(
        &User::alice(),
        "mkdir -p model/{blobs,snap,more/empty}; cd model; echo weights >blobs/aa; echo more >more/m; cd snap
        ln -s ../blobs/aa model.bin; ln -s $PWD/../more extra; ln -s ../more extra2; ln -s ../snap ../more/back; ln -s .. up
        ln -s ../../bobs/f s1; ln -s ../../bobs-file s2; ln -s ../../ruled/bob s3; ln -s ../../ruled/bob/f s4",
    );
    let inputs = [format!("in {DIR}/model/snap/"), format!("in {DIR}/model/ include=*.bin")];
    let body = "cd $FOREBAY_IN_SNAP; cat model.bin extra/m extra2/back/model.bin $FOREBAY_IN_MODEL/snap/model.bin
        test -d extra/empty; cat s1 s2 s3/f s4 2>/dev/null || true";
    let (said, status) = at.finished(at.submit(&inputs, body, &[]));
    assert_eq!(said, "weights\nmore\nweights\nweights\n");
    assert_eq!(status["inputs"][0]["left_out"], json!([left_out("link_target", &["s1", "s2", "s3", "s4", "up"])]));
}

fn a_source_that_is_a_link_obeys_the_access_rules(at: &Stage) {
    let (code, said) = at.check(&format!("in {DIR}/model/snap/model.bin"));
    assert!(code == 0 && said.contains(" 1 files"), "{said}");
    let (code, said) = at.check(&format!("in {DIR}/model/snap/s4"));
    assert!(code == 3 && said.contains("E-IN-403"), "{said}");
}

fn odd_names_have_a_remedy(at: &Stage) {
    at.in_tier(
        &User::bob(),
        "mkdir -p odd/private odd/$'d\\xff'; cd odd; touch good $'Icon\\r' $'caf\\xe9, [1].txt' private/a mine; mkfifo pipe
        chmod 700 private; chmod 600 mine",
    );
    let (code, said) = at.check(&format!("in {DIR}/odd/"));
    assert!(code == 3 && said.contains("4 entries cannot be staged"), "{said}");
    let remedy = said.split(' ').find(|word| word.starts_with("exclude=/")).unwrap();
    for patterns in [remedy, "include=/good,/Icon?,/pipe"] {
        let (code, said) = at.check(&format!("in {DIR}/odd/ {patterns}"));
        let is_named = said.contains("left out 4 (not selected") && said.contains(r#"devices): "pipe""#);
        assert!(code == 0 && said.contains(" 2 files") && is_named, "{patterns}: {said}");
    }
    let (code, said) = at.check(&format!("out out: {DIR}/never/ include=[a"));
    assert!(code == 3 && said.contains("E-OUT-INVALID"), "{said}");
}

fn an_export_is_imported_again(at: &Stage) {
    at.on_mount(
        "mkdir -p tree/{d,empty}; cd tree; echo a >d/a; echo b >b; chmod 755 b; ln -s d/a l; touch skip
        touch -hd @1400000000.5 * d/a; sync -f .",
    );
    let root = User::root();
    for (name, url) in [("s3", format!("{S3}/tree/")), ("dir", format!("{DIR}/tree/"))] {
        for words in ["demo /tree", "/mnt/forebay/tree", "/tree"] {
            let (code, said) = at.forebay(&root, &format!("fs export {words} {url} --exclude skip"));
            assert!(code == 0 && said.contains("exported: 2 files") && said.contains("\"skip\""), "{said}");
        }
        let imported = at.cluster.ask(&["fs", "import", "demo", &url, name]).unwrap();
        assert_eq!(
            imported["left_out"],
            json!([left_out("manifest", &["_FOREBAY_SUCCESS", "_forebay_manifest.json"])])
        );
        assert_eq!(at.on_mount(&format!("show {name}")), at.on_mount("show tree | grep -v skip"));
    }
    at.on_mount("echo c >tree/b; sync -f .");
    assert_eq!(at.forebay(&root, &format!("fs export /tree/b {S3}/tree/b")).0, 6);
    assert_eq!(at.forebay(&root, &format!("fs export /tree/b {S3}/tree/ --conflict overwrite")).0, 0);
    let (code, said) = at.forebay(&root, &format!("fs export /tree {DIR}/none/ --include *.typo"));
    assert!(code == 6 && said.contains("that the patterns select"), "{said}");
}

fn a_directory_tier_survives_a_restore(at: &Stage) {
    at.on_mount("echo only >only; sync only");
    at.cluster.ask(&["fs", "evict", "demo", "/only", "--tier", "dir"]).unwrap();
    at.in_tier(&User::root(), "cd ..; cp -a dir copy; rm -r dir; tar -C copy -cf t .; mkdir dir; tar -C dir -xpf t");
    assert_eq!(at.on_mount("cat only dir/l"), "only\na\n");
    assert_eq!(at.cluster.ask(&["fs", "import", "demo", &format!("{DIR}/tree/"), "dir"]).unwrap()["files"], 2);
}
