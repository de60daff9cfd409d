use std::path::Path;

use crate::{SiteConfig, SiteError};

fn read(more: &str) -> Result<SiteConfig, SiteError> {
    let head = "schema = 1\n[cluster]\nname = \"c\"\n[storage]\nhosts = [\"st1:7000\"]\nfilesystem = \"fs\"\n";
    SiteConfig::parse(&format!("{head}[[path_rule]]\n{more}"), Path::new("site.toml"))
}

#[test]
fn a_rule_expands_for_a_job_and_a_user_name_cannot_leave_it() {
    let config = read("path = \"/project/%u/%j/\"\nrecall = true\nevict = \"s3://cold\"\n").unwrap();
    let rule = &config.path_rule[0];
    assert_eq!(rule.path(7, "alice").unwrap(), "/project/alice/7");
    assert!(rule.path(7, "..").is_err());
    assert_eq!((rule.recalls(), rule.export(), rule.evict()), (true, None, Some("s3://cold")));
}

#[test]
fn mistakes_in_a_rule_are_named() {
    for (rule, named) in [
        ("path = \"project\"\nrecall = true", "filesystem's root"),
        ("path = \"/\"\nrecall = true", "filesystem's root"),
        ("path = \"/a/../b\"\nrecall = true", "filesystem's root"),
        ("path = \"/a/%x\"\nrecall = true", "%j and %u"),
        ("path = \"/job/%j\"\nrecall = true", "belongs to the stager"),
        ("path = \"/a\"", "does nothing"),
        ("path = \"/a\"\nrecal = true", "recal"),
        ("path = \"/a\"\nexport = \"/archive\"", "s3://bucket"),
        ("path = \"/a\"\nevict = \"s3://cold/%u\"", "without substitutions"),
        ("path = \"/a\"\nrecall = true\noverwrite = true", "nothing to overwrite"),
    ] {
        let message = read(rule).unwrap_err().to_string();
        assert!(message.contains(named), "{rule}: {message}");
    }
}
