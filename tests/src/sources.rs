//! Lists the source files of the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns all files below `root`, relative to it, except hidden files, build output and node data.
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
        // Cargo tags every target directory, regardless of its name.
        let is_build_output = name == "target" || full_path.join("CACHEDIR.TAG").exists();
        if !full_path.is_dir() {
            paths.push(path);
        } else if !is_build_output && name != "data" {
            collect(root, &path, paths);
        }
    }
}
