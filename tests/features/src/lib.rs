//! Gives the tests of one crate the features of the whole workspace.
//!
//! Cargo compiles a library again for each set of features that a selection of packages asks for.
//! `make test PART=NAME` selects this crate too. Its dev-dependencies ask for every feature, and
//! none of them is built for it, because it has no tests.
