//! Snapshots, clones, restores, uploads and downloads.

use std::time::Duration;

use super::{Other, Run, names};

impl Run {
    pub(super) fn snapshot(&mut self) {
        let name = self.new_name("snapshot");
        self.expire_killed_clients();
        self.shell(0, &format!("fb fs snapshot create demo {name}"));
        self.snapshots.insert(name, self.live.clone());
    }

    fn some_snapshot(&mut self) -> String {
        if self.snapshots.is_empty() {
            self.snapshot();
        }
        self.pick(names(&self.snapshots)).unwrap()
    }

    pub(super) fn delete_snapshot(&mut self) {
        let name = self.some_snapshot();
        self.check_snapshot(&name);
        self.shell(0, &format!("fb fs snapshot delete demo {name}"));
        self.snapshots.remove(&name);
    }

    pub(super) fn clone_snapshot(&mut self) {
        let (snapshot, name) = (self.some_snapshot(), self.new_name("clone"));
        self.shell(0, &format!("fb fs clone demo@{snapshot} {name}"));
        self.others.insert(name, Other { tree: self.snapshots[&snapshot].clone(), locator: None });
    }

    /// Follows the manual's steps. A killed client's session ends after half a minute.
    pub(super) fn restore(&mut self) {
        let name = self.some_snapshot();
        self.site.stagerd.stop(Duration::from_secs(60)).unwrap();
        self.nodes.iter().for_each(|node| self.cluster.unmount(node).unwrap());
        self.shell(0, &format!("within 90 fb fs snapshot restore demo {name} --yes"));
        self.nodes.iter().for_each(|node| self.cluster.mount(node).unwrap());
        self.site.crash_stagerd().unwrap();
        self.live = self.snapshots[&name].clone();
        let expected = if self.has_policy { "True" } else { "False" };
        self.shell(0, &format!("test $(field 'j is not None' fs tier policy show demo) = {expected}"));
    }

    pub(super) fn upload(&mut self) {
        let name = self.some_snapshot();
        let locator = self.shell(0, &format!("fb fs snapshot upload demo {name}"));
        self.uploads.insert(locator.trim().into(), self.snapshots[&name].clone());
    }

    fn some_upload(&mut self) -> String {
        if self.uploads.is_empty() {
            self.upload();
        }
        self.pick(names(&self.uploads)).unwrap()
    }

    pub(super) fn download(&mut self) {
        let (locator, name) = (self.some_upload(), self.new_name("download"));
        self.shell(0, &format!("fb fs download {name} {locator}"));
        self.others.insert(name, Other { tree: self.uploads[&locator].clone(), locator: Some(locator) });
    }

    /// The deletion may be refused only for the sake of a downloaded filesystem.
    pub(super) fn delete_upload(&mut self) {
        let locator = self.some_upload();
        let is_used = self.others.values().any(|other| other.locator.as_ref() == Some(&locator));
        let said = self.shell(0, &format!("fb snapshot delete {locator} >&2 || {{ {is_used}; echo refused; }}"));
        if said.is_empty() {
            self.uploads.remove(&locator);
        }
    }

    pub(super) fn delete_filesystem(&mut self) {
        if let Some(name) = self.pick(names(&self.others)) {
            self.check_other(&name);
            self.shell(0, &format!("within 30 fb fs delete {name} --yes"));
            self.others.remove(&name);
        }
    }
}
