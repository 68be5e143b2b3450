//! Tests of cluster nodes with their channel, disks and discovery, as one program.

mod addresses;
mod bootstrap;
mod copies;
mod damage;
mod discovery;
mod disk;
mod founding;
mod fuzz;
mod identity;
mod join;
mod late;
mod nodes;
mod own;
mod recover;
mod returning;
mod sealed;
mod single;
mod stored;
mod three;
mod update;
mod witness;
