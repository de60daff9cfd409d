//! Parses the output of test scripts, which is in the Test Anything Protocol (TAP).

use std::collections::BTreeMap;

/// The result of each check, by script and number.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Results(BTreeMap<(String, u32), Result<(), String>>);

impl Results {
    /// Adds the output of a script. A planned check that did not run counts as failed. A script that printed no plan is
    /// assumed to have one check.
    pub fn add(&mut self, script: &str, said: &str) {
        let mut announced = None;
        for line in said.lines() {
            if let Some(last) = line.strip_prefix("1..").and_then(|last| last.trim().parse().ok()) {
                announced = Some(last);
            }
            let (rest, is_good) = match (line.strip_prefix("ok "), line.strip_prefix("not ok ")) {
                (Some(rest), _) => (rest, true),
                // `# TODO` marks an expected failure.
                (_, Some(rest)) => (rest, rest.contains("# TODO")),
                _ => continue,
            };
            let Some(number) = rest.split(' ').next().and_then(|number| number.parse().ok()) else { continue };
            let result = if is_good { Ok(()) } else { Err(rest.to_owned()) };
            self.0.insert((script.to_owned(), number), result);
        }
        for number in 1..=announced.unwrap_or(1) {
            let missing = || Err(format!("{number} was not reached"));
            self.0.entry((script.to_owned(), number)).or_insert_with(missing);
        }
    }

    /// How many checks have passed.
    pub fn passed(&self) -> usize {
        self.0.values().filter(|result| result.is_ok()).count()
    }

    /// A human-readable summary.
    pub fn count(&self) -> String {
        format!("{} of {} pass", self.passed(), self.0.len())
    }

    /// Returns one line for each check that passed in `elsewhere` but not here.
    pub fn lacks(&self, elsewhere: &Self) -> Vec<String> {
        let there = elsewhere.0.iter().filter(|(_, result)| result.is_ok());
        let lacks = there.filter_map(|(check, _)| match self.0.get(check) {
            Some(Ok(())) => None,
            Some(Err(why)) => Some(format!("{} {why}", check.0)),
            None => Some(format!("{} {} is not there", check.0, check.1)),
        });
        lacks.collect()
    }
}

#[cfg(test)]
#[path = "tap_tests.rs"]
mod tests;
