//! Access to files that a node or an archive could have changed, and progress reports for large ones.

pub mod archive;
pub mod confined;
pub mod progress;
