//! Links the RocksDB that `build-rocksdb` compiles and caches, if `ROCKSDB_LIB_DIR` is `cached`.
//!
//! `librocksdb-sys` would compile RocksDB again for each profile, target folder and set of features. With any value in
//! that variable it only asks the linker for the library, and this script adds the folder that has it.

use std::env;
use std::process::{Command, Stdio};

fn main() {
    println!("cargo::rerun-if-changed=build-rocksdb");
    println!("cargo::rerun-if-changed=arc4random.c");
    for name in ["ROCKSDB_LIB_DIR", "CXX", "CXXFLAGS"] {
        println!("cargo::rerun-if-env-changed={name}");
    }
    if env::var_os("ROCKSDB_LIB_DIR").is_none_or(|folder| folder != "cached") {
        return;
    }
    let source = env::var_os("DEP_ROCKSDB_CARGO_MANIFEST_DIR").expect("librocksdb-sys exports its folder");
    let mut script = Command::new("bash");
    let output = script.arg("build-rocksdb").arg(source).stderr(Stdio::inherit()).output().expect("bash is installed");
    assert!(output.status.success(), "cannot compile RocksDB; see the message above");
    let folder = String::from_utf8(output.stdout).expect("the cache's path is UTF-8");
    let folder = folder.trim_end();
    println!("cargo::rustc-link-search=native={folder}");
    // Cargo runs this script again if the cache was deleted.
    println!("cargo::rerun-if-changed={folder}/librocksdb.a");
}
