//! Lists the source files of the repository.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns all files below `root`, relative to it, except hidden files, build output and node data.
pub fn files(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    collect(root, Path::new(""), &mut found);
    found.sort();
    found
}

fn collect(root: &Path, folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(root.join(folder)).unwrap() {
        let name = entry.unwrap().file_name();
        let path = folder.join(&name);
        let name = name.to_string_lossy();
        if name.starts_with('.') && name != ".ci" {
            continue;
        }
        let place = root.join(&path);
        // Cargo tags every target directory, regardless of its name.
        let is_built = name == "target" || place.join("CACHEDIR.TAG").exists();
        if !place.is_dir() {
            found.push(path);
        } else if !is_built && name != "data" {
            collect(root, &path, found);
        }
    }
}
