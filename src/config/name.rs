//! Names and choices of flags that the compiler has found in their table, so that a misspelt setting doesn't compile.

use std::fmt;

use super::flags::{FLAGS, Flag, FlagKind};

/// The [`FlagName`] for a name without dashes.
macro_rules! flag {
    ($name:literal) => {{
        // Unlike an inline constant, an item is also evaluated by `cargo check`.
        const NAME: $crate::config::name::FlagName = $crate::config::name::FlagName::find($name);
        NAME
    }};
}

/// The [`Choice`] for the name of a flag and one of its values.
macro_rules! choice {
    ($name:literal, $value:literal) => {{
        const CHOICE: $crate::config::name::Choice = $crate::config::name::FlagName::find($name).choice($value);
        CHOICE
    }};
}

pub(crate) use {choice, flag};

/// Names a row of [`FLAGS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FlagName(&'static Flag);

/// A value of a flag of the kind [`FlagKind::Choice`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice {
    pub flag: FlagName,
    pub value: &'static str,
}

impl FlagName {
    /// Use [`flag`], which calls this function while compiling.
    pub(crate) const fn find(name: &str) -> Self {
        let mut rest = FLAGS;
        while let [flag, others @ ..] = rest {
            if is_equal(flag.name, name) {
                return Self(flag);
            }
            rest = others;
        }
        panic!("`FLAGS` has no flag with this name");
    }

    /// Use [`choice`], which calls this function while compiling.
    pub(crate) const fn choice(self, value: &'static str) -> Choice {
        let FlagKind::Choice(mut rest) = self.0.kind else { panic!("the flag has no choices") };
        while let [choice, others @ ..] = rest {
            if is_equal(choice, value) {
                return Choice { flag: self, value };
            }
            rest = others;
        }
        panic!("the flag has no such choice");
    }

    pub(crate) const fn as_str(self) -> &'static str {
        self.0.name
    }

    pub(super) const fn default_value(self) -> &'static str {
        self.0.default
    }
}

impl fmt::Display for FlagName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// `==` for constant functions.
pub(super) const fn is_equal(one: &str, other: &str) -> bool {
    if one.len() != other.len() {
        return false;
    }

    let mut at = 0;
    while at < one.len() && one.as_bytes()[at] == other.as_bytes()[at] {
        at += 1;
    }
    at == one.len()
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::FlagName;

    /// In the macros, these panics are errors of the compiler.
    #[test]
    fn misspelt_names_and_choices_are_rejected() {
        assert_eq!(choice!("ringd-takeover", "manual").flag.default_value(), "all");

        for name in ["ringd-takeovr", "ringd-takeoveR", "ringd-takeover ", ""] {
            assert!(catch_unwind(|| FlagName::find(name)).is_err(), "{name}");
        }
        assert!(catch_unwind(|| flag!("ringd-takeover").choice("manuel")).is_err());
        assert!(catch_unwind(|| flag!("name").choice("default")).is_err());
    }
}
