//! Finds the objects whose key is also a prefix of other keys, such as `a` beside `a/b`. A filesystem can hold only one
//! of the two.
//!
//! Object stores list in byte order, so `a/b` follows `a` with only keys like `a-1` and `a.txt` between them. An object
//! is held back until the listing has passed that range.

/// The objects that are held back. Each one's path is a prefix of the next one's.
#[derive(Debug)]
pub struct Clashes<T> {
    held: Vec<(String, T)>,
}

impl<T> Default for Clashes<T> {
    fn default() -> Self {
        Self { held: Vec::new() }
    }
}

impl<T> Clashes<T> {
    /// Releases one object that is decided now that the listing is at `path`, and says whether it is also a prefix.
    /// Call it until it returns `None`. The empty path ends the listing.
    pub fn release(&mut self, path: &str) -> Option<(T, bool)> {
        let next = path.strip_prefix(self.held.last()?.0.as_str()).and_then(|rest| rest.bytes().next());
        if next.is_some_and(|byte| byte < b'/') {
            return None;
        }
        self.held.pop().map(|(_, object)| (object, next == Some(b'/')))
    }

    /// Holds an object back, after [`Self::release`] has returned `None` for its path.
    pub fn hold(&mut self, path: String, object: T) {
        self.held.push((path, object));
    }
}

#[cfg(test)]
#[path = "clash_tests.rs"]
mod tests;
