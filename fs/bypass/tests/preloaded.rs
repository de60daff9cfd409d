//! Programs behave the same with the library preloaded. These need no mount.

use std::path::Path;
use std::process::Command;

/// Fails to load a library, logs that, and only then prints the reason, as NVIDIA's cuFile does.
const REPORT: &str = r#"
#include <dlfcn.h>
#include <stdio.h>
#include <unistd.h>
static void report(void) {
    dlopen("libabsent.so", RTLD_NOW);
    write(1, "failed: ", 8);
    const char *reason = dlerror();
    puts(reason ? reason : "no reason");
}
"#;

fn compile(folder: &Path, output: &str, source: &str, flags: &[&str]) {
    std::fs::write(folder.join("source.c"), source).unwrap();
    let status = Command::new("cc").current_dir(folder).args(["source.c", "-o", output]).args(flags).status();
    assert!(status.expect("a C compiler is installed").success());
}

/// Runs `program` with and without the library, and returns the output, which must be the same.
fn same_output(folder: &Path) -> String {
    let library = env!("FOREBAY_BYPASS_LIBRARY");
    let [plain, preloaded] = [String::new(), format!("LD_PRELOAD={library}")].map(|preload| {
        // With the address randomisation of recent kernels, gcc 12's AddressSanitizer sometimes crashes at its start.
        let mut command = Command::new("setarch");
        command.args(["-R", "env", "LD_LIBRARY_PATH=.", "ASAN_OPTIONS=detect_leaks=0"]);
        command.args(Some(preload).filter(|preload| !preload.is_empty())).arg("./program");
        let output = command.current_dir(folder).output().unwrap();
        assert!(output.status.success() && output.stderr.is_empty(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    });
    assert_eq!(plain, preloaded);
    plain
}

#[test]
fn the_first_call_keeps_dlerror() {
    let folder = tempfile::tempdir().unwrap();
    compile(folder.path(), "program", &format!("{REPORT} int main(void) {{ report(); }}"), &["-ldl"]);
    assert!(same_output(folder.path()).starts_with("failed: libabsent.so"));
}

#[test]
fn a_call_from_another_librarys_initialiser_keeps_dlerror() {
    let folder = tempfile::tempdir().unwrap();
    let library = format!("{REPORT} __attribute__((constructor)) void early(void) {{ report(); }}");
    compile(folder.path(), "libearly.so", &library, &["-shared", "-fPIC", "-ldl"]);
    compile(folder.path(), "program", "int main(void) {}", &["-Wl,--no-as-needed", "-L.", "-learly"]);
    assert!(same_output(folder.path()).starts_with("failed: libabsent.so"));
}

#[test]
fn a_program_with_address_sanitizer_starts() {
    let folder = tempfile::tempdir().unwrap();
    let source = "#include <unistd.h>\nint main(void) { write(1, \"started\", 7); }";
    compile(folder.path(), "program", source, &["-fsanitize=address"]);
    assert_eq!(same_output(folder.path()), "started");
}
