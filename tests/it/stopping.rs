//! How nodes and sessions stop, and what happens to their data.
