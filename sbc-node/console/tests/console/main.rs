//! The console as a browser meets it, over HTTP, in front of nodes with fake admin services.

mod access;
mod browser;
mod changes;
mod exports;
mod fake;
mod health;
mod proxy;
mod sample;
mod views;
