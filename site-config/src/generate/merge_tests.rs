use super::*;

const CURRENT: SlurmVersion = SlurmVersion::Release(24, 11);
const PROLOG: &str = "/usr/libexec/forebay/prolog";

fn merge_with(site: &str, version: SlurmVersion, policy: SitePolicy) -> (Merged, SlurmSettings) {
    let config = SiteConfig::parse(include_str!("../../site.example.toml"), std::path::Path::new("example")).unwrap();
    let runs = |setting: &str, _: &str| setting.contains("wrapper");
    let merged = merge_slurm_conf(&config, version, &SlurmSettings::parse(site), policy, &runs);
    let lines = SlurmSettings::parse(&merged.text);
    (merged, lines)
}

fn merge(site: &str, version: SlurmVersion) -> (Merged, SlurmSettings) {
    merge_with(site, version, SitePolicy::Extend)
}

#[test]
fn the_site_s_lists_are_extended_in_either_format() {
    for site in [
        "SchedulerParameters     = bf_window=2880,bf_continue\nPrologFlags = Alloc,X11\nPriorityFlags           = \n\
         JobSubmitPlugins = job_submit/lua,require_timelimit\nProlog = (null)\nJobCompType = jobcomp/none\n",
        "schedulerparameters=bf_window=2880,\\\r\nbf_continue # tuned\r\n#PriorityFlags=MAX_TRES\r\n\
         PrologFlags=Alloc,X11 JobSubmitPlugins=\"job_submit/lua,require_timelimit\"\r\n",
    ] {
        let (merged, lines) = merge(site, SlurmVersion::OLDEST);
        for (key, value) in [
            ("SchedulerParameters", "bf_window=2880,bf_continue,nohold_on_prolog_fail"),
            ("PrologFlags", "Alloc,X11,Contain,DeferBatch"),
            ("PriorityFlags", "ACCRUE_ALWAYS"),
            ("JobSubmitPlugins", "job_submit/lua,require_timelimit"),
            ("Prolog", PROLOG),
            ("JobCompType", "jobcomp/script"),
        ] {
            assert_eq!(lines.all(key), [value], "{}", merged.text);
        }
        let (again, _) = merge(&format!("{site}{}", merged.text), SlurmVersion::OLDEST);
        assert_eq!((again.text, again.changes), (merged.text, Vec::new()));
    }
}

#[test]
fn the_site_s_hooks_are_never_replaced() {
    let (merged, lines) = merge("Prolog=/site/prolog\nEpilog=/site/epilog.d/*\n", SlurmVersion::OLDEST);
    assert_eq!((lines.get("Prolog"), lines.get("Epilog"), lines.get("PrologEpilogTimeout")), (None, None, None));
    assert!(merged.manual_steps[0].contains("Prolog=DIRECTORY/*") && merged.manual_steps[1].contains("symlink"));
    let (merged, lines) = merge("Prolog[0] = /site/prolog\nEpilog[0] = /site/wrapper\n", CURRENT);
    assert_eq!((lines.get("Prolog"), lines.get("Epilog"), merged.manual_steps.len()), (Some(PROLOG), None, 0));
}

#[test]
fn timeouts_only_grow() {
    for (current, expected) in [("600", "600"), ("30", "120"), ("65534", "120")] {
        let (_, lines) = merge(&format!("PrologEpilogTimeout = {current}\n"), CURRENT);
        assert_eq!(lines.get("PrologEpilogTimeout"), Some(expected));
    }
    let (_, lines) = merge("PrologEpilogTimeout = 90\n", SlurmVersion::Release(25, 5));
    assert_eq!((lines.get("PrologTimeout"), lines.get("EpilogTimeout")), (Some("90"), Some("120")));
    for (site, expected) in
        [("BatchStartTimeout = 10 sec", "60"), ("BatchStartTimeout=300", "300"), ("PrologTimeout=90", "90")]
    {
        assert_eq!(merge(site, SlurmVersion::Release(26, 11)).1.get("BatchStartTimeout"), Some(expected));
    }
}

#[test]
fn the_site_s_choices_are_kept_and_explained() {
    let (merged, lines) = merge("JobCompType=jobcomp/kafka\nJobRequeue=0\nPrologFlags=Alloc,NoHold\n", CURRENT);
    assert_eq!((lines.get("JobCompType"), lines.get("JobCompLoc"), lines.get("JobRequeue")), (None, None, Some("0")));
    assert_eq!((lines.get("PrologFlags"), merged.notes.len()), (Some("Alloc,Contain,DeferBatch"), 3));
    let (_, lines) = merge_with("SchedulerParameters=bf_continue\n", CURRENT, SitePolicy::Keep);
    assert_eq!((lines.get("SchedulerParameters"), lines.get("PriorityFlags")), (Some("bf_continue"), None));
}
