use clap::CommandFactory;
use forebay_admin::api::{Action, Kind, ROUTES};

#[test]
fn every_route_matches_a_command_and_its_flags() {
    let root = crate::Arguments::command();
    for route in ROUTES {
        let Action::Operation { words, .. } = route.action else { continue };
        let (flags, names): (Vec<&str>, Vec<&str>) = words.split(' ').partition(|word| word.starts_with("--"));
        let command = names.iter().fold(&root, |command, name| command.find_subcommand(name).expect(words));
        let own = route.fields().filter(|field| !field.is_operand);
        let own = own.map(|field| (field.name.replace('_', "-"), field.kind != Kind::Switch));
        for (flag, has_value) in own.chain(flags.iter().map(|flag| (flag[2..].to_owned(), false))) {
            let found = command.get_arguments().find(|argument| argument.get_long() == Some(flag.as_str()));
            assert_eq!(found.map(|found| found.get_action().takes_values()), Some(has_value), "{words} --{flag}");
            assert!(!flag.starts_with("provider"), "{words} could run a program on the hosts");
        }
        let operands = route.parameters().count() + route.fields().filter(|field| field.is_operand).count();
        assert!(operands >= command.get_positionals().filter(|one| one.is_required_set()).count(), "{words}");
    }
}
