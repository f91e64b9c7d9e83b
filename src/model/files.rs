//! Access to a user's files and to those that a node or an archive could have changed, and progress reports for large
//! ones.

pub mod archive;
pub mod confined;
pub mod progress;
pub mod template_text;
pub mod text;
