//! The past calls of a node, for searches and curves.
