//! The syntax of a script.
//!
//! | Text | Meaning |
//! |---|---|
//! | `# ...` | A comment, on a line of its own |
//! | A line that starts with a space | Continues the previous one |
//! | `STEP; STEP` | Steps that run one after the other |
//! | `20 x LINE` | Repeats the line, with `$` as the number of the round |
//! | `LINE &`, `wait` | Runs the line in the background; waits for all such lines |
//! | `{a,b}` | One of the choices, which the seed draws in each round. Choices may nest. |
//! | `let NAME TEXT`, `@NAME` | Defines a text; inserts it |
//! | `bug LINE` | Runs only under `--with-bug` |

use forebay_simulated_os::random::pick;

pub struct Line {
    pub text: String,
    pub rounds: usize,
    pub is_background: bool,
}

pub fn parse(script: &str, with_bug: bool) -> Vec<Line> {
    let (mut lines, mut names) = (Vec::new(), Vec::<(String, String)>::new());
    for line in script.replace("\n ", " ").lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let line = names.iter().fold(line.to_owned(), |line, (name, text)| line.replace(name, text));
        if let Some((name, text)) = line.strip_prefix("let ").and_then(|rest| rest.split_once(' ')) {
            names.push((format!("@{name}"), text.into()));
        } else if with_bug || !line.starts_with("bug ") {
            let line = line.strip_prefix("bug ").unwrap_or(&line);
            let (rounds, text) = line.split_once(" x ").map_or((1, line), |(rounds, text)| (number(rounds), text));
            lines.push(Line { text: text.trim_end_matches('&').into(), rounds, is_background: text.ends_with('&') });
        }
    }
    lines
}

impl Line {
    /// The words of each step of one round.
    pub fn draw(&self, round: usize) -> Vec<Vec<String>> {
        let mut text = self.text.replace('$', &round.to_string());
        while let Some(end) = text.find('}') {
            let start = text[..end].rfind('{').expect("braces come in pairs");
            let choice = pick(&Vec::from_iter(text[start + 1..end].split(','))).to_owned();
            text.replace_range(start..=end, &choice);
        }
        text.split(';').map(|step| step.split_whitespace().map(String::from).collect()).collect()
    }
}

pub fn number<T: std::str::FromStr>(word: &str) -> T {
    word.parse().unwrap_or_else(|_| panic!("the script has '{word}' in place of a number"))
}

pub fn seconds(word: &str) -> std::time::Duration {
    std::time::Duration::from_secs_f64(number(word))
}
