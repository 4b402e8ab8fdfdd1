//! Redis's directives, which are the lines of a redis.conf. `CONFIG` calls them parameters.

mod client_limits;
mod directive;
pub mod syntax;
mod table;

pub use client_limits::{BytesOrPercent, OutputLimit, OutputLimits};
pub use directive::{Directive, Effect, Scope, setting_for};
pub use syntax::Syntax;
pub use table::{ALL, DURABLE};

/// The placeholder for a password that is set but is unknown or must not be shown.
pub const REDACTED: &str = "(redacted)";

/// Looks up a directive by name or alias, ignoring case.
pub fn find(name: impl AsRef<[u8]>) -> Option<&'static Directive> {
    let is_named = |known: &str| known.as_bytes().eq_ignore_ascii_case(name.as_ref());
    ALL.iter().find(|it| it.names().any(is_named))
}

/// Returns the directives that `CONFIG` knows.
pub fn parameters() -> impl Iterator<Item = &'static Directive> {
    ALL.iter().filter(|it| it.scope != Scope::File)
}

/// Looks up a directive that `CONFIG` knows by name or alias.
pub fn parameter(name: &[u8]) -> Option<&'static Directive> {
    find(name).filter(|it| it.scope != Scope::File)
}

/// Returns the directives that have an effect and whose values the cluster stores, whether they
/// come from files or from `CONFIG SET`.
pub fn shared() -> impl Iterator<Item = &'static Directive> {
    ALL.iter().filter(|it| it.is_used() && it.is_mutable() && it.syntax != Syntax::Password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directive_names_are_unique_and_defaults_are_valid() {
        for row in ALL {
            assert!(row.names().all(|name| std::ptr::eq(find(name).unwrap(), row)), "{}", row.name);
        }
        for row in parameters() {
            assert_eq!(
                row.syntax.check(&[row.default]).as_deref(),
                Ok(row.default),
                "{}",
                row.name
            );
        }
        assert!(find("hash-nonsense").is_none());
    }
}
