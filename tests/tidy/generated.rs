//! Checks that the generated protobuf code of `jraft-spi` is up to date with its `.proto` files.

use std::path::PathBuf;

use super::source::root;

const FILES: [&str; 4] = ["raft.proto", "storage.proto", "rpc.proto", "cli.proto"];
const UPDATE_COMMAND: &str = "UPDATE_PB=1 cargo test -p jraft-tests --test tidy generated";

#[test]
fn generated_code_is_up_to_date() {
    let generated_code = generate();
    let path = spi_dir().join("src/pb/jraft.rs");
    if is_update_requested() {
        std::fs::write(&path, &generated_code).unwrap();
    }
    let committed_code = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed_code == generated_code,
        "{} is out of date; run: {UPDATE_COMMAND}",
        path.display()
    );
}

fn generate() -> String {
    let descriptors =
        protox::compile(FILES, [spi_dir().join("proto")]).expect("the .proto files must compile");
    let dir = tempfile::tempdir().expect("the temporary directory must be created");
    let mut config = prost_build::Config::new();
    config.out_dir(dir.path()).bytes(["."]).disable_comments(["."]);
    config.compile_fds(descriptors).expect("code generation must succeed");
    std::fs::read_to_string(dir.path().join("jraft.rs")).expect("the generated file must exist")
}

#[expect(clippy::disallowed_methods, reason = "the variable configures this test, not the library")]
fn is_update_requested() -> bool {
    std::env::var("UPDATE_PB").is_ok_and(|value| value == "1")
}

fn spi_dir() -> PathBuf {
    root().join("jraft-core/spi")
}
