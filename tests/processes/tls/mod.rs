//! TLS, the memcached login and the metrics token of real processes.

mod admin;
mod authority;
mod client;
mod limits;
mod login;
mod memcached;
mod node;
mod reload;
mod rights;
mod startup;
mod streams;
