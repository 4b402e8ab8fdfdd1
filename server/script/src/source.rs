//! The kinds of Lua source, and a check that rejects sources that could take long to compile.
//!
//! Lua's compiler is quadratic in two places. It walks a list of jumps for each branch that is
//! added to the list, and it walks the variables in scope for each name. Counting words gives an
//! upper bound for both. Words in comments and strings are counted too.

use model::transaction::Purpose;

use crate::limits::{Limit, Limits};

/// The cost of following one jump, in steps.
const JUMP_STEPS: usize = 4;

/// Lua's limit of local variables in one function.
const MAX_LOCALS_PER_FUNCTION: usize = 200;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Kind {
    #[default]
    Script,
    Library,
}

impl Kind {
    pub(crate) fn of(purpose: Purpose<'_>) -> Kind {
        if matches!(purpose, Purpose::Eval) { Kind::Script } else { Kind::Library }
    }

    /// Returns the name of this kind of source in error messages.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Script => "user_script",
            Kind::Library => "user_function",
        }
    }
}

/// Fails if the source is too large, or if compiling it could exceed the limit of compiler steps.
pub(crate) fn check(source: &[u8], limits: &Limits) -> Result<(), Limit> {
    if source.len() > limits.source_bytes {
        return Err(Limit::Source);
    }

    // Overestimate the number of branches and variables. Any comma may declare another variable, so
    // each keyword only has to account for the variables that no comma precedes. `function` counts
    // as 2, for its first parameter and an implicit `self` or `arg`. `for` counts as 4, for its
    // first variable and Lua's three hidden loop variables. `local` needs only 1, but is given the
    // same weight as `for`.
    let mut words = 0;
    let mut branches = 0;
    let mut functions = 1;
    let mut variables = memchr::memchr_iter(b',', source).count();
    for word in source.split(|byte| !byte.is_ascii_alphabetic()).filter(|word| !word.is_empty()) {
        match word {
            b"and" | b"or" | b"if" | b"elseif" | b"while" | b"until" | b"break" => branches += 1,
            b"function" => (functions, variables) = (functions + 1, variables + 2),
            b"local" | b"for" => variables += 4,
            _ => words += 1,
        }
    }
    // Count underscores too, because a name need not contain a letter.
    words += memchr::memchr_iter(b'_', source).count();
    let steps = JUMP_STEPS * branches * branches
        + words * variables.min(functions * MAX_LOCALS_PER_FUNCTION);
    if steps > limits.compiler_steps { Err(Limit::Complexity) } else { Ok(()) }
}
