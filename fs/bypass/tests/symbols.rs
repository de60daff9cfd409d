//! The built library exports its interface and nothing more, loads on glibc 2.17, and has one initialiser.

use std::process::Command;

/// Runs a program of binutils on the library, which the build script has put beside the workspace's programs.
fn inspect(program: &str, arguments: &[&str]) -> String {
    let library = env!("FOREBAY_BYPASS_LIBRARY");
    let output = Command::new(program).args(arguments).arg(library).output().expect("binutils is installed");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn symbols(which: &str) -> Vec<String> {
    let listing = inspect("nm", &["-D", which]);
    let mut names: Vec<String> = listing.lines().filter_map(|line| Some(line.rsplit_once(' ')?.1.into())).collect();
    names.sort_unstable();
    names
}

#[test]
fn exports_the_replaced_functions_and_those_of_the_header() {
    let replaced = "close read readv pread pread64 preadv preadv64 preadv2 preadv64v2 __read_chk __pread_chk \
        __pread64_chk write writev pwrite pwrite64 pwritev pwritev64 pwritev2 pwritev64v2 __asan_default_options \
        fwrite fwrite_unlocked";
    let declared = include_str!("../include/forebay.h").split([' ', '*']).filter_map(|word| word.split_once('('));
    let declared = declared.map(|(name, _)| name).filter(|name| name.starts_with("forebay_"));
    let mut expected: Vec<&str> = replaced.split_whitespace().chain(declared).collect();
    expected.sort_unstable();
    assert_eq!(symbols("--defined-only"), expected);
}

#[test]
fn needs_no_symbol_newer_than_glibc_2_17() {
    let needed = symbols("--undefined-only");
    assert!(needed.iter().any(|symbol| symbol.starts_with("dlsym@")), "{needed:?}");
    for symbol in needed {
        let (name, version) = symbol.split_once("@GLIBC_2.").unwrap_or_else(|| panic!("{symbol} is not glibc's"));
        assert!(version.split('.').next().unwrap().parse::<u32>().unwrap() <= 17, "{symbol}");
        assert!(!["malloc", "calloc", "pthread_create"].contains(&name), "{symbol}");
    }
}

#[test]
fn has_one_initialiser_and_needs_only_glibc() {
    let dynamic = inspect("readelf", &["--dynamic"]);
    assert!(!dynamic.contains("(INIT)") && !dynamic.contains("FINI"), "{dynamic}");
    assert!(dynamic.lines().any(|line| line.contains("(INIT_ARRAYSZ)") && line.ends_with(" 8 (bytes)")), "{dynamic}");
    let needed = dynamic.lines().filter(|line| line.contains("(NEEDED)")).filter_map(|line| line.rsplit(' ').next());
    assert_eq!(needed.collect::<Vec<_>>(), ["[libc.so.6]", "[libdl.so.2]"]);
}
