//! Writes a program's man pages and shell completions from its argument parser.

use std::path::Path;
use std::{fs, io};

use clap::Command;
use clap_complete::Shell;

const OPTION: &str = "--write-manuals";

/// If the program was started as `PROGRAM --write-manuals DIR`, writes its man pages and completions and exits.
///
/// DIR gets the layout of `/usr/share`. This runs before the parser, which would demand the program's other arguments.
pub fn write_manuals_if_requested<Arguments: clap::CommandFactory>() {
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next().is_none_or(|first| first != OPTION) {
        return;
    }
    let command = Arguments::command();
    let name = command.get_name().to_owned();
    let (Some(share), None) = (arguments.next(), arguments.next()) else {
        eprintln!("{name}: {OPTION} takes one directory, such as /usr/local/share");
        std::process::exit(2);
    };
    if let Err(error) = write(command, &name, Path::new(&share)) {
        eprintln!("{name}: cannot write manuals below {}: {error}", share.display());
        std::process::exit(1);
    }
    std::process::exit(0);
}

fn write(mut command: Command, name: &str, share: &Path) -> io::Result<()> {
    let pages = share.join("man/man1");
    fs::create_dir_all(&pages)?;
    clap_mangen::generate_to(command.clone(), pages)?;
    for (shell, folder, file) in [
        (Shell::Bash, "bash-completion/completions", name.to_owned()),
        (Shell::Zsh, "zsh/site-functions", format!("_{name}")),
        (Shell::Fish, "fish/vendor_completions.d", format!("{name}.fish")),
    ] {
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut command, name, &mut script);
        fs::create_dir_all(share.join(folder))?;
        fs::write(share.join(folder).join(file), script)?;
    }
    Ok(())
}
