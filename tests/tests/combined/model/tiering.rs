//! Operations that move data between the filesystem and its tier.

use std::fs;

use super::{Run, Tree, names, part};

impl Run {
    fn new_source(&mut self) -> String {
        let name = self.new_name("source");
        let files: Tree = (0..3).map(|n| (format!("object{n}"), self.noise())).collect();
        let dir = self.lab.cold().join(&name);
        fs::create_dir(&dir).unwrap();
        files.iter().for_each(|(name, data)| fs::write(dir.join(name), data).unwrap());
        self.sources.insert(name.clone(), files);
        name
    }

    /// The option that takes all files of a source. By default, those that only an earlier export had are left out.
    pub(super) fn all_files_of(&self, source: &str, option: &str) -> String {
        if self.mixed.contains(source) { format!(" {option}=_forebay_manifest.json") } else { String::new() }
    }

    pub(super) fn import(&mut self) {
        let known = self.pick(names(&self.sources)).filter(|_| self.below(2) == 0);
        let source = known.unwrap_or_else(|| self.new_source());
        let dir = self.new_name(&format!("from-{source}-"));
        let all = self.all_files_of(&source, "--exclude");
        self.shell(0, &format!("fb fs import demo file://$COLD/{source}/ /data/{dir}{all}"));
        let files = self.sources[&source].iter().map(|(name, data)| (format!("{dir}/{name}"), data.clone()));
        self.live.extend(files);
    }

    /// Exports a directory over the place it was imported from, or over any other.
    pub(super) fn export(&mut self) {
        let dir = self.directory();
        let own = dir.strip_prefix("from-").and_then(|rest| Some(rest.split_once('-')?.0.to_owned()));
        let source = own.or_else(|| self.pick(names(&self.sources))).unwrap();
        self.expire_killed_clients();
        self.shell(0, &format!("fb fs export demo /data/{dir} file://$COLD/{source}/ --conflict overwrite"));
        let (exported, files) = (part(&self.live, &dir), self.sources.get_mut(&source).unwrap());
        if files.keys().any(|name| !exported.contains_key(name)) {
            self.mixed.insert(source);
        }
        files.extend(exported);
    }

    fn some_path(&mut self) -> String {
        match self.below(3) {
            0 => String::new(),
            1 => self.directory(),
            _ => self.file(),
        }
    }

    pub(super) fn evict(&mut self) {
        let path = self.some_path();
        self.shell(0, &format!("fb fs evict demo /data/{path}"));
    }

    pub(super) fn recall(&mut self) {
        let path = self.some_path();
        self.shell(0, &format!("fb fs recall demo /data/{path}"));
    }

    pub(super) fn switch_policy(&mut self) {
        self.has_policy = !self.has_policy;
        self.shell(
            0,
            if self.has_policy { "fb fs tier policy set demo --move-after 1s" } else { "fb fs tier policy clear demo" },
        );
    }

    pub(super) fn collect(&mut self) {
        self.shell(0, "fb fs tier collect demo");
    }
}
