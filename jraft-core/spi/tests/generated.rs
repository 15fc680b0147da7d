//! The committed protobuf code is up to date with `proto/`.

use std::path::Path;

const FILES: [&str; 4] = ["raft.proto", "storage.proto", "rpc.proto", "cli.proto"];
const COMMAND: &str = "UPDATE_PB=1 cargo test -p jraft-spi generated";

#[test]
fn generated_code_is_up_to_date() {
    let fresh = generate();
    let path = manifest().join("src/pb/jraft.rs");
    if update_asked() {
        std::fs::write(&path, &fresh).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(committed == fresh, "{} is out of date; run: {COMMAND}", path.display());
}

fn generate() -> String {
    let set = protox::compile(FILES, [manifest().join("proto")]).expect("the protos are valid");
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = prost_build::Config::new();
    config.out_dir(dir.path()).bytes(["."]).disable_comments(["."]);
    config.compile_fds(set).expect("code for the protos");
    std::fs::read_to_string(dir.path().join("jraft.rs")).expect("one file for package jraft")
}

#[expect(clippy::disallowed_methods, reason = "the variable configures this test, not the library")]
fn update_asked() -> bool {
    std::env::var("UPDATE_PB").is_ok_and(|value| value == "1")
}

fn manifest() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}
