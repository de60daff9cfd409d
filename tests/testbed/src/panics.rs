//! Fails a test after a panic in any thread or task, which the test harness alone would not notice.

use std::sync::{Mutex, MutexGuard, Once, PoisonError};

static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());

fn panics() -> MutexGuard<'static, Vec<String>> {
    PANICS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Panics when it is dropped, if anything in the process has panicked since it was made.
pub(crate) struct PanicCheck {
    earlier: usize,
}

impl PanicCheck {
    pub fn new() -> Self {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| forebay_program::panics::on_panic(|text| panics().push(text.to_owned())));
        Self { earlier: panics().len() }
    }
}

impl Drop for PanicCheck {
    fn drop(&mut self) {
        let found = panics()[self.earlier..].join("\n");
        assert!(found.is_empty() || std::thread::panicking(), "a thread or task has panicked:\n{found}");
    }
}

#[cfg(test)]
#[path = "panics_tests.rs"]
mod tests;
