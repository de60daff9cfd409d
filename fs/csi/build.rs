//! Generates the messages of `csi.proto`.

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=csi.proto");
    prost_build::Config::new().btree_map(["."]).compile_protos(&["csi.proto"], &["."])
}
