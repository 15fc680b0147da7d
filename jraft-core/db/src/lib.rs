//! The stores of jraft.
//!
#![doc = include_str!("../README.md")]
#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod contract;
#[cfg(any(feature = "rows", feature = "sqlite"))]
mod files;
#[cfg(feature = "rows")]
pub mod rows;
#[cfg(feature = "sqlite")]
pub mod sqlite;
