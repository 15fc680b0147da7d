//! What exists only while a node leads. Becoming leader makes a [`Leadership`](leadership::Leadership), stepping down drops it.

pub(crate) mod after_persist;
pub(crate) mod ballot_box;
pub(crate) mod contact;
pub(crate) mod flow_control;
pub(crate) mod replicator;
pub(crate) mod sender;
