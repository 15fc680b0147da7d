//! Sets options by name, from `name=value` pairs or from any self-describing serde format.

use std::{collections::BTreeSet, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error, IgnoredAny, MapAccess, SeqAccess, Visitor},
};

use super::{
    error::{OptionError, OptionWarning},
    java,
    node::NodeOptions,
    raft::RaftOptions,
    runtime::RuntimeOptions,
    table::Table,
};

/// A value in a parsed options file, before option names are resolved. The file as a whole is a
/// table that is layered over the current options.
enum RawValue {
    Text(String),
    Table(Vec<(String, Self)>),
    /// The description of a value whose type no option accepts.
    Other(&'static str),
}

/// The section in which a name is looked up.
#[derive(Clone, Copy, PartialEq)]
enum Section {
    /// The top-level options and the `raft` and `runtime` sections. No name occurs in two of them.
    Anywhere,
    Raft,
    Runtime,
}

const EXPECTED_TABLE: &str = "a table of options";

impl NodeOptions {
    /// Overrides options from a file in a self-describing serde format, such as TOML or JSON, and
    /// returns warnings for those that have no effect.
    ///
    /// Names may be in `camelCase`, `snake_case` or `kebab-case`. Raft and runtime options may be
    /// at the top level, or nested under `raft` (or `raftOptions`) and `runtime`.
    ///
    /// # Errors
    ///
    /// Returns [`OptionError::Format`] if deserialization fails, [`OptionError::Syntax`] if the
    /// input is not a table, [`OptionError::Duplicate`] if an option occurs twice, or any error of
    /// [`set`](Self::set). On error, `self` is unchanged.
    ///
    /// # Examples
    ///
    /// ```
    /// let mut options = jraft_spi::NodeOptions::default();
    /// let json = r#"{ "electionTimeoutMs": 500, "raft": { "max_entries_size": 64 } }"#;
    /// options.merge(&mut serde_json::Deserializer::from_str(json))?;
    /// assert_eq!((options.election_timeout_ms, options.raft.max_entries_size), (500, 64));
    /// # Ok::<(), jraft_spi::OptionError>(())
    /// ```
    pub fn merge<'de, D: Deserializer<'de>>(
        &mut self,
        deserializer: D,
    ) -> Result<Vec<OptionWarning>, OptionError> {
        let layer = RawValue::deserialize(deserializer)
            .map_err(|error| OptionError::Format { message: error.to_string() })?;
        let mut merged = self.clone();
        let warnings = merged.apply(Section::Anywhere, layer)?;
        *self = merged;
        Ok(warnings)
    }

    /// Sets one option from a string, and returns a warning if the option has no effect.
    ///
    /// `name` may be in `camelCase`, `snake_case` or `kebab-case`, with an optional section prefix:
    /// `maxEntriesSize` or `raft.max_entries_size`.
    ///
    /// # Errors
    ///
    /// Returns [`OptionError::Unknown`] for an unknown name, [`OptionError::BadValue`] for an
    /// invalid value, and [`OptionError::Unsupported`] for a SOFAJRaft option that holds an object
    /// or a path. On error, `self` is unchanged.
    pub fn set(&mut self, name: &str, value: &str) -> Result<Vec<OptionWarning>, OptionError> {
        self.set_in_section(Section::Anywhere, name, value).map(Vec::from_iter)
    }

    /// Sets one option from a `name=value` string, ignoring whitespace around both parts.
    ///
    /// # Errors
    ///
    /// Returns [`OptionError::Syntax`] if `pair` has no `=`, or any error of [`set`](Self::set).
    pub fn set_pair(&mut self, pair: &str) -> Result<Vec<OptionWarning>, OptionError> {
        let Some((name, value)) = pair.split_once('=') else {
            let text = pair.to_owned();
            let expected = "name=value".to_owned();
            return Err(OptionError::Syntax { text, expected });
        };
        self.set(name.trim(), value.trim())
    }

    /// Applies all options of `layer`. On error, some may already have been applied.
    fn apply(
        &mut self,
        section: Section,
        layer: RawValue,
    ) -> Result<Vec<OptionWarning>, OptionError> {
        let RawValue::Table(table) = layer else {
            return Err(OptionError::Syntax {
                text: layer.into_text(),
                expected: EXPECTED_TABLE.into(),
            });
        };
        let mut warnings = Vec::new();
        self.apply_table(section, table, &mut BTreeSet::new(), &mut warnings)?;
        Ok(warnings)
    }

    fn apply_table(
        &mut self,
        section: Section,
        table: Vec<(String, RawValue)>,
        seen: &mut BTreeSet<String>,
        warnings: &mut Vec<OptionWarning>,
    ) -> Result<(), OptionError> {
        for (key, layer) in table {
            match (layer, Section::from_name(&key)) {
                (RawValue::Table(table), Some(subsection)) if section == Section::Anywhere => {
                    self.apply_table(subsection, table, seen, warnings)?;
                }
                (layer, _) => {
                    warnings.extend(self.set_in_section(section, &key, &layer.into_text())?);
                    let (_, unprefixed_key) = split_section(section, &key);
                    if !seen.insert(java::snake_case(unprefixed_key).unwrap_or_default()) {
                        return Err(OptionError::Duplicate { name: key });
                    }
                }
            }
        }
        Ok(())
    }

    /// Sets one option. `key` may have a section prefix.
    fn set_in_section(
        &mut self,
        section: Section,
        key: &str,
        text: &str,
    ) -> Result<Option<OptionWarning>, OptionError> {
        let (section, unprefixed_key) = split_section(section, key);
        let name = java::snake_case(unprefixed_key).unwrap_or_default();
        // `assign` returns `None` if that section has no option with this name.
        let result = match section {
            Section::Anywhere => (self.assign(&name, text))
                .or_else(|| self.raft.assign(&name, text))
                .or_else(|| self.runtime.assign(&name, text)),
            Section::Raft => self.raft.assign(&name, text),
            Section::Runtime => self.runtime.assign(&name, text),
        };
        if let Some(result) = result {
            return result.map(|()| None);
        }
        // The name may be that of a SOFAJRaft option that is ignored or unsupported here.
        if let Some((name, reason)) = java::find_message(java::WITHOUT_EFFECT, &name) {
            return Ok(Some(OptionWarning::new(name, reason)));
        }
        if let Some((name, reason)) = java::find_message(java::UNSUPPORTED, &name) {
            return Err(OptionError::Unsupported { name: name.into(), reason: reason.into() });
        }
        if section == Section::Anywhere && Section::from_name(unprefixed_key).is_some() {
            let name = key.to_owned();
            let value = text.to_owned();
            return Err(OptionError::BadValue { name, value, expected: EXPECTED_TABLE.into() });
        }
        Err(unknown_option_error(section, unprefixed_key))
    }
}

impl Section {
    fn from_name(key: &str) -> Option<Self> {
        match key {
            "raft" | "raft_options" | "raftOptions" | "raft-options" => Some(Self::Raft),
            "runtime" => Some(Self::Runtime),
            _ => None,
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Anywhere => "",
            Self::Raft => "raft.",
            Self::Runtime => "runtime.",
        }
    }
}

/// Splits an optional `section.` prefix from a name.
fn split_section(section: Section, key: &str) -> (Section, &str) {
    if section == Section::Anywhere
        && let Some((prefix, unprefixed_key)) = key.split_once('.')
        && let Some(subsection) = Section::from_name(prefix)
    {
        return (subsection, unprefixed_key);
    }
    (section, key)
}

/// Creates the error for an unknown name. The error suggests the most similar known name. If
/// `section` is `Raft` or `Runtime`, both the unknown name and the suggestion are shown with their
/// section prefixes.
fn unknown_option_error(section: Section, unprefixed_key: &str) -> OptionError {
    let java_names =
        [java::WITHOUT_EFFECT, java::UNSUPPORTED].into_iter().flatten().map(|(name, _)| *name);
    let names =
        [&["raft", "runtime"], NodeOptions::NAMES, RaftOptions::NAMES, RuntimeOptions::NAMES];
    let nearest =
        java::nearest_name(unprefixed_key, names.into_iter().flatten().copied().chain(java_names));
    let section_for_name = |name| match section {
        Section::Raft | Section::Runtime if RaftOptions::NAMES.contains(&name) => Section::Raft,
        Section::Raft | Section::Runtime if RuntimeOptions::NAMES.contains(&name) => {
            Section::Runtime
        }
        _ => Section::Anywhere,
    };
    OptionError::Unknown {
        name: format!("{}{unprefixed_key}", section.prefix()),
        nearest: nearest.map(|name| {
            section_for_name(name).prefix().to_owned()
                + &java::match_case_style(unprefixed_key, name)
        }),
    }
}

impl RawValue {
    /// Returns the value as a string. A table or a list becomes a description such as "a table",
    /// which then fails to parse as the value of any option.
    fn into_text(self) -> String {
        match self {
            Self::Text(text) => text,
            Self::Table(_) => "a table".to_owned(),
            Self::Other(description) => description.to_owned(),
        }
    }
}

impl<'de> Deserialize<'de> for RawValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(LayerVisitor)
    }
}

struct LayerVisitor;

impl<'de> Visitor<'de> for LayerVisitor {
    type Value = RawValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(EXPECTED_TABLE)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_string()))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_string()))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_string()))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_string()))
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<RawValue, E> {
        Ok(RawValue::Text(value.to_owned()))
    }

    fn visit_unit<E: Error>(self) -> Result<RawValue, E> {
        Ok(RawValue::Other("null"))
    }

    fn visit_none<E: Error>(self) -> Result<RawValue, E> {
        self.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<RawValue, D::Error> {
        RawValue::deserialize(deserializer)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> Result<RawValue, D::Error> {
        RawValue::deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<RawValue, A::Error> {
        while list.next_element::<IgnoredAny>()?.is_some() {}
        Ok(RawValue::Other("a list"))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RawValue, A::Error> {
        let mut table = Vec::new();
        while let Some(entry) = map.next_entry()? {
            table.push(entry);
        }
        Ok(RawValue::Table(table))
    }
}

/// Implements `Deserialize`. Missing options keep their defaults, and warnings are discarded.
macro_rules! deserialize {
    ($($options:ident from $section:ident: $part:expr;)+) => {
        $(impl<'de> Deserialize<'de> for $options {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let mut node = NodeOptions::default();
                let layer = RawValue::deserialize(deserializer)?;
                node.apply(Section::$section, layer).map_err(D::Error::custom)?;
                let part: fn(NodeOptions) -> Self = $part;
                Ok(part(node))
            }
        })+
    };
}

deserialize! {
    NodeOptions from Anywhere: |node| node;
    RaftOptions from Raft: |node| node.raft;
    RuntimeOptions from Runtime: |node| node.runtime;
}
