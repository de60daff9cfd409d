//! Links the test build's `forebay` at a fixed address. The tests start it tens of thousands of times, and each start
//! would spend 10 ms on 300,000 relocations. The programs that ship keep their random addresses.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        println!("cargo::rustc-link-arg-bin=forebay=-no-pie");
    }
}
