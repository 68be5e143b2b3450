//! Turns the tables of a Kamailio or OpenSIPS installation into a configuration and its lists.
