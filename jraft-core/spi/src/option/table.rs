//! The [`options!`] macro, which derives each option's field, default, parser, validation and
//! documentation from one definition.

use super::{
    error::{OptionError, OptionRow, OptionWarning},
    value::{Limit, OptionValue},
};

/// Access by name to the options of one struct, excluding those of its nested option structs.
/// Implemented by [`options!`].
pub(super) trait Table: Default {
    /// The option names, in `snake_case`.
    const NAMES: &'static [&'static str];

    /// Parses `text` and assigns it to the option `name`. Returns `None` if there is no such
    /// option. A successful assignment returns a warning if the option has no effect.
    fn assign(
        &mut self,
        name: &str,
        text: &str,
    ) -> Option<Result<Option<OptionWarning>, OptionError>>;

    /// Returns an error for the first option that is out of range.
    fn check(&self) -> Result<(), OptionError>;

    /// Appends a row for each option, in definition order.
    fn list(&self, rows: &mut Vec<OptionRow>);

    /// Appends a warning for each option that differs from its default but has no effect.
    fn warn_if_ineffective(&self, warnings: &mut Vec<OptionWarning>);
}

/// The validation rule of one option.
pub(super) struct Rule<L> {
    pub(super) name: &'static str,
    /// The range or set of allowed values.
    pub(super) limit: L,
    /// The reason for the limit, which is appended to the error message. May be empty.
    pub(super) because: &'static str,
    /// The reason why the option has no effect. Empty for an option that does have an effect.
    pub(super) no_effect: &'static str,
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

    pub(super) fn no_effect_warning(&self) -> Option<OptionWarning> {
        let reason = || format!("has no effect: {}", self.no_effect);
        (!self.no_effect.is_empty()).then(|| OptionWarning::new(self.name, reason()))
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
/// name: type = default, limit [, because "reason for the limit"] [, no_effect "reason"];
/// ```
///
/// The default and the `no_effect` reason are appended to the field's documentation. `parts` lists
/// nested option structs.
macro_rules! options {
    (
        $(#[$attribute:meta])*
        pub struct $table:ident {
            $(
                $(#[doc = $doc:literal])+
                $name:ident: $type:ty = $default:expr, $limit:expr
                $(, because $because:literal)? $(, no_effect $no_effect:literal)?;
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
                $(
                    #[doc = ""]
                    #[doc = concat!("**Has no effect:** ", $no_effect, ".")]
                )?
                #[doc = ""]
                #[doc = concat!("Default: `", stringify!($default), "`.")]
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
            ) -> Option<Result<Option<$crate::option::OptionWarning>, $crate::option::OptionError>> {
                match name {
                    $(stringify!($name) => {
                        let rule = options!(@rule $name, $limit, [$($because)?], [$($no_effect)?]);
                        Some(rule.parse::<$type>(text).map(|value| {
                            self.$name = value;
                            rule.no_effect_warning()
                        }))
                    })+
                    _ => None,
                }
            }

            fn check(&self) -> Result<(), $crate::option::OptionError> {
                $(options!(@rule $name, $limit, [$($because)?], [$($no_effect)?]).check(&self.$name)?;)+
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

            fn warn_if_ineffective(&self, warnings: &mut Vec<$crate::option::OptionWarning>) {
                let default = Self::default();
                $(if self.$name != default.$name {
                    let rule = options!(@rule $name, $limit, [$($because)?], [$($no_effect)?]);
                    warnings.extend(rule.no_effect_warning());
                })+
            }
        }
    };
    (@rule $name:ident, $limit:expr, [$($because:literal)?], [$($no_effect:literal)?]) => {
        $crate::option::table::Rule {
            name: stringify!($name),
            limit: $limit,
            because: concat!($($because)?),
            no_effect: concat!($($no_effect)?),
        }
    };
}

pub(super) use options;
