//! Command-line parsing of node addresses and options. Options are layered: defaults, then a file,
//! then `--set key=value`.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use jraft_core::members::ParseError;
use jraft_core::option::OptionError;
use jraft_core::{Configuration, NodeOptions, PeerId};

/// Parses one `host:port`.
///
/// # Errors
/// Returns an error if the address or its port is invalid.
pub fn parse_member(text: &str) -> Result<PeerId, ParseError> {
    text.parse().and_then(PeerId::validate_port)
}

/// Parses a comma-separated list of `host:port`.
///
/// # Errors
/// Returns an error if an address or its port is invalid.
pub fn parse_members(text: &str) -> Result<Configuration, ParseError> {
    text.parse().and_then(Configuration::validate_ports)
}

/// Command-line arguments that set node options.
#[derive(Args, Clone, Debug, Default)]
pub struct Settings {
    /// Read options from a TOML file. Names are camelCase (as in SOFAJRaft), snake_case or
    /// kebab-case, at the top level or in the tables `raft` and `runtime`
    #[arg(long, value_name = "FILE.toml")]
    pub options: Option<PathBuf>,
    /// Set one option, overriding the file; may be repeated
    #[arg(long = "set", value_name = "KEY=VALUE")]
    pub set: Vec<String>,
}

/// An error in the node options.
#[derive(Debug)]
pub enum SettingsError {
    /// The file cannot be read.
    Read(io::Error),
    /// The file is not valid TOML or contains an invalid option.
    File(PathBuf, String),
    /// An option is invalid.
    Option(OptionError),
}

impl std::fmt::Display for SettingsError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Read(error) => error.fmt(f),
            Self::File(path, reason) => write!(f, "{}: {reason}", path.display()),
            Self::Option(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for SettingsError {}

impl From<OptionError> for SettingsError {
    fn from(error: OptionError) -> Self {
        Self::Option(error)
    }
}

impl Settings {
    /// Applies the file and then the `--set` pairs to `base`, and validates the result.
    ///
    /// # Errors
    /// Returns [`SettingsError`] if the file is unreadable or an option is invalid.
    pub fn apply_to(&self, base: NodeOptions) -> Result<NodeOptions, SettingsError> {
        let mut options = base;
        if let Some(path) = &self.options {
            merge_file(&mut options, path)?;
        }
        for pair in &self.set {
            // Ignore the returned warnings: `NodeOptions::warnings` reports them again later.
            options.set_pair(pair)?;
        }
        options.validate()?;
        Ok(options)
    }

    /// Returns the equivalent arguments for a child process.
    pub fn to_arguments(&self) -> Vec<String> {
        let file = self.options.iter().map(|path| ["--options".into(), path.display().to_string()]);
        let pairs = self.set.iter().map(|pair| ["--set".into(), pair.clone()]);
        file.chain(pairs).flatten().collect()
    }
}

fn merge_file(options: &mut NodeOptions, path: &Path) -> Result<(), SettingsError> {
    let invalid = |reason: String| SettingsError::File(path.to_owned(), reason);
    let bytes = fs_err::read(path).map_err(SettingsError::Read)?;
    // A malformed character is either in a comment, or makes a name or a value invalid.
    let (text, ..) = encoding_rs::UTF_8.decode(&bytes);
    let toml = toml::Deserializer::parse(&text).map_err(|error| invalid(error.to_string()))?;
    options.merge(toml).map_err(|error| invalid(error.to_string()))?;
    Ok(())
}

/// Writes all options, marking non-default values with `*`, followed by any warnings.
///
/// # Errors
/// Returns an error if writing to `out` fails.
pub fn write_banner(options: &NodeOptions, out: &mut dyn Write) -> io::Result<()> {
    for row in options.rows() {
        if row.value == row.default {
            writeln!(out, "option   {} = {}", row.name, row.value)?;
        } else {
            writeln!(out, "option * {} = {} (default {})", row.name, row.value, row.default)?;
        }
    }
    for warning in options.warnings() {
        writeln!(out, "warning  {warning}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use jraft_test_support::files::{UTF8_BOM, utf16_with_bom};

    use super::*;

    fn settings(file: Option<&Path>, set: &[&str]) -> Settings {
        let set = set.iter().map(|pair| (*pair).to_owned()).collect();
        Settings { options: file.map(Path::to_owned), set }
    }

    #[test]
    fn set_overrides_file_and_file_overrides_base() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        std::fs::write(
            &file,
            "electionTimeoutMs = 300\n[raft]\nmax_replicator_inflight_msgs = 7\n",
        )
        .unwrap();
        let mut base = NodeOptions::default();
        base.election_timeout_ms = 200;
        base.raft.max_entries_size = 9;
        let options =
            settings(Some(&file), &["max_replicator_inflight_msgs=8"]).apply_to(base).unwrap();
        assert_eq!(options.election_timeout_ms, 300);
        assert_eq!(options.raft.max_replicator_inflight_msgs, 8);
        assert_eq!(options.raft.max_entries_size, 9);
    }

    #[test]
    fn file_may_have_a_byte_order_mark() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.toml");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            settings(Some(&file), &[]).apply_to(NodeOptions::default())
        };
        let text = "electionTimeoutMs = 300\r\n";
        for bytes in [[UTF8_BOM, text.as_bytes()].concat(), utf16_with_bom(text)] {
            assert_eq!(read(&bytes).unwrap().election_timeout_ms, 300);
        }
        // A comment in Latin-1 does no harm.
        assert_eq!(read(b"electionTimeoutMs = 300 # Zo\xeb").unwrap().election_timeout_ms, 300);
        assert!(read(b"electionTimeoutMs = 3\xeb00").is_err());
    }

    #[test]
    fn errors_name_invalid_option() {
        let error_message =
            |settings: Settings| settings.apply_to(NodeOptions::default()).unwrap_err().to_string();
        assert!(
            error_message(settings(None, &["max_replicator_inflihgt_msgs=8"]))
                .contains("did you mean `max_replicator_inflight_msgs`")
        );
        assert!(
            error_message(settings(None, &["max_replicator_inflight_msgs"])).contains("name=value")
        );
        assert!(
            error_message(settings(Some(Path::new("/no/such.toml")), &[]))
                .contains("/no/such.toml")
        );
    }

    #[test]
    fn banner_marks_non_default_options() {
        let settings = settings(None, &["step_down_when_vote_timedout=false", "sync=false"]);
        let options = settings.apply_to(NodeOptions::default()).unwrap();
        let mut banner = Vec::new();
        write_banner(&options, &mut banner).unwrap();
        let banner = String::from_utf8(banner).unwrap();
        let rows = banner.lines().filter(|line| line.starts_with("option")).count();
        assert_eq!(rows, NodeOptions::default().rows().len());
        assert!(banner.contains("option * step_down_when_vote_timedout = false (default true)\n"));
        assert!(banner.contains("option   max_replicator_inflight_msgs = 256\n"), "{banner}");
        assert!(banner.contains("warning  option `sync`"), "{banner}");
    }

    #[test]
    fn converts_settings_to_arguments() {
        let settings = settings(Some(Path::new("a.toml")), &["x=1", "y=2"]);
        assert_eq!(
            settings.to_arguments(),
            ["--options", "a.toml", "--set", "x=1", "--set", "y=2"]
        );
    }
}
