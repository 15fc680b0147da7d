//! Lists the source files of the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the paths of all files below `root`, relative to `root`. Skips hidden files (except
/// `.ci`), build output, and the `data` directories in which nodes store their state.
pub fn files(root: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    collect(root, Path::new(""), &mut paths);
    paths.sort();
    paths
}

fn collect(root: &Path, dir: &Path, paths: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(root.join(dir)).unwrap() {
        let name = entry.unwrap().file_name();
        let path = dir.join(&name);
        let name = name.to_string_lossy();
        if name.starts_with('.') && name != ".ci" {
            continue;
        }
        let full_path = root.join(&path);
        // Cargo puts a `CACHEDIR.TAG` file into every target directory, whatever the directory is
        // named.
        let is_build_output = name == "target" || full_path.join("CACHEDIR.TAG").exists();
        if !full_path.is_dir() {
            paths.push(path);
        } else if !is_build_output && name != "data" {
            collect(root, &path, paths);
        }
    }
}
