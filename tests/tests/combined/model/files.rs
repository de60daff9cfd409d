//! Changes of files, on either mount. Each is synced, so that no crash may lose it.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use super::{Run, names, part};

/// The most data that a round starts with.
const MAX_LIVE_BYTES: usize = 96 << 20;

impl Run {
    pub(super) fn file(&mut self) -> String {
        self.pick(names(&self.live)).unwrap_or_else(|| self.write_file("first/file".into()))
    }

    /// A directory that has files.
    pub(super) fn directory(&mut self) -> String {
        self.file();
        let dirs: BTreeSet<String> = self.live.keys().filter_map(|path| Some(path.split_once('/')?.0.into())).collect();
        self.pick(dirs.into_iter().collect()).unwrap()
    }

    fn sync_names(&self, node: usize) {
        File::open(self.data(node)).unwrap().sync_all().unwrap();
    }

    pub(super) fn write(&mut self) {
        let path = match self.below(3) {
            0 => format!("{}/{}", self.directory(), self.new_name("f")),
            _ => self.file(),
        };
        self.write_file(path);
    }

    fn write_file(&mut self, path: String) -> String {
        let size = self.live.get(&path).map_or(0, Vec::len);
        let (node, offset, data) = (self.below(2), self.below(size + 100_000), self.noise());
        println!("n{}: write {} bytes at {offset} of {path}", node + 1, data.len());
        let target = self.data(node).join(&path);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        let file = File::options().write(true).create(true).truncate(false).open(target).unwrap();
        file.write_all_at(&data, offset as u64).and_then(|()| file.sync_all()).unwrap();
        let model = self.live.entry(path.clone()).or_default();
        model.resize(size.max(offset + data.len()), 0);
        model[offset..offset + data.len()].copy_from_slice(&data);
        path
    }

    /// Writes the contents of a large file twice more, so that deduplication finds at least the last copy.
    pub(super) fn write_duplicate(&mut self) {
        let large = self.live.iter().filter(|(_, data)| data.len() > 20_000).map(|(path, _)| path.clone()).collect();
        let Some(from) = self.pick(large) else { return };
        for _ in 0..2 {
            let (node, to) = (self.below(2), format!("{}/{}", self.directory(), self.new_name("f")));
            let copy = format!("dd if={from} of={to} bs=1M conv=fsync status=none; forebay local sync");
            self.shell(node, &format!("cd $M/data; {copy}"));
            self.live.insert(to, self.live[&from].clone());
        }
    }

    pub(super) fn store_mapped(&mut self) {
        let path = self.file();
        let (node, step, byte) = (self.below(2), 1 + self.below(5000), self.below(256));
        let program = format!(
            "import mmap; f = open('$M/data/{path}', 'r+b'); m = mmap.mmap(f.fileno(), 0); \
             m[::{step}] = bytes([{byte}]) * len(m[::{step}]); m.flush()"
        );
        self.shell(node, &format!("python3 -c \"{program}\""));
        self.live.get_mut(&path).unwrap().iter_mut().step_by(step).for_each(|old| *old = byte as u8);
    }

    pub(super) fn truncate(&mut self) {
        let path = self.file();
        let (node, size) = (self.below(2), 1 + self.below(self.live[&path].len() * 3 / 2));
        self.shell(node, &format!("truncate -s {size} $M/data/{path}; sync $M/data/{path}"));
        self.live.get_mut(&path).unwrap().resize(size, 0);
    }

    pub(super) fn rename(&mut self) {
        let (node, from) = (self.below(2), self.file());
        let to = if self.below(2) == 0 { self.file() } else { format!("{}/{}", self.directory(), self.new_name("f")) };
        println!("n{}: rename {from} to {to}", node + 1);
        fs::rename(self.data(node).join(&from), self.data(node).join(&to)).unwrap();
        self.sync_names(node);
        let data = self.live.remove(&from).unwrap();
        self.live.insert(to, data);
    }

    pub(super) fn remove(&mut self) {
        let (node, path) = (self.below(2), self.file());
        self.shell(node, &format!("rm $M/data/{path}; sync $M/data"));
        self.live.remove(&path);
    }

    /// Removes directories until the tree is small enough. Copies and imports multiply its size in each round, and the
    /// model keeps and compares one tree for each snapshot, clone and upload.
    pub(super) fn trim(&mut self) {
        while self.live.values().map(Vec::len).sum::<usize>() > MAX_LIVE_BYTES {
            let (node, dir) = (self.below(2), self.directory());
            self.shell(node, &format!("rm -r $M/data/{dir}; sync $M/data"));
            self.live.retain(|path, _| !path.starts_with(&format!("{dir}/")));
        }
    }

    /// Copies a directory with everything that root's tools can carry along.
    pub(super) fn copy_as_root(&mut self) {
        let (node, from, to) = (self.below(2), self.directory(), self.new_name("copy"));
        let tar = "tar --xattrs --xattrs-include='*' --sparse";
        let tools = [
            format!("cp -a {from} {to}"),
            format!("cp -a --reflink=never {from} {to}"),
            format!("mkdir {to}; {tar} -C {from} -c . | {tar} -C {to} -x"),
        ];
        let tool = &tools[self.below(tools.len())];
        self.shell(node, &format!("cd $M/data; {tool}; sync {to}/*"));
        let copies = part(&self.live, &from).into_iter().map(|(name, data)| (format!("{to}/{name}"), data));
        self.live.extend(copies);
    }
}
