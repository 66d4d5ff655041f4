//! The latest view and tick, by which members are judged outside a [`Turn`](crate::cluster::Turn).

pub(super) mod local_delay;
