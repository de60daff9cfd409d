//! `forebayd`, `forebay-client`, `forebay-stagerd`, `forebay-s3` and `forebay-csi` are links to this program, which
//! chooses by the start of its name. So a copy called `forebayd.new` is a storage daemon too.

use std::path::PathBuf;
use std::process::ExitCode;

use forebay_program::console::{self, Log};
use forebay_program::processor::{self, Library};
use forebay_server::program as host;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::SubscriberBuilder;
use tracing_subscriber::fmt::format::{DefaultFields, Format};

/// Runs the daemon under whose name this program was started. Returns `None` for any other name.
pub fn run_if_named() -> Option<ExitCode> {
    const WITH_STORE: &[Library] = &[Library::ErasureCoding, Library::RocksDb];
    let name = forebay_program::name();
    Some(if name.starts_with("forebayd") {
        let panic_record = |arguments: &host::Arguments| Some(arguments.panic_record());
        Daemon { libraries: WITH_STORE, panic_record, ..Daemon::new("forebayd", host::run) }.run()
    } else if name.starts_with("forebay-stagerd") {
        Daemon { libraries: WITH_STORE, ..Daemon::new("forebay-stagerd", forebay_stager::program::run) }.run()
    } else if name.starts_with("forebay-s3") {
        Daemon { log_filters: forebay_s3::LOG_FILTERS, ..Daemon::new("forebay-s3", forebay_s3::run) }.run()
    } else if name.starts_with("forebay-csi") {
        Daemon::new("forebay-csi", forebay_csi::run).run()
    } else if forebay_mount::program::is_meant(&name) {
        // The client has the exit codes of mount(8), and flushes after a panic.
        log("info", &[]).init();
        forebay_mount::program::main()
    } else {
        return None;
    })
}

/// Returns a log to standard error. `FOREBAY_LOG` replaces `default`, and the `fixed` filters are added to either.
pub fn log(default: &str, fixed: &[&str]) -> SubscriberBuilder<DefaultFields, Format, EnvFilter, fn() -> Log> {
    let filter = EnvFilter::try_from_env("FOREBAY_LOG").unwrap_or_else(|_| EnvFilter::new(default));
    let fixed = fixed.iter().map(|text| text.parse().expect("a fixed filter is valid"));
    let filter = fixed.fold(filter, EnvFilter::add_directive);
    tracing_subscriber::fmt().with_ansi(false).with_env_filter(filter).with_writer(Log::default as fn() -> Log)
}

struct Daemon<Arguments> {
    name: &'static str,
    serve: fn(Arguments) -> anyhow::Result<()>,
    libraries: &'static [Library],
    log_filters: &'static [&'static str],
    panic_record: fn(&Arguments) -> Option<PathBuf>,
}

impl<Arguments: clap::Parser> Daemon<Arguments> {
    fn new(name: &'static str, serve: fn(Arguments) -> anyhow::Result<()>) -> Self {
        Self { name, serve, libraries: &[Library::ErasureCoding], log_filters: &[], panic_record: |_| None }
    }

    fn run(self) -> ExitCode {
        forebay_program::show_name();
        forebay_program::write_manuals_if_requested::<Arguments>();
        let arguments = Arguments::try_parse().unwrap_or_else(|error| console::exit_for_usage(&error));
        processor::require(self.name, self.libraries, 1);
        log("info", self.log_filters).init();
        forebay_program::panics::abort_on_panic((self.panic_record)(&arguments));
        console::exit_code(self.name, (self.serve)(arguments).err().as_deref().map(|error| error as _))
    }
}
