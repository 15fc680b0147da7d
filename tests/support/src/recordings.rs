//! Reads the bolt frames that were recorded from SOFAJRaft. `jraft-rpc/tests/vectors/README.md`
//! describes the format of the files.

use std::collections::BTreeMap;
use std::path::Path;

/// A recorded frame.
#[derive(Debug)]
pub struct Recording {
    /// The SOFAJRaft version and the name of the frame, such as `1.4.1/ping.request`.
    pub name: String,
    /// The fields as SOFAJRaft decoded them, and notes on how the frame was recorded.
    pub values: BTreeMap<String, String>,
    /// The frame as it was sent.
    pub bytes: Vec<u8>,
}

impl Recording {
    /// Returns all frames of a SOFAJRaft version, such as `1.4.1`.
    pub fn all_of_version(version: &str) -> Vec<Self> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../jraft-rpc/tests/vectors");
        let text = std::fs::read_to_string(dir.join(format!("{version}.txt"))).unwrap();
        text.split("\n\n").map(|section| Self::parse(version, section)).collect()
    }

    /// Returns the frame with this [`name`](Self::name).
    pub fn named(name: &str) -> Self {
        let (version, _) = name.split_once('/').expect("a name starts with the version");
        let found = Self::all_of_version(version).into_iter().find(|frame| frame.name == name);
        found.unwrap_or_else(|| panic!("there is no recording {name}"))
    }

    fn parse(version: &str, section: &str) -> Self {
        let mut lines = section.lines();
        let heading = lines.next().unwrap();
        let name = format!("{version}/{}", heading.trim_matches(['[', ']']));

        let mut values = BTreeMap::new();
        let mut bytes = Vec::new();
        for line in lines {
            if let Some(field) = line.strip_prefix("# ") {
                // An editor may have removed the space before an empty value.
                let (key, value) =
                    field.split_once(": ").unwrap_or_else(|| (field.trim_end_matches(':'), ""));
                values.insert(key.to_owned(), value.to_owned());
            } else {
                for offset in (0..line.len()).step_by(2) {
                    bytes.push(u8::from_str_radix(&line[offset..offset + 2], 16).unwrap());
                }
            }
        }
        assert_eq!(values["length"], bytes.len().to_string(), "{name}");
        Self { name, values, bytes }
    }

    /// Returns the values whose keys start with `prefix`.
    pub fn values_with_prefix(&self, prefix: &str) -> BTreeMap<String, String> {
        let matching_values = self.values.iter().filter(|(key, _)| key.starts_with(prefix));
        matching_values.map(|(key, value)| (key.clone(), value.clone())).collect()
    }
}
