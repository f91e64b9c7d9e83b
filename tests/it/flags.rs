//! Every flag of every command has an effect, or is refused.
