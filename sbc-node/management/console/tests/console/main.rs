//! The console as a browser meets it, over HTTP, in front of nodes with fake admin services.

mod access;
mod browser;
mod captures;
mod changes;
mod exports;
mod fake;
mod fleet;
mod forms;
mod health;
mod oidc;
mod plans;
mod provider;
mod proxy;
mod sample;
mod troubles;
mod versions;
mod views;
