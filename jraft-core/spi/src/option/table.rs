//! The [`options!`] macro, which derives each option's field, default, parser, validation and
//! documentation from one definition.

use super::{
    error::{OptionError, OptionRow},
    value::{Limit, OptionValue},
};

/// Access by name to the options of one struct, excluding those of its nested option structs.
/// Implemented by [`options!`].
pub(super) trait Table: Default {
    /// The option names, in `snake_case`.
    const NAMES: &'static [&'static str];

    /// Parses `text` and assigns it to the option `name`. Returns `None` if there is no such
    /// option.
    fn assign(&mut self, name: &str, text: &str) -> Option<Result<(), OptionError>>;

    /// Returns an error for the first option that is out of range.
    fn check(&self) -> Result<(), OptionError>;

    /// Appends a row for each option, in definition order.
    fn list(&self, rows: &mut Vec<OptionRow>);
}

/// The validation rule of one option.
pub(super) struct Rule<L> {
    pub(super) name: &'static str,
    /// The range or set of allowed values.
    pub(super) limit: L,
    /// The reason for the limit, which is appended to the error message. May be empty.
    pub(super) because: &'static str,
}

impl<L> Rule<L> {
    pub(super) fn parse<T: OptionValue>(&self, text: &str) -> Result<T, OptionError>
    where
        L: Limit<T>,
    {
        let Some(value) = T::parse(text) else {
            return Err(self.bad_value_error(text));
        };
        self.check(&value)?;
        Ok(value)
    }

    pub(super) fn check<T: OptionValue>(&self, value: &T) -> Result<(), OptionError>
    where
        L: Limit<T>,
    {
        if self.limit.allows(value) {
            Ok(())
        } else {
            Err(self.bad_value_error(&value.to_string()))
        }
    }

    fn bad_value_error<T: OptionValue>(&self, value: &str) -> OptionError
    where
        L: Limit<T>,
    {
        let reason =
            if self.because.is_empty() { String::new() } else { format!(": {}", self.because) };
        OptionError::BadValue {
            name: self.name.to_owned(),
            value: value.to_owned(),
            expected: format!("{}{reason}", self.limit.expected()),
        }
    }
}

/// Defines a struct of options. Each option has the form:
///
/// ```text
/// /// Description (unit; SOFAJRaft: the default in SOFAJRaft).
/// name: type = default, limit [, because "reason for the limit"];
/// ```
///
/// The default is appended to the field's documentation. `parts` lists nested option structs.
macro_rules! options {
    (
        $(#[$attribute:meta])*
        pub struct $table:ident {
            $(
                $(#[doc = $doc:literal])+
                $(#[doc(alias = $alias:literal)])?
                $name:ident: $type:ty = $default:expr, $limit:expr
                $(, because $because:literal)?;
            )+
            $(parts { $($(#[doc = $part_doc:literal])+ $part:ident: $part_type:ty,)+ })?
        }
    ) => {
        $(#[$attribute])*
        #[non_exhaustive]
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
        pub struct $table {
            $(
                $(#[doc = $doc])+
                #[doc = ""]
                #[doc = concat!("Default: `", stringify!($default), "`.")]
                $(#[doc(alias = $alias)])?
                pub $name: $type,
            )+
            $($($(#[doc = $part_doc])+ pub $part: $part_type,)+)?
        }

        impl Default for $table {
            fn default() -> Self {
                Self {
                    $($name: $default,)+
                    $($($part: <$part_type>::default(),)+)?
                }
            }
        }

        impl $crate::option::table::Table for $table {
            const NAMES: &'static [&'static str] = &[$(stringify!($name)),+];

            fn assign(
                &mut self,
                name: &str,
                text: &str,
            ) -> Option<Result<(), $crate::option::OptionError>> {
                match name {
                    $(stringify!($name) => {
                        let rule = options!(@rule $name, $limit, [$($because)?]);
                        Some(rule.parse::<$type>(text).map(|value| self.$name = value))
                    })+
                    _ => None,
                }
            }

            fn check(&self) -> Result<(), $crate::option::OptionError> {
                $(options!(@rule $name, $limit, [$($because)?]).check(&self.$name)?;)+
                Ok(())
            }

            fn list(&self, rows: &mut Vec<$crate::option::OptionRow>) {
                let default = Self::default();
                $(rows.push($crate::option::OptionRow {
                    name: stringify!($name),
                    value: self.$name.to_string(),
                    default: default.$name.to_string(),
                    doc: concat!($($doc),+).trim_start(),
                });)+
            }
        }
    };
    (@rule $name:ident, $limit:expr, [$($because:literal)?]) => {
        $crate::option::table::Rule {
            name: stringify!($name),
            limit: $limit,
            because: concat!($($because)?),
        }
    };
}

pub(super) use options;
