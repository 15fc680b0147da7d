//! Parsing and range checks for option values.

use std::{fmt::Display, ops::RangeInclusive};

/// The maximum value of a Java `int`, the type of most SOFAJRaft options.
pub(super) const JAVA_INT_MAX: i64 = i32::MAX as i64;

/// The type of an option.
pub(super) trait OptionValue: Display + PartialEq + Sized {
    fn parse(text: &str) -> Option<Self>;

    /// Describes the values of this type, for error messages.
    fn expected() -> String;
}

/// A constraint on an option's value.
pub(super) trait Limit<T> {
    fn allows(&self, value: &T) -> bool;

    /// Describes the allowed values, for error messages.
    fn expected(&self) -> String;
}

/// Allows every value of the type.
pub(super) struct Any;

/// Allows a range, and -1 for "disabled" or "unlimited", as in SOFAJRaft.
pub(super) struct OrMinusOne(pub(super) RangeInclusive<i64>);

impl<T: OptionValue> Limit<T> for Any {
    fn allows(&self, _: &T) -> bool {
        true
    }

    fn expected(&self) -> String {
        T::expected()
    }
}

impl<T> Limit<T> for RangeInclusive<i64>
where
    T: OptionValue + Copy + Into<i128>,
{
    fn allows(&self, value: &T) -> bool {
        let value = (*value).into();
        i128::from(*self.start()) <= value && value <= i128::from(*self.end())
    }

    fn expected(&self) -> String {
        format!("{} from {} to {}", T::expected(), self.start(), self.end())
    }
}

impl<T> Limit<T> for OrMinusOne
where
    T: OptionValue + Copy + Into<i128>,
{
    fn allows(&self, value: &T) -> bool {
        (*value).into() == -1 || self.0.allows(value)
    }

    fn expected(&self) -> String {
        format!("-1 or {}", Limit::<T>::expected(&self.0))
    }
}

impl OptionValue for bool {
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn expected() -> String {
        "`true` or `false`".to_owned()
    }
}

macro_rules! integers {
    ($($number:ty),+) => {
        $(impl OptionValue for $number {
            fn parse(text: &str) -> Option<Self> {
                text.parse().ok()
            }

            fn expected() -> String {
                "an integer".to_owned()
            }
        })+
    };
}

integers!(i32, i64, u32, u64);
