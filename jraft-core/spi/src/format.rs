//! The version numbers of stored formats and of messages.
//!
//! Every reader checks a number through [`Format`], so that all refuse an unknown one in the same
//! words. `docs/reference/formats.md` lists each format, which a test in `tests/tidy` checks.

use std::ops::RangeInclusive;

/// A format, with the versions of it that this build reads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Format {
    name: &'static str,
    versions: RangeInclusive<u8>,
}

impl Format {
    /// Describes a format. `name` is a noun without an article, as in the book's table.
    pub const fn new(name: &'static str, versions: RangeInclusive<u8>) -> Self {
        Self { name, versions }
    }

    /// Returns the newest version.
    pub const fn newest(&self) -> u8 {
        *self.versions.end()
    }

    /// Checks the version that some data states. Call it before you decode or change the rest.
    ///
    /// # Errors
    /// Fails if this build does not read that version.
    pub fn check(&self, version: impl Into<u32>) -> Result<(), UnsupportedFormat> {
        let found = version.into();
        if u8::try_from(found).is_ok_and(|found| self.versions.contains(&found)) {
            return Ok(());
        }
        Err(UnsupportedFormat { format: self.clone(), found })
    }
}

/// The error for data from a newer build of jraft, or from one that is no longer supported.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the {} has format {found}, but this build of jraft {}", format.name, self.remedy())]
pub struct UnsupportedFormat {
    format: Format,
    found: u32,
}

impl UnsupportedFormat {
    fn remedy(&self) -> String {
        let (oldest, newest) = self.format.versions.clone().into_inner();
        if self.found > u32::from(newest) {
            format!("reads only up to format {newest}: upgrade it")
        } else {
            format!("reads none before format {oldest}: use the build that wrote it")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_format_and_both_versions() {
        let format = Format::new("list", 2..=3);
        let check = |version: u32| format.check(version).map_err(|error| error.to_string());
        assert_eq!((check(2), check(3)), (Ok(()), Ok(())));
        let newer = "the list has format 258, but this build of jraft reads only up to format 3: \
                     upgrade it";
        assert_eq!(check(258).unwrap_err(), newer);
        let older = "the list has format 1, but this build of jraft reads none before format 2: \
                     use the build that wrote it";
        assert_eq!(check(1).unwrap_err(), older);
    }
}
