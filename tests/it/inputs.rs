//! Files as users save them, limits of input, and input that must not be skipped.
