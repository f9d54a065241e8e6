//! All that is needed only beside nodes of 0.6.0, until the cluster rises to level 8. The next release replaces this module.

pub mod options;
