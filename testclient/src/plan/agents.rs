//! Distributed load generation: agents that listen on TCP, and the pool that controls them.
//!
//! An agent sends load to any address that it is given, so it could be abused for an attack. It listens on loopback by
//! default, and elsewhere only with a token, which the pool must know. It serves one run at a time, and stops the load
//! as soon as the pool disconnects. Nothing is encrypted, so the token does not protect against an eavesdropper. On
//! untrusted networks, use a tunnel (`ssh -L`).
//!
//! The handshake compares protocol versions ([`message`]). The pool measures each agent's clock offset ([`clock`]), and
//! sends all agents the same start time, converted to their clocks. It then merges their results ([`merge`]). If an
//! agent is lost, the run reports it, continues with the others, and marks the result as incomplete.

mod agent;
mod clock;
mod merge;
mod message;
mod pool;
mod share;
mod single;

pub use agent::{AgentArguments, read_token, run};
pub use pool::AgentPool;
