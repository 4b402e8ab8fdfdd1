//! Starts nodes as background processes, follows their start, and stops them.

pub(crate) mod background;
pub(crate) mod registrations;
pub(crate) mod reporter;
pub(crate) mod startup;
pub(crate) mod stop;
