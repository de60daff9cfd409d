//! Checks the records of an upload before anything is created from them.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::limits;

use super::record::{ATIME, DATA, ENTRY, INODE, XATTR};
use super::{Data, Entry, Inode, Kind, Malformed, Parts, SPAN_BYTES, Time, Value, Xattr};

/// An inode whose values are consistent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub id: u64,
    /// Its attributes.
    pub inode: Inode,
    /// Its access time.
    pub atime: Time,
    /// Its extended attributes. ACLs come last, because they can take away the permission to set the others.
    pub xattrs: Vec<Xattr>,
    /// A directory's entries, which have plain and distinct names.
    pub entries: Vec<Entry>,
    /// A file's data by offset, sorted and without overlap.
    pub data: Vec<(u64, Data)>,
}

impl Node {
    /// Checks the merged values of an inode.
    ///
    /// # Errors
    /// [`Malformed`] with the first fault.
    pub fn new(id: u64, mut parts: Parts) -> Result<Self, Malformed> {
        let bad = |what: &str| Malformed(format!("inode {id} has {what}"));
        let (Some(Value::Inode(inode)), Some(Value::Atime(atime))) =
            (parts.remove(&(INODE, 0)), parts.remove(&(ATIME, 0)))
        else {
            return Err(bad("no attributes"));
        };
        if inode.mode > 0o7777 || inode.size > limits::FILE_SIZE_MAX || inode.mtime.1.max(atime.1) >= 1_000_000_000 {
            return Err(bad("invalid attributes"));
        }
        let (mut xattrs, mut entries, mut data, mut end) = (Vec::new(), Vec::new(), Vec::new(), 0);
        for ((part, at), value) in parts {
            match (part, value) {
                (XATTR, Value::Xattr(xattr)) if !forebay_wire::xattr::is_internal(&xattr.name.0) => xattrs.push(xattr),
                (ENTRY, Value::Entry(entry)) if inode.kind == Kind::Directory => entries.push(entry),
                (DATA, Value::Data(piece)) if inode.kind == Kind::File => {
                    let is_inside = (1..=SPAN_BYTES).contains(&piece.len)
                        && at.saturating_add(piece.len) <= inode.size
                        && piece.offset.saturating_add(piece.len) <= piece.pack.bytes;
                    if at < end || !is_inside || !piece.pack.is_valid() {
                        return Err(bad("an invalid data record"));
                    }
                    end = at + piece.len;
                    data.push((at, piece));
                }
                _ => return Err(bad("a record that it cannot have")),
            }
        }
        let mut names = BTreeSet::new();
        for entry in &entries {
            if !is_plain(&entry.name.0) || !names.insert(entry.name.0.as_slice()) {
                return Err(bad(&format!("an invalid or repeated name, '{}'", entry.name.0.escape_ascii())));
            }
        }
        xattrs.sort_by_key(|xattr| xattr.name.0.starts_with(b"system."));
        Ok(Self { id, inode, atime, xattrs, entries, data })
    }
}

fn is_plain(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && name.len() <= limits::NAME_MAX && !name.contains(&b'/') && !name.contains(&0)
}

/// Collects the inodes of an upload. It keeps directories, and only the ids of the others.
#[derive(Debug, Default)]
pub struct TreeBuilder {
    directories: BTreeMap<u64, Node>,
    files: BTreeSet<u64>,
}

impl TreeBuilder {
    /// Adds an inode.
    pub fn add(&mut self, node: Node) {
        if node.inode.kind == Kind::Directory {
            self.directories.insert(node.id, node);
        } else {
            self.files.insert(node.id);
        }
    }

    /// Returns the tree below `root`. An inode that no path leads to is not part of it.
    ///
    /// # Errors
    /// [`Malformed`] if an entry's inode is missing, or if a directory has two names, as in a cycle.
    pub fn finish(mut self, root: u64) -> Result<Tree, Malformed> {
        let root = self.directories.remove(&root).ok_or_else(|| Malformed("it has no root directory".to_owned()))?;
        let (mut levels, mut level) = (Vec::new(), vec![root]);
        let mut names: BTreeMap<u64, Vec<(u64, Vec<u8>)>> = BTreeMap::new();
        while !level.is_empty() {
            let mut below = Vec::new();
            for directory in &mut level {
                for Entry { name, id } in std::mem::take(&mut directory.entries) {
                    match self.directories.remove(&id) {
                        Some(child) => below.push(child),
                        None if self.files.contains(&id) => {}
                        None => {
                            let (name, parent) = (name.0.escape_ascii(), directory.id);
                            let fault = "a missing inode, or a directory that has another name";
                            return Err(Malformed(format!("the entry '{name}' of inode {parent} is {fault}")));
                        }
                    }
                    names.entry(id).or_default().push((directory.id, name.0));
                }
            }
            levels.push(std::mem::replace(&mut level, below));
        }
        Ok(Tree { levels, names })
    }
}

/// The directories and names of an upload.
#[derive(Debug)]
pub struct Tree {
    levels: Vec<Vec<Node>>,
    names: BTreeMap<u64, Vec<(u64, Vec<u8>)>>,
}

impl Tree {
    /// The root directory.
    pub fn root(&self) -> &Node {
        &self.levels[0][0]
    }

    /// The other directories by depth, without their entries.
    pub fn levels(&self) -> &[Vec<Node>] {
        &self.levels[1..]
    }

    /// Returns an inode's names, each with the id of its directory. The root and inodes outside the tree have none.
    pub fn names(&self, id: u64) -> &[(u64, Vec<u8>)] {
        self.names.get(&id).map(Vec::as_slice).unwrap_or_default()
    }

    /// Returns the components of an inode's first path, from the root down.
    pub fn components(&self, mut id: u64) -> Vec<&[u8]> {
        let mut components = Vec::new();
        while let Some((parent, name)) = self.names(id).first() {
            components.push(name.as_slice());
            id = *parent;
        }
        components.reverse();
        components
    }

    /// Returns an inode's first path, for messages.
    pub fn path(&self, id: u64) -> String {
        format!("/{}", String::from_utf8_lossy(&self.components(id).join(&b'/')))
    }
}
