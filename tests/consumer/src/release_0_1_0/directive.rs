//! The exports of `forebay-directive` in release 0.1.0.

use std::error::Error;
use std::fmt::Display;
use std::hash::Hash;

use forebay_directive::grammar::{Argument, ArgumentKind, Key, KeyKind, Later, Verb};
use forebay_directive::{
    Code, Commit, Conflict, DURATION_UNITS, DirectiveError, Directives, ExpandError, Gate, Input, MAX_CAPACITY_BYTES,
    MAX_DURATION_S, Notify, OnError, Options, Output, Place, Ready, Scratch, ScratchPath, Substitutions, UNITS, Uri,
    ValueError, Version, When, check_name, env_name, expand, grammar, mark, parse_capacity, parse_duration_s,
    parse_size_bytes, pattern_matches, print_duration, print_size,
};

use crate::{Serde, Value, any};

fn use_code() {
    match any::<Code>() {
        Code::Syntax
        | Code::Verb
        | Code::Key
        | Code::Value
        | Code::Name
        | Code::Variable
        | Code::Argument
        | Code::Duplicate
        | Code::Unsupported
        | Code::Limit => {}
    }
    _ = any::<Code>() as isize;
    implements!(Code: Serde + Value + Copy + Hash + Display);
    let _: fn(Code) -> &'static str = Code::as_str;
}

fn use_commit() {
    match any::<Commit>() {
        Commit::Required | Commit::Optional => {}
    }
    _ = any::<Commit>() as isize;
    implements!(Commit: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Commit::WORDS;
    let _: fn(&str) -> Option<Commit> = Commit::from_word;
    let _: fn(Commit) -> &'static str = Commit::word;
}

fn use_conflict() {
    match any::<Conflict>() {
        Conflict::Fail | Conflict::Overwrite | Conflict::Version => {}
    }
    _ = any::<Conflict>() as isize;
    implements!(Conflict: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Conflict::WORDS;
    let _: fn(&str) -> Option<Conflict> = Conflict::from_word;
    let _: fn(Conflict) -> &'static str = Conflict::word;
}

fn use_directive_error() {
    _ = DirectiveError {
        code: any::<Code>(),
        line: any::<u32>(),
        column: any::<u32>(),
        text: any::<String>(),
        remedy: any::<String>(),
    };
    implements!(DirectiveError: Serde + Value + Error + Display);
}

fn use_directives() {
    _ = Directives {
        scratch: any::<Vec<Scratch>>(),
        inputs: any::<Vec<Input>>(),
        outputs: any::<Vec<Output>>(),
        options: any::<Options>(),
    };
    implements!(Directives: Serde + Value + Display + Default);
    let _: fn(&str) -> Result<Directives, DirectiveError> = Directives::from_script;
    let _: fn(&str) -> Result<Directives, DirectiveError> = Directives::from_option;
    let _: fn(&str, &str) -> Result<Directives, DirectiveError> = Directives::from_script_and_option;
    let _: fn(&Directives) -> String = Directives::to_option_text;
    let _: fn(&Directives) -> bool = Directives::is_empty;
}

fn use_expand_error() {
    match any::<ExpandError>() {
        ExpandError::NotAnArrayTask { .. }
        | ExpandError::Unusable { .. }
        | ExpandError::Template { .. }
        | ExpandError::Shape { .. } => {}
    }
    _ = ExpandError::NotAnArrayTask { template: any::<String>() };
    _ = ExpandError::Unusable { template: any::<String>(), letter: any::<char>(), value: any::<String>() };
    _ = ExpandError::Template { template: any::<String>(), reason: any::<ValueError>() };
    _ = ExpandError::Shape { template: any::<String>(), expanded: any::<String>(), reason: any::<ValueError>() };
    implements!(ExpandError: Value + Error + Display);
}

fn use_gate() {
    match any::<Gate>() {
        Gate::Auto | Gate::Hold | Gate::Lazy => {}
    }
    _ = any::<Gate>() as isize;
    implements!(Gate: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Gate::WORDS;
    let _: fn(&str) -> Option<Gate> = Gate::from_word;
    let _: fn(Gate) -> &'static str = Gate::word;
}

fn use_input() {
    _ = Input {
        source: any::<Uri>(),
        name: any::<String>(),
        version: any::<Version>(),
        ready: any::<Ready>(),
        include: any::<Vec<String>>(),
        exclude: any::<Vec<String>>(),
    };
    implements!(Input: Serde + Value + Display);
    let _: fn(&Input, &str) -> bool = Input::selects;
}

fn use_notify() {
    match any::<Notify>() {
        Notify::Comment | Notify::Nothing => {}
    }
    _ = any::<Notify>() as isize;
    implements!(Notify: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Notify::WORDS;
    let _: fn(&str) -> Option<Notify> = Notify::from_word;
    let _: fn(Notify) -> &'static str = Notify::word;
}

fn use_on_error() {
    match any::<OnError>() {
        OnError::Hold | OnError::Cancel | OnError::Start => {}
    }
    _ = any::<OnError>() as isize;
    implements!(OnError: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = OnError::WORDS;
    let _: fn(&str) -> Option<OnError> = OnError::from_word;
    let _: fn(OnError) -> &'static str = OnError::word;
}

fn use_options() {
    _ = Options {
        gate: any::<Gate>(),
        on_error: any::<OnError>(),
        wait_s: any::<Option<u64>>(),
        notify: any::<Notify>(),
    };
    implements!(Options: Serde + Value + Display + Default);
}

fn use_output() {
    _ = Output {
        path: any::<ScratchPath>(),
        destination: any::<Uri>(),
        when: any::<When>(),
        conflict: any::<Conflict>(),
        required: any::<Commit>(),
        marker: any::<String>(),
    };
    implements!(Output: Serde + Value + Display);
    const _: &str = Output::DEFAULT_MARKER;
}

fn use_place() {
    // Release 0.2.0 added variants.
    _ = matches!(any::<Place>(), Place::S3 { .. } | Place::File { .. });
    _ = Place::S3 { bucket: any::<String>(), key: any::<String>() };
    _ = Place::File { path: any::<String>() };
    implements!(Place: Serde + Value + Hash + Display);
}

fn use_ready() {
    // Release 0.2.0 added variants.
    _ = matches!(any::<Ready>(), Ready::All | Ready::Nothing);
    implements!(Ready: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Ready::WORDS;
    let _: fn(&str) -> Option<Ready> = Ready::from_word;
    let _: fn(Ready) -> &'static str = Ready::word;
}

fn use_scratch() {
    _ = Scratch { name: any::<String>(), capacity_bytes: any::<Option<u64>>(), keep_s: any::<Option<u64>>() };
    implements!(Scratch: Serde + Value + Display);
    const _: &str = Scratch::DEFAULT_NAME;
    const _: u64 = Scratch::DEFAULT_KEEP_S;
}

fn use_scratch_path() {
    implements!(ScratchPath: Serde + Value + Hash + TryFrom<String, Error = ValueError> + Display);
    implements!(String: From<ScratchPath>);
    let _: fn(&str) -> Result<ScratchPath, ValueError> = ScratchPath::parse;
    let _: fn(&ScratchPath) -> &str = ScratchPath::scratch;
    let _: fn(&ScratchPath) -> &str = ScratchPath::path;
    let _: fn(&ScratchPath, &Substitutions) -> Result<String, ExpandError> = ScratchPath::resolve;
}

fn use_substitutions() {
    _ = Substitutions {
        job: any::<u32>(),
        array_job: any::<Option<u32>>(),
        array_task: any::<Option<u32>>(),
        user: any::<String>(),
        job_name: any::<String>(),
        work_dir: any::<String>(),
    };
    implements!(Substitutions: Value + Default);
}

fn use_uri() {
    implements!(Uri: Serde + Value + Hash + TryFrom<String, Error = ValueError> + Display);
    implements!(String: From<Uri>);
    let _: fn(&str) -> Result<Uri, ValueError> = Uri::parse;
    let _: fn(&Uri) -> &str = Uri::as_str;
    let _: fn(&Uri) -> &str = Uri::last_component;
    let _: fn(&Uri, &Substitutions) -> Result<Place, ExpandError> = Uri::resolve;
}

fn use_value_error() {
    _ = ValueError { code: any::<Code>(), text: any::<String>(), remedy: any::<String>() };
    implements!(ValueError: Value + Error + Display);
}

fn use_version() {
    match any::<Version>() {
        Version::Pin => {}
    }
    _ = any::<Version>() as isize;
    implements!(Version: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = Version::WORDS;
    let _: fn(&str) -> Option<Version> = Version::from_word;
    let _: fn(Version) -> &'static str = Version::word;
}

fn use_when() {
    match any::<When>() {
        When::Success | When::Always | When::Fail | When::Timeout | When::Requeue => {}
    }
    _ = any::<When>() as isize;
    implements!(When: Serde + Value + Copy + Hash + Default + Display);
    const _: &[&str] = When::WORDS;
    let _: fn(&str) -> Option<When> = When::from_word;
    let _: fn(When) -> &'static str = When::word;
}

fn use_grammar_argument() {
    _ = grammar::Argument { name: any::<&'static str>(), kind: any::<ArgumentKind>() };
    implements!(Argument: Value + Copy);
}

fn use_grammar_argument_kind() {
    match any::<grammar::ArgumentKind>() {
        grammar::ArgumentKind::Uri | grammar::ArgumentKind::ScratchPath => {}
    }
    _ = any::<grammar::ArgumentKind>() as isize;
    implements!(ArgumentKind: Value + Copy);
}

fn use_grammar_key() {
    _ = grammar::Key { name: any::<&'static str>(), kind: any::<KeyKind>() };
    implements!(Key: Value + Copy);
}

fn use_grammar_key_kind() {
    match any::<grammar::KeyKind>() {
        grammar::KeyKind::Name
        | grammar::KeyKind::Capacity
        | grammar::KeyKind::Duration
        | grammar::KeyKind::Patterns
        | grammar::KeyKind::Choice { .. }
        | grammar::KeyKind::Unsupported => {}
    }
    _ = grammar::KeyKind::Choice { now: any::<&'static [&'static str]>(), later: any::<Later>() };
    implements!(KeyKind: Value + Copy);
}

fn use_grammar_later() {
    match any::<grammar::Later>() {
        grammar::Later::Words(..) | grammar::Later::AnyOther => {}
    }
    _ = grammar::Later::Words(any::<&'static [&'static str]>());
    implements!(Later: Value + Copy);
}

fn use_grammar_verb() {
    _ = grammar::Verb {
        name: any::<&'static str>(),
        supported: any::<bool>(),
        arguments: any::<&'static [Argument]>(),
        keys: any::<&'static [Key]>(),
        example: any::<&'static str>(),
    };
    implements!(Verb: Value + Copy);
    let _: fn(&Verb, &str) -> Option<&'static Key> = grammar::Verb::key;
    fn supported_keys(a: &Verb) -> impl Iterator<Item = &'static str> {
        grammar::Verb::supported_keys(a)
    }
}

fn use_other_items() {
    const _: &[(&str, u64)] = DURATION_UNITS;
    const _: u64 = MAX_CAPACITY_BYTES;
    const _: u64 = MAX_DURATION_S;
    const _: &[(&str, u64)] = UNITS;
    let _: fn(&str) -> Result<(), ValueError> = check_name;
    let _: fn(&str) -> String = env_name;
    let _: fn(&str, &Substitutions) -> Result<String, ExpandError> = expand;
    const _: &[&str] = grammar::INPUT_VARIABLES;
    const _: &str = grammar::MAGIC;
    const _: usize = grammar::MAX_HEAD_BYTES;
    const _: usize = grammar::MAX_NAME_BYTES;
    const _: usize = grammar::MAX_STATEMENTS;
    const _: usize = grammar::MAX_TARGET_BYTES;
    const _: usize = grammar::MAX_TEXT_BYTES;
    const _: &[char] = grammar::SUBSTITUTIONS;
    const _: &[Verb] = grammar::VERBS;
    fn nearest<'a>(a: &str, b: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
        grammar::nearest(a, b)
    }
    let _: fn(&str) -> Option<&'static Verb> = grammar::verb;
    const _: &str = mark::COMMENT_REQUEST;
    const _: &str = mark::COMMENT_USER_HOLD;
    const _: &str = mark::COMMENT_WAITING;
    const _: &str = mark::ENVIRONMENT_MARK;
    const _: &str = mark::OPTION_VARIABLE;
    let _: fn(&str) -> Result<u64, ValueError> = parse_capacity;
    let _: fn(&str) -> Result<u64, ValueError> = parse_duration_s;
    let _: fn(&str) -> Result<u64, ValueError> = parse_size_bytes;
    let _: fn(&str, &str) -> bool = pattern_matches;
    let _: fn(u64) -> String = print_duration;
    let _: fn(u64) -> String = print_size;
}
