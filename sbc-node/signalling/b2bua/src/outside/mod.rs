//! Requests other than INVITE that belong to no call, the subscriptions they make, and registrations with a
//! registrar behind us.

mod bodies;
pub mod cache;
mod dialog_info;
mod own_contact;
mod reg_event;
pub(crate) mod relay;
mod return_path;
pub(crate) mod subscription;
mod texts;
