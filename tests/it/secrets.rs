//! A planted secret reaches no file and no output.
