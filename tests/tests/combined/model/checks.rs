//! Compares every copy with the model, and checks that deleting everything leaves nothing.

use std::fs;
use std::path::Path;

use forebay_tests::cluster::MOUNT;

use super::{Run, Tree, names};

/// Reads the files below a directory, without the manifests and markers of exports.
fn read(dir: &Path, prefix: &str, tree: &mut Tree) {
    for entry in fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display())) {
        let (path, name) = entry.map(|entry| (entry.path(), entry.file_name().into_string().unwrap())).unwrap();
        if path.is_dir() {
            read(&path, &format!("{prefix}{name}/"), tree);
        } else if !name.starts_with('_') {
            let data = fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
            tree.insert(format!("{prefix}{name}"), data);
        }
    }
}

#[track_caller]
pub(super) fn compare(dir: &Path, want: &Tree) {
    let mut found = Tree::new();
    read(dir, "", &mut found);
    assert_eq!(names(&found), names(want), "in {}", dir.display());
    for ((path, found), want) in found.iter().zip(want.values()).filter(|((_, found), want)| found != want) {
        let first = found.iter().zip(want).position(|(found, want)| found != want);
        assert_eq!((found.len(), first), (want.len(), None), "size and first wrong byte of {}/{path}", dir.display());
    }
}

impl Run {
    pub(super) fn check_snapshot(&self, name: &str) {
        compare(&self.reach(1, &format!("{MOUNT}/.snapshots/{name}/data")), &self.snapshots[name]);
    }

    pub(super) fn check_other(&self, name: &str) {
        self.shell(0, &format!("mount_fs {name} /mnt/other"));
        compare(&self.reach(0, "/mnt/other/data"), &self.others[name].tree);
        self.shell(0, "umount /mnt/other");
    }

    pub(super) fn wait_whole(&self) {
        let is_whole = r#"field 'j["redundancy"]["whole"] and j["redundancy"]["metadata_whole"]' status"#;
        self.shell(0, &format!("is_whole() {{ test $({is_whole}) = True; }}; within 240 is_whole"));
    }

    pub(super) fn check_everything(&self) {
        self.wait_whole();
        self.shell(0, "fb fs tier collect demo; fb scrub; fb fsck demo");
        self.snapshots.keys().for_each(|name| self.check_snapshot(name));
        self.others.keys().for_each(|name| self.check_other(name));
        (0..2).for_each(|node| compare(&self.data(node), &self.live));
        self.sources.iter().for_each(|(name, files)| compare(&self.lab.cold().join(name), files));
        for (locator, tree) in &self.uploads {
            self.shell(0, &format!("rm -rf $T/extracted; fb snapshot extract {locator} $T/extracted"));
            compare(&self.lab.shared().join("extracted/data"), tree);
        }
    }

    /// Deletes file by file, so that a leak in any feature shows. Deleting the filesystem would hide it.
    pub(super) fn delete_everything(mut self) {
        while !self.others.is_empty() {
            self.delete_filesystem();
        }
        while !self.snapshots.is_empty() {
            self.delete_snapshot();
        }
        while !self.uploads.is_empty() {
            self.delete_upload();
        }
        self.site.stagerd.stop(std::time::Duration::from_secs(60)).unwrap();
        self.shell(1, "umount $M");
        self.shell(
            0,
            r#"
fb fs tier policy clear demo
rm -rf $M/data $M/job $M/.forebay
umount $M
# A killed client looks like a paused one, so the removed files that it may have open stay until its session ends.
forebay-nodes expire $HOSTS $KEY $(<$T/killed)
has_no_chunks() { test $(field 'sum(host["chunks"] for host in j["hosts"])' status) = 0; }
within 200 has_no_chunks
fb fsck demo
said=$(fb fs tier detach demo cold 2>&1) && [[ $said != *'still open'* ]] || fail "$said"
"#,
        );
        let left =
            fs::read_dir(self.lab.cold()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let left: std::collections::BTreeSet<String> = left.collect();
        assert_eq!(left, self.sources.keys().cloned().collect(), "{}", self.shell(0, "find $COLD/.forebay* || true"));
        self.sources.iter().for_each(|(name, files)| compare(&self.lab.cold().join(name), files));
    }
}
