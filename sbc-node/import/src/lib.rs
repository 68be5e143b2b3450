//! Turns the tables of a Kamailio or OpenSIPS installation into a configuration and its lists.
//!
//! A converter streams the [rows](row) of its tables from a [source](source), and adds to the
//! [plan](plan). Whatever it leaves out or does not look at goes into the [report](report).

pub mod import;
pub mod plan;
pub mod report;
pub mod routing;
pub mod row;
pub mod source;
pub mod text;
pub mod uri;
