//! The inputs of the routes. Those of an operation are derived from its command-line arguments.

use std::collections::HashMap;
use std::sync::LazyLock;

use clap::{Arg, ArgAction};

use super::ROUTES;
use super::route::{Action, Field, Kind, Route, View};

const EVENTS: &[(&str, &str)] = &[
    ("category", "Only events of this category"),
    ("severity", "Only events of at least this severity"),
    ("after", "Return the first events after this sequence number, instead of the newest"),
    ("since_ms", "Only events from this time on, in milliseconds since 1970"),
    ("limit", "Maximum number of events; 1 to 1000, default 100"),
];
const HISTORY: &[(&str, &str)] = &[("since_ms", "Only points after this time, in milliseconds since 1970")];

/// The flags that name a file. A request gives its contents, so that it cannot read a file of the daemon's host.
const FILES: &[(&str, &str)] = &[
    ("credentials", "The contents of a credentials file with a fixed key"),
    ("ca_file", "The certificates of a private CA, in PEM format"),
    ("sse_customer_key", "For s3: the SSE-C key, 32 bytes in base64"),
];

/// Returns the inputs of one of the [`ROUTES`].
pub(super) fn of(route: &Route) -> &'static [Field] {
    static ALL: LazyLock<HashMap<(&str, &str), Vec<Field>>> =
        LazyLock::new(|| ROUTES.iter().map(|route| ((route.method.name(), route.path), derive(route))).collect());
    &ALL[&(route.method.name(), route.path)]
}

fn derive(route: &Route) -> Vec<Field> {
    let text = |&(name, about): &(&'static str, &str)| Field {
        name,
        kind: Kind::Text,
        is_required: false,
        is_operand: false,
        about: about.to_owned(),
    };
    match route.action {
        Action::View(View::Events) => EVENTS.iter().map(text).collect(),
        Action::View(View::History) => HISTORY.iter().map(text).collect(),
        Action::View(_) => Vec::new(),
        Action::Operation { fields, parser, .. } => {
            let (command, names) = (parser(), fields.iter().flat_map(|names| names.split(' ')));
            // The path's parameters are the first operands.
            let mut operands = command.get_positionals().skip(route.parameters().count());
            let field = |marked: &'static str| {
                let name = marked.trim_end_matches('!');
                let flag = command.get_arguments().find(|it| it.get_long() == Some(&name.replace('_', "-")));
                let field = of_argument(
                    name,
                    flag.or_else(|| operands.next()).expect("a test derives the fields of every route"),
                );
                Field { is_required: field.is_required || name != marked, ..field }
            };
            names.map(field).collect()
        }
    }
}

fn of_argument(name: &'static str, argument: &Arg) -> Field {
    let file = FILES.iter().find(|(file, _)| *file == name);
    let kind = match argument.get_action() {
        _ if file.is_some() => Kind::File,
        ArgAction::SetTrue => Kind::Switch,
        ArgAction::Append => Kind::List,
        _ if argument.get_possible_values().iter().any(|value| value.get_name() == "true") => Kind::Choice,
        _ => Kind::Text,
    };
    let help = || argument.get_help().map(ToString::to_string).unwrap_or_default();
    let about = file.map_or_else(help, |(_, about)| (*about).to_owned());
    Field { name, kind, is_required: argument.is_required_set(), is_operand: argument.is_positional(), about }
}

#[cfg(test)]
#[path = "fields_tests.rs"]
mod tests;
